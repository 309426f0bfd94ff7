//! What is said of a command line that is refused, and the help.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command, CommandFactory as _};

use super::Cli;
use super::words::Words;
use crate::error::Failure;
use crate::near::nearest;

/// Characters of one word in a message about wrong use.
const WORD_SHOWN: usize = 100;

/// The commands with a help that leaves the global options to that of the program.
pub(crate) fn with_short_help() -> Command {
    fn pointing(command: Command) -> Command {
        command
            .after_help("Global options, such as -e and -o: `dsctl --help`")
            .mut_subcommands(pointing)
    }
    Cli::command().mut_args(|arg| arg.hide(true)).mut_subcommands(pointing)
}

/// The help or the version that a command line asks for.
pub(crate) fn asked_for(error: &clap::Error, raw: &[OsString]) -> StyledStr {
    if Words::of(&Cli::command(), raw).path.is_empty() {
        return error.render();
    }
    with_short_help().try_get_matches_from(raw).err().as_ref().unwrap_or(error).render()
}

/// Clap's message in the style of dsctl: what is wrong, then advice as the hint.
pub(crate) fn failure(error: &clap::Error, raw: &[OsString]) -> Failure {
    let root = Cli::command();
    let words = Words::of(&root, raw);
    if matches!(
        error.kind(),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand
    ) {
        return Failure::usage(format!("`{}` needs a command", words.name())).hint(verbs(&words));
    }
    let text = error.render().to_string();
    let body = text.strip_prefix("error: ").unwrap_or(&text);
    let (message, rest) = body.split_once("\n\n").unwrap_or((body, ""));
    let message: Vec<_> = message.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
    let tip = rest.lines().map(str::trim).find_map(|line| line.strip_prefix("tip: "));
    let usage = error
        .get(ContextKind::Usage)
        .map(|value| value.to_string().lines().map(str::trim).collect::<Vec<_>>().join(" "));
    let hint = advice(error, &words).or(tip.map(str::to_owned)).or(usage);
    let hint =
        hint.unwrap_or_else(|| "the same command with --help explains its arguments".to_owned());
    Failure::usage(shortened(&message.join(" "))).hint(shortened(&hint))
}

/// Clap's own guesses are too bold: it takes `decr` for `del`.
fn advice(error: &clap::Error, words: &Words<'_>) -> Option<String> {
    let lacks_dashes = words.rest.is_none()
        && words.others.len() > 1
        && words.command.get_positionals().any(|arg| arg.is_last_set() && arg.is_required_set());
    let dashes = || format!("put -- before the command: {} NAME -- COMMAND", words.name());
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let typed = error.get(ContextKind::InvalidSubcommand)?.to_string();
            let meant = nearest(&typed, words.command.get_subcommands().map(Command::get_name));
            Some(meant.map_or_else(
                || verbs(words),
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
                "repeat the name, also with --yes: `{} QUEUE --confirm QUEUE`",
                words.name()
            ))
        }
        ErrorKind::UnknownArgument => {
            let typed = error.get(ContextKind::InvalidArg)?.to_string();
            let long = typed.strip_prefix('-')?.trim_start_matches('-');
            let root = Cli::command();
            let own = || words.command.get_arguments().filter_map(Arg::get_long);
            Some(match nearest(long, own().chain(root.get_arguments().filter_map(Arg::get_long))) {
                Some(flag) => format!("did you mean --{flag}?"),
                // As for flock.
                None if lacks_dashes && typed == "-c" => {
                    format!("for a shell, write {} NAME -- sh -c TEXT", words.name())
                }
                None if lacks_dashes
                    && words.others.get(1).is_some_and(|word| **word != *typed) =>
                {
                    dashes()
                }
                None => flags(words, &own().collect::<Vec<_>>()),
            })
        }
        ErrorKind::MissingRequiredArgument if lacks_dashes => Some(dashes()),
        _ => None,
    }
}

fn verbs(words: &Words<'_>) -> String {
    let all: Vec<_> = words.command.get_subcommands().map(Command::get_name).collect();
    format!("`{}` has {}; --help explains them", words.name(), all.join(", "))
}

fn flags(words: &Words<'_>, own: &[&str]) -> String {
    let own = if own.is_empty() {
        "only the global flags".to_owned()
    } else {
        format!("--{}", own.join(", --"))
    };
    let takes_values = words.command.get_positionals().next().is_some()
        && !words.command.get_positionals().any(Arg::is_last_set);
    let values = if takes_values { "; a value with a dash goes after --" } else { "" };
    format!("`{}` has {own}{values}", words.name())
}

/// Cuts long words: an argument may have a megabyte.
fn shortened(text: &str) -> String {
    let cut = |word: &str| match word.char_indices().nth(WORD_SHOWN) {
        Some((end, _)) => format!("{}…", word.get(..end).unwrap_or_default()),
        None => word.to_owned(),
    };
    text.split(' ').map(cut).collect::<Vec<_>>().join(" ")
}
