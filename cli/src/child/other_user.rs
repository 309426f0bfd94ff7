//! Refuses a command that would run as another user. Only root could kill it, so it would run on
//! beside the next holder of its lease.

use std::ffi::OsString;
use std::path::Path;

use rustix::process::geteuid;

use crate::error::{Failure, Result};

/// Programs that run a command as another user.
const SWITCHERS: [&str; 5] = ["sudo", "doas", "su", "pkexec", "run0"];
/// Programs whose arguments end with the command that they run.
const WRAPPERS: [&str; 7] = ["env", "ionice", "nice", "nohup", "setsid", "time", "timeout"];

/// Checks that dsctl may stop `command`, as far as its command line tells.
///
/// # Errors
/// A usage error if the command changes its user, and dsctl does not run as root.
pub(crate) fn check_stoppable(command: &[OsString]) -> Result<()> {
    let Some(name) = find_switcher(command).filter(|_| !geteuid().is_root()) else { return Ok(()) };
    let text = format!(
        "{name} runs the command as another user, so dsctl could not stop it if its lease is lost"
    );
    Err(Failure::usage(text).hint(
        "run `sudo dsctl … -- COMMAND` instead; root has its own contexts and DSCTL_* variables, \
         so make sure that it uses the same cluster",
    ))
}

fn find_switcher(command: &[OsString]) -> Option<&str> {
    let mut names = command.iter().filter_map(|word| Path::new(word).file_name()?.to_str());
    let program = names.next()?;
    if WRAPPERS.contains(&program) {
        names.find(|name| SWITCHERS.contains(name))
    } else {
        SWITCHERS.contains(&program).then_some(program)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sudo_is_found_as_the_program_and_behind_a_wrapper() {
        for (command, expected) in [
            (&["/usr/bin/sudo", "job"][..], Some("sudo")),
            (&["timeout", "1h", "doas", "job"], Some("doas")),
            (&["man", "sudo"], None),
            (&["nice", "job"], None),
        ] {
            let words: Vec<_> = command.iter().map(OsString::from).collect();
            assert_eq!(find_switcher(&words), expected, "{command:?}");
        }
    }
}
