use clap::{Arg, Command, CommandFactory as _, Parser as _};

use dsync_ops::policy::Effect;

use super::{Cli, aliases, policy, usage};

/// Collects `command` and all its subcommands with their full names, parents first.
fn collect_commands(command: &Command, words: &str, found: &mut Vec<(String, Command)>) {
    found.push((words.to_owned(), command.clone()));
    for sub in command.get_subcommands() {
        collect_commands(sub, &format!("{words} {}", sub.get_name()), found);
    }
}

fn commands() -> Vec<(String, Command)> {
    let mut root = Cli::command().term_width(100);
    root.build();
    let mut found = Vec::new();
    collect_commands(&root, "dsctl", &mut found);
    found
}

#[test]
fn clap_definitions_are_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn every_help_begins_with_an_example() {
    for (words, mut command) in commands() {
        let help = command.render_long_help().to_string();
        assert!(help.starts_with("Example:\n  dsctl "), "{words}: {help}");
    }
}

/// Scripts rely on existing commands and flags, so none may disappear or change the kind of value
/// that it takes.
#[test]
fn commands_and_flags_match_snapshot() {
    let commands = commands();
    let mut texts = Vec::new();
    for (words, command) in &commands {
        let is_first = texts.is_empty();
        if command.has_subcommands() && !is_first {
            continue;
        }
        let own = command.get_arguments().filter(|arg| arg.is_global_set() == is_first);
        texts.push(format!("{words}: {}", format_flags(own)));
    }
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!("commands", texts.join("\n"));
    });
}

/// Formats the names, value placeholder and default of each argument, as in
/// `-n <COUNT>|--limit <COUNT>=20`.
fn format_flags<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let one = |arg: &Arg| {
        let short = arg.get_short().map_or_default(|short| format!("-{short}|"));
        let default: Vec<_> = arg.get_default_values().iter().filter_map(|v| v.to_str()).collect();
        let default =
            if default.is_empty() { String::new() } else { format!("={}", default.join(",")) };
        format!("{short}{arg}{default}")
    };
    args.filter(|arg| arg.get_id() != "help").map(one).collect::<Vec<_>>().join(", ")
}

#[test]
fn every_help_example_parses() {
    let mut checked = 0;
    for (words, command) in commands() {
        let text = command.get_before_help().map_or_default(ToString::to_string);
        for line in text.lines().map(str::trim).filter(|line| line.starts_with("dsctl ")) {
            // Ignore pipes and redirections, which the shell handles.
            let own = line.split(['|', '>']).next().unwrap();
            let parsed = Cli::try_parse_from(split_words(own));
            assert!(parsed.is_ok(), "{words}: {own}: {}", parsed.unwrap_err());
            checked += 1;
        }
    }
    assert!(checked >= 30, "only {checked} examples found");
}

/// Splits a command line into words. Text in single quotes counts as one word.
fn split_words(line: &str) -> impl Iterator<Item = &str> {
    line.split('\'').zip([false, true].into_iter().cycle()).flat_map(|(part, is_quoted)| {
        if is_quoted { vec![part] } else { part.split_whitespace().collect() }
    })
}

#[test]
fn destructive_commands_say_so_in_their_help_summary() {
    let mut destroying = 0;
    for (words, command) in commands() {
        let path: Vec<_> = words.split(' ').skip(1).collect();
        let destroys = policy::for_command(&path).is_some_and(|row| row.effect == Effect::Destroys);
        let about = command.get_about().map_or_default(ToString::to_string);
        assert!(!destroys || about.contains("for good"), "{words}: {about}");
        destroying += usize::from(destroys);
    }
    assert!(destroying >= 8, "only {destroying} were found");
}

/// Replaces each word of each example in turn with an empty string, and with a mistyped flag.
#[test]
fn no_command_silently_accepts_an_empty_value_or_a_mistyped_flag() {
    let mut tried = 0;
    for (words, command) in commands() {
        let text = command.get_before_help().map_or_default(ToString::to_string);
        for line in text.lines().map(str::trim).filter(|line| line.starts_with(&words)) {
            let own = line.split(['|', '>']).next().unwrap();
            let example: Vec<_> = split_words(own).collect();
            let values = example.iter().enumerate().take_while(|(_, word)| **word != "--");
            for (at, _) in values.skip(1).filter(|(_, word)| !word.starts_with('-')) {
                let with = |value: &str| {
                    let mut line: Vec<_> = example.iter().map(Into::into).collect();
                    line[at] = value.into();
                    aliases::parse(&line).1
                };
                assert!(
                    with("")
                        .ok()
                        .is_none_or(|it| !policy::find_resource_and_blank_args(&it).1.is_empty()),
                    "{own}: word {at}"
                );
                assert!(with("--froce").is_err(), "{own}: word {at}");
                tried += 1;
            }
        }
    }
    assert!(tried > 300, "only {tried} words were tried");
}

#[test]
fn only_the_top_level_help_lists_global_options() {
    let help = |line: &str| {
        let (line, parsed) = aliases::parse(&line.split(' ').map(Into::into).collect::<Vec<_>>());
        usage::render_help_or_version(&parsed.unwrap_err(), &line).to_string()
    };
    assert!(help("dsctl --help").contains("--request-id"));
    let short = help("dsctl -o json version --help");
    assert!(short.lines().count() < 15 && short.contains("`dsctl --help`"), "{short}");
}

#[test]
fn global_flags_are_accepted_before_or_after_the_subcommand() {
    let before = Cli::try_parse_from(["dsctl", "-o", "json", "--timeout", "2s", "raft", "leader"]);
    let after = Cli::try_parse_from(["dsctl", "raft", "leader", "--timeout", "2s", "-ojson"]);
    for parsed in [before, after] {
        let global = parsed.unwrap().global;
        assert_eq!(global.output, Some(super::Format::Json));
        assert_eq!(global.timeout, Some(std::time::Duration::from_secs(2)));
    }
}

#[test]
fn arguments_after_double_dash_go_to_the_child_command() {
    let words = ["dsctl", "lock", "run", "a", "b", "--wait", "1s", "--", "sh", "-o", "json", "--"];
    let parsed = Cli::try_parse_from(words).unwrap();
    let super::Command::Lock(crate::lock::Verb::Run(run)) = parsed.command else {
        panic!("no run")
    };
    assert_eq!(run.names.len(), 2);
    assert_eq!(run.command, ["sh", "-o", "json", "--"]);
    assert_eq!(parsed.global.output, None);
}

/// Invalid command lines. The snapshot records the error that the user sees for each.
const INVALID_ARGUMENTS: &[&[&str]] = &[
    &[],
    &["lock"],
    &["-o", "plain", "queue", "dlq"],
    &["lok", "list"],
    &["cache", "decr", "n"],
    &["lock", "list", "--all"],
    &["lock", "run", "a", "echo", "hi"],
    &["lock", "run", "a", "ls", "-l"],
    &["queue", "push", "q", "x", "--at", "20270101"],
    &["lock", "acquire"],
    &["lock", "acquire", ""],
    &["lock", "acquire", "a\nb"],
    &["lock", "acquire", "a", "--ttl", "0"],
    &["lock", "acquire", "a", "--ttl", "-1s"],
    &["lock", "acquire", "a", "--ttl", "1e18s"],
    &["lock", "acquire", "a", "--ttl", "NaN"],
    &["lock", "acquire", "a", "--wait", "-1s"],
    &["queue", "pop", "q", "--wait", "-1s"],
    &["queue", "push", "q", "x", "--max-attempts", "-1"],
    &["queue", "limit", "q", "--max-jobs", "-1"],
    &["queue", "work", "q", "--max-jobs", "-1", "--", "true"],
    &["raft", "probe", "--role", "redis"],
    &["lock", "acquire", "a", "-s", "-x"],
    &["lock", "run", "a", "-z", "5", "--", "true"],
    &["lock", "acquire", "a", "--wait", "5s", "--no-wait"],
    &["lock", "acquire", "a", "--shared", "--permits", "1/2"],
    &["lock", "acquire", "a", "--permits", "3/2"],
    &["lock", "acquire", "a", "--policy", "hope"],
    &["lock", "acquire", "a", "--tll", "30s"],
    &["lock", "release", "a", "--token", "0"],
    &["lock", "release", "a", "--token", "1", "--owner", "b"],
    &["lock", "renew", "a"],
    &["lock", "run", "a"],
    &["lock", "run", "--", "true"],
    &["lock", "force-release", "a", "--token", "1"],
    &["lock", "force-release", "a", "--token", "1", "--reason", " "],
    &["queue", "push"],
    &["queue", "push", "a\nb", "x"],
    &["queue", "push", "q", "x", "--priority", "10"],
    &["queue", "push", "q", "x", "--priority", "-1"],
    &["queue", "push", "q", "x", "--delay", "-1s"],
    &["queue", "push", "q", "x", "--delay", "4000d"],
    &["queue", "push", "q", "x", "--delay", "1s", "--at", "0"],
    &["queue", "push", "q", "x", "--at", "tomorrow"],
    &["queue", "push", "q", "x", "--ttl", "0"],
    &["queue", "push", "q", "x", "--id", "a b"],
    &["queue", "push", "q", "x", "--id", "a", "--jsonl"],
    &["queue", "push", "q", "x", "--header", "lang"],
    &["queue", "push", "q", "x", "--durability", "hope"],
    &["queue", "pop", "q", "-n", "0"],
    &["queue", "pop", "q", "-n", "1001"],
    &["queue", "pop", "q", "--lease", "99ms"],
    &["queue", "pop", "q", "--lease", "25h"],
    &["queue", "pop", "q", "--ack", "--lease", "1m"],
    &["queue", "ack", "q"],
    &["queue", "ack", "q", "order-17"],
    &["queue", "nack", "q", "a:1", "--delay", "-1s"],
    &["queue", "work", "q"],
    &["queue", "work", "q", "--concurrency", "0", "--", "true"],
    &["queue", "peek", "q", "--state", "lost"],
    &["queue", "purge", "q"],
    &["queue", "limit", "q", "--rate", "-1"],
    &["queue", "dlq", "redrive", "q", "a", "--all"],
    &["bench", "queue", "--batch", "1001"],
    &["cache", "get"],
    &["cache", "get", "k", "--max-stale", "0"],
    &["cache", "set", "a\nb", "x"],
    &["cache", "set", "k", "x", "--ttl", "0"],
    &["cache", "set", "k", "x", "--ttl", "-1s"],
    &["cache", "set", "k", "x", "--ttl", "1us"],
    &["cache", "set", "k", "x", "--if-version", "seven"],
    &["cache", "set", "k", "x", "--if-version", "-1"],
    &["cache", "set", "k", "x", "--nx", "--xx"],
    &["cache", "set", "k", "x", "--nx", "--if-version", "1"],
    &["cache", "set", "k", "x", "--tag", ""],
    &["cache", "del"],
    &["cache", "incr", "k", "1.5"],
    &["cache", "mset", "k"],
    &["cache", "mset", "=v"],
    &["cache", "invalidate"],
    &["cache", "invalidate", "--prefix", "p", "--tag", "t"],
    &["cache", "invalidate", "--all", "--tag", "t"],
    &["cache", "keys", "--prefix", "p", "--tag", "t"],
    &["cache", "keys", "--limit", "0"],
    &["cache", "stats", "--interval", "1s"],
    &["bench", "cache", "--batch", "257"],
    &["bench", "cache", "--reads", "101"],
    &["raft", "leader", "-o", "xml"],
    &["raft", "leader", "--request-id", "zz"],
    &["raft", "probe", "--count", "0"],
    &["cluster", "wait"],
    &["cluster", "wait", "--for", "rain"],
    &["cluster", "wait", "--for", "nodes=0"],
    &["bench", "lock", "--clients", "0"],
    &["bench", "lock", "--slo", "p75=1ms"],
    &["bench", "lock", "--slo", "rate=NaN"],
    &["bench", "lock", "--duration", "0"],
    &["logs", "-n", "-1"],
    &["logs", "--level", "loud"],
    &["events", "--since", "0"],
    &["completion", "cmd"],
];

#[test]
fn invalid_arguments_exit_64_with_a_helpful_message() {
    let mut texts = Vec::new();
    for bad in INVALID_ARGUMENTS {
        let words: Vec<_> =
            std::iter::once("dsctl").chain(bad.iter().copied()).map(Into::into).collect();
        let (line, parsed) = aliases::parse(&words);
        let failure = usage::from_clap_error(&parsed.unwrap_err(), &line);
        assert_eq!(failure.exit.number(), 64, "{bad:?}");
        texts.push(format!(
            "$ dsctl {}\n{}",
            bad.join(" ").escape_debug(),
            failure.message_lines().join("\n")
        ));
    }
    insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!("bad-arguments", texts.join("\n"));
    });
}
