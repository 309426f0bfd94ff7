//! Arguments of `queue work`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use dsync_core::protocol::name::Name;

use dsync_ops::parse;

use crate::error::{Failure, Result};

/// Run a command for each job
///
/// The command reads the payload from stdin. Exit code 0 acknowledges the job; any other code
/// or a signal is a failure: the job is retried after its backoff, and the end of stderr is
/// kept as the error. The lease is renewed until the command and its background processes have
/// exited, except daemons that have called setsid. If the command fails, its background processes
/// are stopped. If the lease is lost, the command
/// gets TERM and is killed with all processes it started, because another consumer may have the
/// job. So does the command of a job that is cancelled, or past its time limit. After the first
/// Ctrl-C or TERM no more jobs are taken, and running commands can finish; a second one stops
/// the commands and returns their jobs to the queue. The command's environment has DSYNC_QUEUE,
/// DSYNC_JOB_ID, DSYNC_RECEIPT, DSYNC_TOKEN, DSYNC_ATTEMPT, DSYNC_MAX_ATTEMPTS, DSYNC_PRIORITY,
/// DSYNC_LEASE_MS, DSYNC_HEADERS (JSON), DSYNC_GROUP, DSYNC_SCHEDULE and DSYNC_SCHEDULED_AT. If the
/// job has a trace, it also gets TRACEPARENT and TRACESTATE.
/// DSYNC_DSCTL_PID is the process id of dsctl.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue work mails --concurrency 4 -- ./send-mail.sh")]
#[group(skip)]
pub(crate) struct Work {
    /// Names of the queues
    #[arg(required = true, value_name = "QUEUE", value_parser = parse::name)]
    pub(crate) queues: Vec<Name>,
    /// A queue's share of the jobs while several have some; may be repeated [default: 1 each]
    #[arg(long, value_name = "QUEUE=N", value_parser = weight)]
    pub(crate) weight: Vec<(String, u32)>,
    /// Number of commands that run at the same time
    #[arg(long, short = 'c', value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256), allow_negative_numbers = true)]
    pub(crate) concurrency: u32,
    /// Take up to this many jobs ahead while commands are quick; if dsctl dies, they lose an attempt
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_000), allow_negative_numbers = true)]
    pub(crate) prefetch: u32,
    /// Lease: if dsctl dies, other consumers get its jobs after this time [default: that of the
    /// queue, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse::lease, allow_hyphen_values = true)]
    pub(crate) lease: Option<Duration>,
    /// Exit after this many jobs
    #[arg(long, value_name = "N", value_parser = parse::positive_integer, allow_negative_numbers = true)]
    pub(crate) max_jobs: Option<u64>,
    /// Exit when no job is available; with 82 if a job became a dead letter, or else with 75 if
    /// one failed and awaits a retry
    #[arg(long)]
    pub(crate) drain: bool,
    /// Name of this consumer, shown to others
    #[arg(
        long,
        value_name = "ID",
        value_parser = parse::name,
        help = "Name of this consumer, shown to others [env: DSCTL_OWNER] [default: user@host]"
    )]
    pub(crate) owner: Option<Name>,
    /// Time between TERM and KILL
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse::duration, allow_hyphen_values = true)]
    pub(crate) grace: Duration,
    /// After the first signal, stop the running commands after this time and return their jobs
    /// [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, allow_hyphen_values = true)]
    pub(crate) stop_timeout: Option<Duration>,
    /// When a command exits, stop its background processes and daemons instead of waiting
    #[arg(long)]
    pub(crate) stop_leftovers: bool,
    /// Keep the command's stdout, up to 512 KiB, as the result of the job instead of printing it
    #[arg(long)]
    pub(crate) result: bool,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

impl Work {
    /// Returns the queues with their weights.
    pub(super) fn queues_with_weights(&self) -> Result<Vec<(&str, u32)>> {
        let mut all: Vec<_> = self.queues.iter().map(|queue| (queue.as_str(), 1)).collect();
        for (name, given) in &self.weight {
            let Some((_, weight)) = all.iter_mut().find(|(queue, _)| queue == name) else {
                return Err(Failure::usage(format!(
                    "--weight names {name}, which is not one of the worker's queues"
                )));
            };
            *weight = *given;
        }
        Ok(all)
    }
}

/// Parses `QUEUE=N`. Splits at the last `=`, because a queue name may contain one too.
fn weight(text: &str) -> std::result::Result<(String, u32), &'static str> {
    let parts = text.rsplit_once('=');
    match parts.map(|(queue, number)| (queue, number.parse())) {
        Some((queue, Ok(weight @ 1..))) => Ok((queue.to_owned(), weight)),
        _ => Err("use QUEUE=N with a positive integer, such as mails=3"),
    }
}
