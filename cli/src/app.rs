//! The entry point: parses the arguments, runs the command, and returns its exit code.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::FromArgMatches as _;

use crate::args::settings_scope::SettingsScope;
use crate::args::{Cli, aliases, policy, usage};
use crate::child;
use crate::ctx::Ctx;
use crate::error::Failure;
use crate::exit::Exit;
use crate::output::Output;
use crate::output::style::Format;
use crate::run;
use crate::settings::installed::Installed;
use crate::settings::{Settings, choice, format_from_raw_args, read_env_var, style_from_raw_args};

/// Runs the program.
pub(crate) fn main() -> ExitCode {
    let raw: Vec<_> = std::env::args_os().collect();
    let (line, matches) = aliases::parse(&raw);
    let parsed = matches.and_then(|matches| {
        Ok((Cli::from_arg_matches(&matches)?, policy::find_resource_and_blank_args(&matches)))
    });
    let (cli, (subject, empty)) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return report_parse_error(&error, &line, &early_output(&raw)).into(),
    };
    let settings = match Settings::resolve(&cli.global, &read_env_var, cli.command.settings_scope())
    {
        Ok(settings) => settings,
        Err(failure) => return report_failure(&failure, &early_output(&raw)).into(),
    };
    if !cli.command.supports_format(settings.output) {
        let text = match settings.output {
            Format::Token => "only `dsctl lock acquire` and `dsctl lock convert` support -o token",
            _ => "only `dsctl doctor` supports junit, nagios and prometheus",
        };
        let failure = Failure::usage(text).hint("use -o table, json, jsonl, yaml, plain or name");
        Output::new(Format::Table, settings.style).print_failure(&failure);
        return failure.exit.into();
    }
    let out = Output::new(settings.output, settings.style);
    for argument in empty {
        out.note(&format!("{argument} is empty: check for an unset shell variable"));
    }
    if settings.is_cluster_unnamed
        && cli.command.settings_scope() == SettingsScope::Cluster
        && let Err(failure) = choice::check_unambiguous(&settings)
    {
        return report_failure(&failure, &out).into();
    }
    let ctx = Ctx::new(settings, out);
    child::inherit_orphans();
    let result = run::run(cli.command, &subject, &ctx);
    let may_lack_access = result.as_ref().map_or_else(
        |failure| failure.fault.code == dsync_core::Code::Denied,
        |exit| *exit == Exit::Findings && read_env_var("DSCTL_TOKEN").is_none(),
    );
    let exit = result.unwrap_or_else(|failure| report_failure(&failure, &ctx.out));
    if may_lack_access
        && let Some(advice) =
            Installed::find().and_then(|it| it.access_hint(ctx.settings.access.as_ref()))
    {
        ctx.out.note(&advice);
    }
    if let Exit::Signal(signal) = exit {
        child::exit_by_signal(signal);
    }
    exit.into()
}

/// Prints a failure and returns its exit code. With `-o nagios`, every failure exits with the
/// UNKNOWN status.
fn report_failure(failure: &Failure, out: &Output) -> Exit {
    out.print_failure(failure);
    if out.format() == Format::Nagios { Exit::Unknown } else { failure.exit }
}

/// Creates an output for messages that are printed before the settings are resolved.
fn early_output(raw: &[OsString]) -> Output {
    Output::new(format_from_raw_args(raw, &read_env_var), style_from_raw_args(raw, &read_env_var))
}

/// Help and version exit with success; everything else that clap refuses is a usage error.
fn report_parse_error(error: &clap::Error, line: &[OsString], out: &Output) -> Exit {
    if error.use_stderr() {
        return report_failure(&usage::from_clap_error(error, line), out);
    }
    out.print_styled(&usage::render_help_or_version(error, line))
        .map_or_else(|failure| failure.exit, |()| Exit::Done)
}
