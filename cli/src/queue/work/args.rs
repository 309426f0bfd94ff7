//! Arguments of `queue work`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use dsync_core::name::Name;

use dsync_ops::parse;

/// Run a command for each job
///
/// The command reads the payload from stdin. Exit code 0 acknowledges the job; any other code
/// or a signal is a failure: the job is retried after its backoff, and the end of stderr is
/// kept as the error. The lease is renewed while the command runs; if it is lost, the command
/// gets TERM and is killed with all processes it started, because another consumer may have the
/// job. After the first Ctrl-C or TERM no more jobs are taken, and running commands can finish;
/// a second one stops the commands and returns their jobs to the queue. The command's
/// environment has DSYNC_QUEUE, DSYNC_JOB_ID, DSYNC_RECEIPT, DSYNC_TOKEN, DSYNC_ATTEMPT,
/// DSYNC_MAX_ATTEMPTS, DSYNC_PRIORITY, DSYNC_LEASE_MS and DSYNC_HEADERS (JSON).
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue work mails --concurrency 4 -- ./send-mail.sh")]
#[group(skip)]
pub(crate) struct Work {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    pub(crate) queue: Name,
    /// Number of commands that run at the same time
    #[arg(long, short = 'c', value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256), allow_negative_numbers = true)]
    pub(crate) concurrency: u32,
    /// Lease: if dsctl dies, other consumers get its jobs after this time
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse::lease, allow_hyphen_values = true)]
    pub(crate) lease: Duration,
    /// Exit after this many jobs
    #[arg(long, value_name = "N", value_parser = parse::some, allow_negative_numbers = true)]
    pub(crate) max_jobs: Option<u64>,
    /// Exit when no job is available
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
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}
