//! Aliases for commands and flags that users know from tools such as etcdctl, kubectl and
//! redis-cli.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgMatches, CommandFactory as _};

use super::Cli;
use super::words::{Words, value_name};

/// Pairs of an alias and the command it stands for. The help omits aliases, so that it lists each
/// command only once.
const COMMAND_ALIASES: [(&str, &str); 18] = [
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

/// Groups of synonymous flags. Any flag in a group is an alias for the one that the command
/// defines.
const SYNONYMS: [&[&str]; 3] =
    [&["--watch", "--follow"], &["--max", "--limit", "--count", "--lines"], &["--wait", "-w"]];
/// Flags that are synonyms only in `dsctl lock` commands. For a job, the TTL and the lease are
/// different things.
const LOCK_SYNONYMS: &[&str] = &["--ttl", "--lease"];

/// Parses a command line, and returns its canonical form together with the result. Aliases are
/// tried only if parsing fails, so they never change the meaning of a valid command line.
pub(crate) fn parse(raw: &[OsString]) -> (Vec<OsString>, Result<ArgMatches, clap::Error>) {
    let parsed = |line: Vec<OsString>| {
        let matches = Cli::command().try_get_matches_from(&line);
        (line, matches)
    };
    let mut best = parsed(raw.to_vec());
    for rewrite in [
        expand_command_alias,
        insert_default_subcommand,
        expand_flag_synonyms,
        escape_dashed_values,
    ] {
        let (line, Err(error)) = &best else { break };
        if error.use_stderr()
            && let Some(other) = rewrite(line, error)
        {
            best = parsed(other);
        }
    }
    best
}

/// Replaces a command alias from [`COMMAND_ALIASES`] with the real command. Only aliases that
/// contain the word that clap rejected as an unknown subcommand are tried.
fn expand_command_alias(raw: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    let unknown = error.get(ContextKind::InvalidSubcommand)?.to_string();
    // Try longer aliases first, so that `endpoint status` is not matched as `status`.
    let mut habits =
        COMMAND_ALIASES.map(|(typed, meant)| (typed.split(' ').collect::<Vec<_>>(), meant));
    habits.sort_by_key(|(typed, _)| std::cmp::Reverse(typed.len()));
    habits.iter().filter(|(typed, _)| typed.contains(&unknown.as_str())).find_map(
        |(typed, meant)| {
            let at = raw.windows(typed.len()).position(|words| words == typed.as_slice())?;
            let before = raw.get(..at)?;
            let after = raw.get(at + typed.len()..)?;
            let line = before.iter().cloned().chain(meant.split(' ').map(OsString::from));
            let line: Vec<_> = line.chain(after.iter().cloned()).collect();
            let parsed = Cli::command().try_get_matches_from(&line);
            (!parsed.is_err_and(|it| it.kind() == ErrorKind::InvalidSubcommand)).then_some(line)
        },
    )
}

/// Expands `doctor cluster` to `doctor cluster health`.
fn insert_default_subcommand(raw: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    if error.kind() == ErrorKind::InvalidSubcommand
        || Words::parse(&Cli::command(), raw).path != ["doctor", "cluster"]
    {
        return None;
    }
    let mut line = raw.to_vec();
    line.insert(raw.iter().rposition(|word| word == "cluster")? + 1, "health".into());
    Some(line)
}

fn expand_flag_synonyms(raw: &[OsString], _: &clap::Error) -> Option<Vec<OsString>> {
    let root = Cli::command();
    let words = Words::parse(&root, raw);
    let groups = || {
        SYNONYMS.into_iter().chain((words.path.first() == Some(&"lock")).then_some(LOCK_SYNONYMS))
    };
    let meant = |word: &OsString| {
        let typed = word
            .to_str()
            .filter(|_| words.others.iter().any(|other| std::ptr::eq(*other, word)))?;
        let (flag, value) = typed.split_at(typed.find('=').unwrap_or(typed.len()));
        let group = groups().find(|group| group.contains(&flag))?;
        // The `--lines` flag of `queue push` is a switch, so it is not a synonym of `--count`.
        let own = words
            .command
            .get_arguments()
            .filter(|arg| arg.get_long() != Some("lines") || arg.get_action().takes_values());
        let own = own
            .filter_map(Arg::get_long)
            .map(|long| format!("--{long}"))
            .find(|long| group.contains(&long.as_str()));
        Some(OsString::from(own? + value))
    };
    let line: Vec<_> = raw.iter().map(|word| meant(word).unwrap_or_else(|| word.clone())).collect();
    (line != raw).then_some(line)
}

/// Rewrites the command line so that values with a leading dash are not parsed as flags. This lets
/// users pass any id or receipt that another command printed.
fn escape_dashed_values(raw: &[OsString], _: &clap::Error) -> Option<Vec<OsString>> {
    let root = Cli::command();
    let words = Words::parse(&root, raw);
    let positionals: Vec<_> = words.command.get_positionals().collect();
    let of_place = |(at, word): (usize, &&OsString)| {
        positionals.get(at).or(positionals.last()).is_some_and(|arg| looks_like_value(arg, word))
    };
    if positionals.iter().any(|arg| arg.is_last_set())
        || !words.others.iter().enumerate().all(of_place)
    {
        return None;
    }
    let mut line: Vec<OsString> =
        std::iter::once("dsctl").chain(words.path.iter().copied()).map(Into::into).collect();
    for (arg, flag, value) in &words.flags {
        match value.filter(|value| starts_with_dash(value) && looks_like_value(arg, value)) {
            Some(value) => line.push([flag.as_os_str(), value.as_os_str()].join("=".as_ref())),
            None => line.extend([Some(*flag), *value].into_iter().flatten().cloned()),
        }
    }
    line.push("--".into());
    line.extend(words.others.iter().copied().chain(words.rest.unwrap_or_default()).cloned());
    Cli::command().try_get_matches_from(&line).is_ok().then_some(line)
}

fn starts_with_dash(word: &OsString) -> bool {
    word.len() > 1 && word.as_encoded_bytes().starts_with(b"-")
}

/// Returns whether `word` looks like a value for `arg` rather than a mistyped flag.
fn looks_like_value(arg: &Arg, word: &OsString) -> bool {
    let text = word.to_string_lossy();
    let after = text.strip_prefix('-').unwrap_or_default();
    !starts_with_dash(word)
        || match value_name(arg).as_str() {
            "RECEIPT" => text.contains(':'),
            "ID" if after.len() > 1 && !after.starts_with('-') => true,
            _ => after.starts_with(|c: char| c.is_ascii_digit()),
        }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    fn parsed(line: &str) -> String {
        let raw: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let cli = parse(&raw).1.and_then(|matches| Cli::from_arg_matches(&matches));
        cli.map_or_else(|error| error.to_string(), |cli| format!("{cli:?}"))
    }

    #[test]
    fn command_aliases_parse_like_their_canonical_commands() {
        for (typed, meant) in COMMAND_ALIASES {
            let rest = if meant == "cache set" { " status health" } else { "" };
            let line = |command| parsed(&format!("dsctl -e status:1 {command}{rest} -o json"));
            assert_eq!(line(typed), line(meant), "{typed}");
            assert!(!line(typed).contains("unrecognized"), "{meant}");
        }
        assert!(parsed("dsctl lock status").contains("unrecognized subcommand 'status'"));
    }

    #[test]
    fn flag_synonyms_parse_like_the_commands_own_flag() {
        for (typed, meant) in [
            ("lock acquire a --lease 10s", "lock acquire a --ttl 10s"),
            ("lock run a --lease=10s -- b --lease", "lock run a --ttl 10s -- b --lease"),
            ("lock ls --follow", "lock list --watch"),
            ("logs --watch --max 3", "logs --follow --lines 3"),
            ("queue pop q -w 5 --limit 2", "queue pop q --wait 5 --max 2"),
            (
                "lock convert a --token 1 --to shared -w 5",
                "lock convert a --token 1 --to shared --wait 5",
            ),
            ("lock acquire a --permits 3", "lock acquire a --permits 1/3"),
        ] {
            assert_eq!(parsed(&format!("dsctl {typed}")), parsed(&format!("dsctl {meant}")));
            assert!(parsed(&format!("dsctl {typed}")).starts_with("Cli"), "{typed}");
        }
        assert!(parsed("dsctl queue push q x --lease 1m").contains("unexpected argument"));
    }

    #[test]
    fn values_with_a_leading_dash_are_accepted_but_mistyped_flags_are_not() {
        for (typed, meant) in [
            ("queue ack q -100123:7", "queue ack q -- -100123:7"),
            (
                "queue nack q a:1 -xY_z:7 --delay 1s -o json",
                "queue nack --delay 1s -o json q -- a:1 -xY_z:7",
            ),
            ("queue ack q -vq:7 --ab:8", "queue ack q -- -vq:7 --ab:8"),
            ("queue job show q -xY_z", "queue job show q -- -xY_z"),
            ("queue push q x --id -100123", "queue push q x --id=-100123"),
            ("cache del -100123/name", "cache del -- -100123/name"),
            ("lock show -100123", "lock show -- -100123"),
        ] {
            assert_eq!(parsed(&format!("dsctl {typed}")), parsed(&format!("dsctl {meant}")));
            assert!(parsed(&format!("dsctl {typed}")).starts_with("Cli"), "{typed}");
        }
        for typed in [
            "queue dlq purge q --al",
            "queue push q -jsonl",
            "lock acquire -z",
            "cache del k -force",
        ] {
            assert!(parsed(&format!("dsctl {typed}")).starts_with("error"), "{typed}");
        }
    }
}
