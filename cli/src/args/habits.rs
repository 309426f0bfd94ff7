//! Commands that people type from habit, as in etcdctl, kubectl or redis-cli, and the ones that they mean.

use std::ffi::OsString;

use clap::Parser as _;
use clap::error::{ContextKind, ErrorKind};

use super::Cli;

/// What is typed, and what is meant. They are in no help, which so has each command once.
const HABITS: [(&str, &str); 18] = [
    ("status", "cluster status"),
    ("health", "doctor cluster health"),
    ("cluster health", "doctor cluster health"),
    ("doctor health", "doctor cluster health"),
    ("endpoint health", "doctor cluster health"),
    ("endpoint status", "cluster status"),
    ("member list", "cluster status"),
    ("member ls", "cluster status"),
    ("members", "cluster status"),
    ("node list", "cluster status"),
    ("node ls", "cluster status"),
    ("cache put", "cache set"),
    ("cache ls", "cache keys"),
    ("cache list", "cache keys"),
    ("lock ls", "lock list"),
    ("lock unlock", "lock release"),
    ("queue ls", "queue list"),
    ("context ls", "context list"),
];

/// Parses a command line. Only a word that is no subcommand is looked up among the habits, so an argument
/// is never taken for one.
pub(crate) fn parse(raw: &[OsString]) -> Result<Cli, clap::Error> {
    let error = match Cli::try_parse_from(raw) {
        Err(error) if error.kind() == ErrorKind::InvalidSubcommand => error,
        other => return other,
    };
    let unknown = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    // The longest first: `endpoint status` is not `status`.
    let mut habits = HABITS.map(|(typed, meant)| (typed.split(' ').collect::<Vec<_>>(), meant));
    habits.sort_by_key(|(typed, _)| std::cmp::Reverse(typed.len()));
    let meant = habits.iter().find_map(|(typed, meant)| {
        let at = raw.windows(typed.len()).position(|words| words == typed.as_slice())?;
        let (before, after) = (raw.get(..at)?, raw.get(at + typed.len()..)?);
        let line = before.iter().cloned().chain(meant.split(' ').map(OsString::from));
        let parsed = Cli::try_parse_from(line.chain(after.iter().cloned()));
        let is_command =
            !parsed.as_ref().is_err_and(|it| it.kind() == ErrorKind::InvalidSubcommand);
        (is_command && typed.contains(&unknown.as_deref()?)).then_some(parsed)
    });
    meant.unwrap_or(Err(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> String {
        let raw: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        parse(&raw).map_or_else(|error| error.to_string(), |cli| format!("{cli:?}"))
    }

    #[test]
    fn a_habit_is_the_command_that_it_means() {
        for (typed, meant) in HABITS {
            let rest = if meant == "cache set" { " status health" } else { "" };
            let line = |command| parsed(&format!("dsctl -e status:1 {command}{rest} -o json"));
            assert_eq!(line(typed), line(meant), "{typed}");
            assert!(!line(typed).contains("unrecognized"), "{meant}");
        }
        assert!(parsed("dsctl lock status").contains("unrecognized subcommand 'status'"));
    }
}
