//! Reads from a command line how it uses setsid(1). The guardian cannot see the options itself,
//! because a process that has exited has no command line.

use std::ffi::OsString;
use std::path::Path;

/// The options of the `setsid` that a command may become.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SetsidUse {
    /// The command line does not name `setsid`, but a script file may.
    Unknown,
    /// Without dsctl, `setsid` would replace itself with its program.
    Plain,
    /// It has `--fork` or `--wait`, and so behaves as it does without dsctl.
    ForksOrWaits,
}

impl SetsidUse {
    pub(super) fn of(command: &[OsString]) -> Self {
        let is_setsid = |word: &str| Path::new(word.trim_matches(['"', '\''])).ends_with("setsid");
        let arguments: Vec<_> = command.iter().map(|word| word.to_string_lossy()).collect();
        if let Some(at) = arguments.iter().position(|word| is_setsid(word)) {
            return Self::with_options(arguments.iter().skip(at + 1).map(AsRef::as_ref));
        }
        // In the script of `sh -c`, only the last command replaces the shell.
        let words: Vec<_> =
            arguments.iter().flat_map(|it| it.split([' ', '\t', '\n', ';', '&'])).collect();
        let last = words.iter().rposition(|word| is_setsid(word));
        last.map_or(Self::Unknown, |at| Self::with_options(words.into_iter().skip(at + 1)))
    }

    fn with_options<'a>(words: impl Iterator<Item = &'a str>) -> Self {
        let mut options =
            words.filter(|word| !word.is_empty()).take_while(|word| word.starts_with('-'));
        // Only `--fork`, `--wait` and their short forms have these letters.
        if options.any(|option| option.contains(['f', 'w'])) {
            Self::ForksOrWaits
        } else {
            Self::Plain
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_setsid_that_replaces_the_command_counts() {
        for (command, expected) in [
            (&["sh", "job"][..], SetsidUse::Unknown),
            (&["nice", "/usr/bin/setsid", "-c", "job", "-f"], SetsidUse::Plain),
            (&["setsid", "sh", "-c", "setsid -f daemon; job"], SetsidUse::Plain),
            (&["bash", "-c", "setsid -w true && setsid job"], SetsidUse::Plain),
            (&["setsid", "-cw", "job"], SetsidUse::ForksOrWaits),
            (&["bash", "-c", "job;'/bin/setsid'  --fork daemon"], SetsidUse::ForksOrWaits),
        ] {
            let words: Vec<_> = command.iter().map(OsString::from).collect();
            assert_eq!(SetsidUse::of(&words), expected, "{command:?}");
        }
    }
}
