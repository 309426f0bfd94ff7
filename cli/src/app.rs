//! From arguments to an exit code.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};

use crate::args::habits;
use crate::child;
use crate::ctx::Ctx;
use crate::error::Failure;
use crate::exit::Exit;
use crate::output::Output;
use crate::output::style::Format;
use crate::run;
use crate::settings::{Settings, format_of_raw, process_vars, style_of_raw};

/// Runs the program.
pub(crate) fn main() -> ExitCode {
    let raw: Vec<_> = std::env::args_os().collect();
    let cli = match habits::parse(&raw) {
        Ok(cli) => cli,
        Err(error) => return usage(&error, &early_output(&raw)).into(),
    };
    let settings = match Settings::resolve(&cli.global, &process_vars, cli.command.needs()) {
        Ok(settings) => settings,
        Err(failure) => return tell(&failure, &early_output(&raw)).into(),
    };
    if !cli.command.takes(settings.output) {
        let text = match settings.output {
            Format::Token => "only `dsctl lock acquire` and `dsctl lock convert` support token",
            _ => "only `dsctl doctor` supports junit, nagios and prometheus",
        };
        let failure = Failure::usage(text).hint("use -o table, json, jsonl, yaml, plain or name");
        Output::new(Format::Table, settings.style).failure(&failure);
        return failure.exit.into();
    }
    let out = Output::new(settings.output, settings.style);
    let ctx = Ctx::new(settings, out);
    child::inherit_orphans();
    let exit = run::run(cli.command, &ctx).unwrap_or_else(|failure| tell(&failure, &ctx.out));
    if let Exit::Signal(signal) = exit {
        child::exit_by_signal(signal);
    }
    exit.into()
}

/// Reports a failure, and returns how the process ends. For monitoring plugins a failure means an
/// unknown state.
fn tell(failure: &Failure, out: &Output) -> Exit {
    out.failure(failure);
    if out.format() == Format::Nagios { Exit::Unknown } else { failure.exit }
}

/// An output for messages before the settings are known.
fn early_output(raw: &[OsString]) -> Output {
    Output::new(format_of_raw(raw, &process_vars), style_of_raw(raw, &process_vars))
}

/// Characters of one word in a message about wrong use.
const WORD_SHOWN: usize = 100;

/// Help and version exit with success; everything else that clap refuses is a usage error.
fn usage(error: &clap::Error, out: &Output) -> Exit {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => match out.styled(&error.render()) {
            Ok(()) => Exit::Done,
            Err(failure) => failure.exit,
        },
        _ => tell(&usage_failure(error), out),
    }
}

/// Clap's message in the style of dsctl: what is wrong, then clap's advice as the hint.
pub(crate) fn usage_failure(error: &clap::Error) -> Failure {
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return Failure::usage("a command is missing").hint("`dsctl --help` lists the commands");
    }
    let text = error.render().to_string();
    let body = text.strip_prefix("error: ").unwrap_or(&text);
    let (message, rest) = body.split_once("\n\n").unwrap_or((body, ""));
    let message: Vec<_> = message.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
    let tip = rest.lines().map(str::trim).find_map(|line| line.strip_prefix("tip: "));
    let usage = error
        .get(ContextKind::Usage)
        .map(|value| value.to_string().lines().map(str::trim).collect::<Vec<_>>().join(" "));
    // What follows the dashes would be run as a command.
    let runs = usage.as_ref().is_some_and(|usage| usage.contains("-- <CMD>"));
    let tip = tip.filter(|tip| !(runs && tip.starts_with("to pass")));
    let hint = match (tip, usage) {
        (Some(tip), Some(usage)) => format!("{tip}; {usage}"),
        (Some(tip), None) => tip.to_owned(),
        (None, Some(usage)) => usage,
        (None, None) => "the same command with --help explains its arguments".to_owned(),
    };
    Failure::usage(shortened(&message.join(" "))).hint(shortened(&hint))
}

/// Cuts long words: an argument may have a megabyte.
fn shortened(text: &str) -> String {
    let cut = |word: &str| match word.char_indices().nth(WORD_SHOWN) {
        Some((end, _)) => format!("{}…", word.get(..end).unwrap_or_default()),
        None => word.to_owned(),
    };
    text.split(' ').map(cut).collect::<Vec<_>>().join(" ")
}
