//! `dsctl doctor …`: checks a cluster from this machine and from inside its nodes, and reports
//! problems.

pub(crate) mod args;
mod compose;
mod containers;
mod docker;
mod host;
mod monitoring;
mod node_client;
mod node_files;
mod observe;
pub(crate) mod view;
mod writes;

use std::time::Duration;

use dsync_doctor::{self as doctor, Observations, Report, Scope, Verdict};

use self::args::{Doctor, DoctorArgs, DoctorCluster, DoctorOptions, FailOn};
use self::observe::Plan;
pub(crate) use self::observe::client_hello;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::progress;
use crate::output::style::Format;
use crate::settings::node_file;
use crate::verbs::Execute as _;

/// Time between two checks with `--wait`.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Runs a subcommand.
pub(super) async fn run(args: DoctorArgs, ctx: &Ctx) -> Result<Exit> {
    let plan = |scope, options: &DoctorOptions| Plan {
        scope,
        writes: !options.no_write,
        containers: false,
    };
    let Some(verb) = args.verb else {
        let plan = Plan { containers: true, ..plan(Scope::Cluster, &args.options) };
        return check_and_report(&args.options, plan, ctx).await;
    };
    if args.options != DoctorOptions::default() {
        return Err(Failure::usage(
            "--wait, --no-write, --skip and --fail-on belong after the subcommand",
        )
        .hint("dsctl doctor cluster health --wait 30s"));
    }
    match verb {
        Doctor::Cluster(verb) => {
            let (options, scope) = match verb {
                DoctorCluster::Health(options) => (options, Scope::Cluster),
                DoctorCluster::Network(options) => (options, Scope::Network),
                DoctorCluster::Raft(options) => (options, Scope::Raft),
                DoctorCluster::Redis(options) => (options, Scope::Redis),
                DoctorCluster::Write(options) => (options, Scope::Write),
            };
            check_and_report(&options, plan(scope, &options), ctx).await
        }
        Doctor::Config { files, fail_on } => {
            let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
            let report = doctor::check_files(
                files.iter().map(|file| node_file::read(file)).collect(),
                &host,
            );
            view::show(&report, &ctx.out)?;
            Ok(exit_code_for_report(&report, fail_on, ctx.out.format()))
        }
        Doctor::Docker { file, fail_on } => {
            let report = doctor::check_docker(&docker::observe_docker(&file).await);
            view::show(&report, &ctx.out)?;
            Ok(exit_code_for_report(&report, fail_on, ctx.out.format()))
        }
        Doctor::Host { fail_on } => {
            let report = doctor::check_host(
                &host::observe_host(&ctx.settings.expected, ctx.settings.access.as_ref()).await,
            );
            view::show(&report, &ctx.out)?;
            Ok(exit_code_for_report(&report, fail_on, ctx.out.format()))
        }
        Doctor::List(verb) => verb.execute(ctx).await,
        Doctor::Explain(verb) => verb.execute(ctx).await,
    }
}

/// Diagnoses the cluster without test writes, and returns the report. `redact` can remove from
/// the observations what the report must not quote.
pub(super) async fn diagnose_without_writes(ctx: &Ctx, redact: fn(&mut Observations)) -> Report {
    let plan = Plan { scope: Scope::Cluster, writes: false, containers: false };
    let mut seen = Box::pin(observe::observe(ctx, plan)).await;
    redact(&mut seen);
    doctor::diagnose(&seen, plan.scope)
}

/// Runs the checks and prints the report. With `--wait`, repeats them until no finding reaches the
/// `--fail-on` level, or the time is up.
async fn check_and_report(options: &DoctorOptions, plan: Plan, ctx: &Ctx) -> Result<Exit> {
    let spinner = progress::spinner(&ctx.out, "looking".to_owned());
    let until = tokio::time::Instant::now() + options.wait.unwrap_or_default();
    let report = loop {
        let seen = Box::pin(observe::observe(ctx, plan)).await;
        let report = if ctx.out.format() == Format::Table && crate::output::is_terminal() {
            doctor::diagnose_for_terminal(&seen, plan.scope)
        } else {
            doctor::diagnose(&seen, plan.scope)
        };
        let report = if options.skip.is_empty() {
            report
        } else {
            report.without_checks(&seen, &options.skip)
        };
        // Ignore the output format here, because Nagios has a nonzero code for warnings regardless
        // of `--fail-on`.
        let is_good = exit_code_for_report(&report, options.fail_on, Format::Json) == Exit::Done;
        if is_good || tokio::time::Instant::now() + RETRY_INTERVAL >= until {
            break report;
        }
        if let Some(root) = &report.root_cause {
            spinner.set_message(root.summary.clone());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    spinner.finish_and_clear();
    view::show(&report, &ctx.out)?;
    Ok(exit_code_for_report(&report, options.fail_on, ctx.out.format()))
}

/// Returns the exit code for a report. With `-o nagios`, this is the plugin status, regardless of
/// `--fail-on`.
fn exit_code_for_report(report: &Report, fail_on: FailOn, format: Format) -> Exit {
    match (report.verdict, fail_on) {
        (Verdict::Degraded, _) if format == Format::Nagios => Exit::Child(1),
        (Verdict::Failed, _) if format == Format::Nagios => Exit::Child(2),
        (Verdict::Failed, _) => Exit::Findings,
        (Verdict::Degraded, FailOn::Warning) => Exit::Warnings,
        (Verdict::Degraded, FailOn::Fail) | (Verdict::Healthy, _) => Exit::Done,
    }
}
