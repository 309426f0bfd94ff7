//! Reads the ancestors of this process: from `/proc` on Linux, and from ps(1) elsewhere.

use std::fs;
use std::process::Command;

use rustix::process::getpid;
use xxhash_rust::xxh3::xxh3_64;

/// The kernel's flag for a process that has forked, and has not called exec since.
const PF_FORKNOEXEC: u32 = 0x40;
const SHELLS: [&str; 15] = [
    "ash", "bash", "busybox", "csh", "dash", "elvish", "fish", "ksh", "mksh", "nu", "pwsh", "sh",
    "tcsh", "yash", "zsh",
];
const SHELL_OPTIONS_WITH_VALUE: [&str; 6] = ["--init-file", "--rcfile", "-o", "+o", "-O", "+O"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Process {
    /// `PID@START_TIME`. The start time distinguishes processes that reuse an id.
    pub(super) key: String,
    parent: i32,
    /// The program and its arguments.
    words: Vec<String>,
    /// Whether the process is known to have called exec.
    has_called_exec: bool,
}

impl Process {
    /// Returns `None` if the process has exited.
    fn read(id: i32) -> Option<Self> {
        if cfg!(target_os = "linux") { Self::read_from_proc(id) } else { Self::read_from_ps(id) }
    }

    fn read_from_proc(id: i32) -> Option<Self> {
        let read = |name| {
            Some(
                String::from_utf8_lossy(&fs::read(format!("/proc/{id}/{name}")).ok()?).into_owned(),
            )
        };
        let stat = read("stat")?;
        // Skip the program name, which is in parentheses and may contain any character.
        let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let [state, parent, _, _, _, _, flags, ..] = fields.as_slice() else { return None };
        let flags: u32 = flags.parse().ok()?;
        (*state != "Z").then_some(Self {
            key: format!("{id}@{}", fields.get(19)?),
            parent: parent.parse().ok()?,
            words: read("cmdline")?.split_terminator('\0').map(str::to_owned).collect(),
            // Sandboxes that emulate Linux report no flags at all.
            has_called_exec: flags != 0 && flags & PF_FORKNOEXEC == 0,
        })
    }

    fn read_from_ps(id: i32) -> Option<Self> {
        let mut ps = Command::new("/bin/ps");
        ps.args(["-ww", "-o", "ppid=", "-o", "lstart=", "-o", "args=", "-p", &id.to_string()]);
        let output = ps.env("LC_ALL", "C").env("TZ", "UTC").output().ok()?;
        let line = String::from_utf8_lossy(&output.stdout);
        let fields: Vec<_> = line.split_whitespace().collect();
        let [parent, _weekday, month, day, time, year, words @ ..] = fields.as_slice() else {
            return None;
        };
        Some(Self {
            key: format!("{id}@{year}-{month}-{day}-{time}"),
            parent: parent.parse().ok()?,
            words: words.iter().map(|word| (*word).to_owned()).collect(),
            has_called_exec: false,
        })
    }

    /// Returns whether the process with this key is still running.
    pub(super) fn is_running(key: &str) -> bool {
        let found = key.split_once('@').and_then(|(id, _)| Self::read(id.parse().ok()?));
        found.is_some_and(|process| process.key == key)
    }

    pub(super) fn is_shell(&self) -> bool {
        let program = self.words.first().and_then(|path| path.rsplit('/').next());
        // A login shell has a dash before its name, and some have a version after it.
        let name = program.unwrap_or_default().trim_matches(|c: char| !c.is_ascii_alphabetic());
        SHELLS.contains(&name)
    }

    /// Returns whether this shell was started without a script file or `-c`, so that it reads its
    /// commands from stdin.
    pub(super) fn is_interactive_shell(&self) -> bool {
        let mut arguments = self.words.iter().skip(1);
        while let Some(argument) = arguments.next() {
            if SHELL_OPTIONS_WITH_VALUE.contains(&argument.as_str()) {
                arguments.next();
            } else if !argument.starts_with(['-', '+']) {
                // This is the script file, or the text that follows `-c`.
                return false;
            }
        }
        true
    }

    /// Returns whether this process only runs `command`, as `timeout` and `sudo` do.
    pub(super) fn is_wrapper_of(&self, command: &Self) -> bool {
        self.words.ends_with(command.words.get(1..).unwrap_or_default())
    }

    pub(super) fn is_subshell_of(&self, parent: &Self) -> bool {
        !self.has_called_exec && self.words == parent.words
    }
}

/// Returns this process and its ancestors, excluding the guardians of `lock run` and `queue work`.
pub(super) fn self_and_ancestors() -> impl Iterator<Item = Process> {
    let guardian = crate::child::GUARDIAN_NAME.to_bytes();
    std::iter::successors(Process::read(getpid().as_raw_pid()), |one| Process::read(one.parent))
        .filter(move |one| one.words.first().is_none_or(|name| name.as_bytes() != guardian))
}

/// Returns an id of the machine or container, within which process ids are comparable.
pub(super) fn pid_namespace_id() -> String {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    // The kernel gives the number of an ended namespace to the next one.
    let init = Process::read_from_proc(1).map_or_default(|init| init.key);
    format!("{:016x}", xxh3_64(format!("{host}{boot}{}{init}", namespace.display()).as_bytes()))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::Stdio;

    use super::*;

    #[test]
    fn ps_identifies_a_shell_until_it_exits() {
        let mut shell = Command::new("sh");
        shell.args(["-c", "echo; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let id = i32::try_from(shell.id()).unwrap();
        let found = Process::read_from_ps(id).unwrap();
        assert!(found.is_shell() && found.parent == getpid().as_raw_pid(), "{found:?}");
        assert_eq!(Process::read_from_ps(id), Some(found));
        shell.wait().unwrap();
        assert_eq!(Process::read_from_ps(id), None);
    }
}
