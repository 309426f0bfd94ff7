//! Formats usage errors and help text.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command, CommandFactory as _};

use super::Cli;
use super::words::Words;
use crate::error::Failure;
use dsync_core::did_you_mean::closest_name;

/// The maximum number of characters of one word that a usage error shows.
const MAX_WORD_CHARS: usize = 100;

/// Builds a command tree in which the help of each subcommand refers to `dsctl --help` instead of
/// listing the global options.
pub(crate) fn command_with_global_options_hidden() -> Command {
    fn add_global_options_footer(command: Command) -> Command {
        command
            .after_help("Global options, such as -e and -o: `dsctl --help`")
            .mut_subcommands(add_global_options_footer)
    }
    Cli::command().mut_args(|arg| arg.hide(true)).mut_subcommands(add_global_options_footer)
}

/// Renders the output of `--help` or `--version`, which clap returns as an error.
pub(crate) fn render_help_or_version(error: &clap::Error, raw: &[OsString]) -> StyledStr {
    if Words::parse(&Cli::command(), raw).path.is_empty() {
        return error.render();
    }
    command_with_global_options_hidden()
        .try_get_matches_from(raw)
        .err()
        .as_ref()
        .unwrap_or(error)
        .render()
}

/// Converts a clap error into a `dsctl` usage error with a message and a hint.
pub(crate) fn from_clap_error(error: &clap::Error, raw: &[OsString]) -> Failure {
    let root = Cli::command();
    let words = Words::parse(&root, raw);
    if matches!(
        error.kind(),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand
    ) {
        return Failure::usage(format!("`{}` needs a command", words.name()))
            .hint(subcommands_hint(&words));
    }
    let text = error.render().to_string();
    let body = text.strip_prefix("error: ").unwrap_or(&text);
    let (message, rest) = body.split_once("\n\n").unwrap_or((body, ""));
    let message: Vec<_> = message.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
    let tip = rest.lines().map(str::trim).find_map(|line| line.strip_prefix("tip: "));
    let usage = error
        .get(ContextKind::Usage)
        .map(|value| value.to_string().lines().map(str::trim).collect::<Vec<_>>().join(" "));
    let hint = usage_hint(error, &words).or(tip.map(str::to_owned)).or(usage);
    let hint =
        hint.unwrap_or_else(|| "run the command with --help to see its arguments".to_owned());
    Failure::usage(truncate_long_words(&message.join(" "))).hint(truncate_long_words(&hint))
}

/// Returns a hint for a usage error. It replaces clap's suggestions, which match too loosely: clap
/// suggests `del` for `decr`.
fn usage_hint(error: &clap::Error, words: &Words<'_>) -> Option<String> {
    let lacks_dashes = words.rest.is_none()
        && words.others.len() > 1
        && words.command.get_positionals().any(|arg| arg.is_last_set() && arg.is_required_set());
    let dashes = || format!("put -- before the command: {} NAME -- COMMAND", words.name());
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let typed = error.get(ContextKind::InvalidSubcommand)?.to_string();
            let meant =
                closest_name(&typed, words.command.get_subcommands().map(Command::get_name));
            Some(meant.map_or_else(
                || subcommands_hint(words),
                |verb| format!("did you mean `{} {verb}`?", words.name()),
            ))
        }
        ErrorKind::UnknownArgument
            if words.path == ["lock", "acquire"]
                && !error.get(ContextKind::InvalidArg)?.to_string().starts_with('-') =>
        {
            Some("to run a command under the lock, use `dsctl lock run NAME -- COMMAND`".to_owned())
        }
        ErrorKind::MissingRequiredArgument
            if error.get(ContextKind::InvalidArg)?.to_string() == "--confirm <QUEUE>" =>
        {
            Some(format!(
                "repeat the queue name to confirm, even with --yes: `{} QUEUE --confirm QUEUE`",
                words.name()
            ))
        }
        ErrorKind::UnknownArgument => {
            let typed = error.get(ContextKind::InvalidArg)?.to_string();
            let long = typed.strip_prefix('-')?.trim_start_matches('-');
            let root = Cli::command();
            let own = || words.command.get_arguments().filter_map(Arg::get_long);
            Some(
                match closest_name(
                    long,
                    own().chain(root.get_arguments().filter_map(Arg::get_long)),
                ) {
                    Some(flag) => format!("did you mean --{flag}?"),
                    // Users of flock(1) expect `-c` to run a shell command.
                    None if lacks_dashes && typed == "-c" => {
                        format!("for a shell, write {} NAME -- sh -c TEXT", words.name())
                    }
                    None if lacks_dashes
                        && words.others.get(1).is_some_and(|word| **word != *typed) =>
                    {
                        dashes()
                    }
                    None => flags_hint(words, &own().collect::<Vec<_>>()),
                },
            )
        }
        ErrorKind::MissingRequiredArgument if lacks_dashes => Some(dashes()),
        _ => None,
    }
}

fn subcommands_hint(words: &Words<'_>) -> String {
    let all: Vec<_> = words.command.get_subcommands().map(Command::get_name).collect();
    format!("the subcommands of `{}` are {}; see --help for details", words.name(), all.join(", "))
}

fn flags_hint(words: &Words<'_>, own: &[&str]) -> String {
    let own = if own.is_empty() {
        "only the global flags".to_owned()
    } else {
        format!("--{}", own.join(", --"))
    };
    let takes_values = words.command.get_positionals().next().is_some()
        && !words.command.get_positionals().any(Arg::is_last_set);
    let values = if takes_values { "; put -- before a value that starts with a dash" } else { "" };
    format!("`{}` accepts {own}{values}", words.name())
}

/// Truncates long words in a message, because a quoted argument can be a megabyte long.
fn truncate_long_words(text: &str) -> String {
    let cut = |word: &str| match word.char_indices().nth(MAX_WORD_CHARS) {
        Some((end, _)) => format!("{}…", word.get(..end).unwrap_or_default()),
        None => word.to_owned(),
    };
    text.split(' ').map(cut).collect::<Vec<_>>().join(" ")
}
