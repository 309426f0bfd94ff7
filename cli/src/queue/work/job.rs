//! Runs the command for one job, and then reports the job's outcome to the queue.

use std::cell::RefCell;
use std::process::ExitStatus;
use std::time::Duration;

use dsync::queue::failed_jobs::Fate;
use dsync::queue::intake::Place;
use dsync::queue::{Delivered, JobGuard, QueueError, StopReason};
use dsync_core::Code;
use dsync_core::queue::{RESULT_MAX, TRACEPARENT_HEADER, TRACESTATE_HEADER};
use dsync_core::schedule::{SCHEDULE_HEADER, SCHEDULED_AT_HEADER};
use futures::FutureExt as _;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{ChildStderr, ChildStdin, ChildStdout};
use tokio::sync::watch;

use super::ack_gate::AckGate;
use super::args::Work;
use crate::child::{self, Child, IdleGuardians, LeftoverPolicy, SHORT_GRACE, SpawnOptions};
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{self, human};
use dsync_ops::queue::headers_to_json;

use super::Stage;
use super::tail::{Tail, error_text};

/// Exit code of a command that asks for a retry.
const TRY_AGAIN: u8 = 75;
/// If a lease is at most this long, all of it is needed for the renewal, so the command gets KILL
/// without a preceding TERM.
const LEASE_WITHOUT_NOTICE: Duration = Duration::from_millis(200);
/// Minimum time between two checks of a job's lease.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// How much later than its command the worker may receive the same signal.
const SIGNAL_SKEW: Duration = Duration::from_millis(200);
/// Timeout for reporting a job's outcome to the queue after a second signal.
const SIGNAL_CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for returning a job to the queue.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the pipes are still read after the command has ended. A daemon that it started may
/// keep them open.
const PIPE_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The result of a job.
#[derive(Debug)]
pub(super) enum Ended {
    Done,
    /// The job is done, but its command's output is too large to store as the result.
    DoneWithoutResult,
    Cancelled,
    /// The job was stopped at its time limit, and will be retried or has become a dead letter.
    TooSlow {
        is_dead: bool,
    },
    /// The job failed and will be retried.
    Failed,
    /// The job failed and was moved to the dead letters.
    Dead,
    /// The lease was lost before the job was settled.
    Lost,
    GivenBack,
    /// No node confirmed that the job is settled.
    Unsettled,
    /// The worker cannot run any job, and has tried to return this job to the queue.
    WorkerFailed(Failure),
}

impl Ended {
    pub(super) const fn fate(&self) -> Fate {
        match self {
            Self::Done | Self::DoneWithoutResult | Self::Cancelled => Fate::Finished,
            Self::GivenBack | Self::WorkerFailed(_) => Fate::Returned,
            Self::TooSlow { is_dead: false } | Self::Failed | Self::Lost | Self::Unsettled => {
                Fate::Retrying
            }
            Self::TooSlow { is_dead: true } | Self::Dead => Fate::Dead,
        }
    }
}

/// How a command ended.
enum End {
    Itself(ExitStatus),
    /// The command was stopped because its job was cancelled, timed out or lost its lease.
    Stopped(StopReason),
    /// The command was stopped because the worker is shutting down.
    GivenBack,
}

/// The outcome of a job that the worker reports to the queue.
enum Verdict {
    Done,
    /// The command failed, with this error message.
    Failed(String),
    Cancelled,
    /// The command exceeded the time limit, with this error message.
    TooSlow(String),
}

/// Runs the command and settles the job.
pub(super) async fn run_job(
    ctx: &Ctx,
    args: &Work,
    guardians: &IdleGuardians,
    gate: &AckGate,
    job: JobGuard,
    mut place: Place,
    stage: watch::Receiver<Stage>,
) -> Ended {
    let how = SpawnOptions {
        variables: &child_environment(&job),
        group: true,
        // The machine may have been suspended since the job was taken.
        deadline: Some(job.deadline()),
        out: &ctx.out,
    };
    let started = child::start_piped(&args.command, &how, args.result, guardians);
    let (mut child, stdin, stdout, stderr) = match started {
        Ok(started) => started,
        Err(_) if ctx.net().boot_time() >= job.deadline() => {
            return report_outcome(ctx, &job.delivered(), Ok(Ended::Lost));
        }
        Err(failure) => return requeue_after_worker_failure(ctx, job, failure).await,
    };
    let tail = RefCell::new(Tail::default());
    let printed = RefCell::new(Vec::new());
    let mut hurried = stage.clone();
    let talking = futures::future::join3(
        write_payload(stdin, job.payload()),
        capture_stdout(stdout, &printed),
        forward_stderr(stderr, &tail),
    );
    let mut unfinished = None;
    let end = wait_while_driving_pipes(
        supervise_command(ctx, args, &job, &mut child, stage, &mut unfinished),
        Box::pin(talking),
    )
    .await;
    guardians.reclaim(&mut child);
    let delivered = job.delivered();
    let end = match end {
        Ok(End::Itself(status)) if ended_by_shutdown_signal(status, &mut hurried).await => {
            Ok(End::GivenBack)
        }
        end => end,
    };
    let failed = |why: String| {
        ctx.out.note_in_background(format!("job {}: {why}", delivered.id()));
        error_text(&why, &tail.borrow())
    };
    let unfinished =
        unfinished.map(|names| format!("the command had succeeded, but left {names} running"));
    if let (Some(why), Ok(End::GivenBack | End::Stopped(StopReason::LeaseLost))) =
        (&unfinished, &end)
    {
        ctx.out.note_in_background(format!("job {}: not acknowledged: {why}", delivered.id()));
    }
    let verdict = match end {
        Ok(End::Itself(status)) if status.success() => Verdict::Done,
        // The command inherits the worker's stdout. With that pipe closed, every other job would
        // fail in the same way.
        Ok(End::Itself(_)) if !args.result && ctx.out.check_reader_gone() => {
            let failure = Failure::new(Code::Internal, "stdout was closed by its reader");
            return requeue_after_worker_failure(ctx, job, failure).await;
        }
        Ok(End::Itself(status)) => Verdict::Failed(failed(describe_exit_status(status))),
        Ok(End::Stopped(StopReason::LeaseLost)) => {
            return report_outcome(ctx, &delivered, Ok(Ended::Lost));
        }
        Ok(End::Stopped(StopReason::Cancelled)) => Verdict::Cancelled,
        Ok(End::Stopped(limit @ StopReason::TimeLimit(_))) => {
            let cause = unfinished.map_or_default(|why| format!("; {why}"));
            Verdict::TooSlow(failed(format!("{limit}{cause}")))
        }
        Ok(End::GivenBack) => return release_job(ctx, job).await,
        Err(failure) => return requeue_after_worker_failure(ctx, job, failure).await,
    };
    if matches!(verdict, Verdict::Done) {
        place.done();
        // A time limit runs until the acknowledgement arrives.
        if job.time_limit().is_none() {
            gate.pass().await;
        }
    }
    let result = args.result.then(|| printed.take());
    // Settling is retried while the lease lasts. A second signal only shortens that time, because
    // aborting immediately could lose the ack of a finished job.
    let hurry = async {
        drop(hurried.wait_for(|stage| *stage == Stage::GiveBack).await);
        tokio::time::sleep(SIGNAL_CLEANUP_TIMEOUT).await;
    };
    tokio::select! {
        said = settle(job, verdict, result) => report_outcome(ctx, &delivered, said),
        () = hurry => Ended::Unsettled,
    }
}

/// Awaits `watching`, which waits for the command, while also driving `talking`, which does the I/O
/// on its pipes.
async fn wait_while_driving_pipes<T>(watching: impl Future<Output = T>, talking: impl Future) -> T {
    match futures::future::select(std::pin::pin!(watching), std::pin::pin!(talking)).await {
        futures::future::Either::Left((end, talking)) => {
            // Do not wait longer if a process that is left behind keeps a pipe open.
            drop(tokio::time::timeout(PIPE_DRAIN_TIMEOUT, talking).await);
            end
        }
        futures::future::Either::Right((_, watching)) => watching.await,
    }
}

/// Requeues a job after a failure of the worker itself, so that the job does not lose an attempt.
async fn requeue_after_worker_failure(ctx: &Ctx, job: JobGuard, failure: Failure) -> Ended {
    release_job(ctx, job).await;
    Ended::WorkerFailed(failure)
}

/// Returns a job to the queue. The worker is about to end, and does not wait for the whole lease.
async fn release_job(ctx: &Ctx, job: JobGuard) -> Ended {
    let delivered = job.delivered();
    let Ok(released) = tokio::time::timeout(RELEASE_TIMEOUT, job.release()).await else {
        ctx.out.note_in_background(format!(
            "job {}: its return to the queue was not confirmed",
            delivered.id()
        ));
        return Ended::Unsettled;
    };
    report_outcome(ctx, &delivered, released.map(|()| Ended::GivenBack))
}

/// Acknowledges a job, or reports its failure.
async fn settle(
    job: JobGuard,
    verdict: Verdict,
    result: Option<Vec<u8>>,
) -> std::result::Result<Ended, QueueError> {
    match verdict {
        Verdict::Done => {
            let fits = result.as_ref().is_none_or(|result| result.len() <= RESULT_MAX);
            result.map_or(Ok(()), |result| job.set_result(result))?;
            job.ack().await?;
            Ok(if fits { Ended::Done } else { Ended::DoneWithoutResult })
        }
        Verdict::Failed(error) => {
            Ok(if job.nack(None, error).await? { Ended::Dead } else { Ended::Failed })
        }
        Verdict::TooSlow(error) => Ok(Ended::TooSlow { is_dead: job.nack(None, error).await? }),
        Verdict::Cancelled => match job.release().await {
            // A stale receipt means that the cancelled job was removed when its lease expired.
            Ok(()) | Err(QueueError::Stale { .. }) => Ok(Ended::Cancelled),
            Err(error) => Err(error),
        },
    }
}

/// Prints a note if a job ended in an unusual way, and returns the outcome to count.
fn report_outcome(
    ctx: &Ctx,
    job: &Delivered,
    said: std::result::Result<Ended, QueueError>,
) -> Ended {
    match said {
        Ok(Ended::Lost) | Err(QueueError::Stale { .. }) => {
            ctx.out.note_in_background(format!(
                "job {}: the lease was lost, another consumer may have the job",
                job.id()
            ));
            Ended::Lost
        }
        Ok(Ended::Cancelled) => {
            ctx.out.note_in_background(format!(
                "job {}: cancelled; its command was stopped",
                job.id()
            ));
            Ended::Cancelled
        }
        Ok(Ended::DoneWithoutResult) => {
            let why = format!("its command printed more than {RESULT_MAX} bytes");
            ctx.out
                .note_in_background(format!("job {}: done, but without a result: {why}", job.id()));
            Ended::DoneWithoutResult
        }
        Ok(ended) => ended,
        Err(error) => {
            ctx.out.note_in_background(format!("job {}: {error}", job.id()));
            Ended::Unsettled
        }
    }
}

/// Returns the environment variables of the command.
fn child_environment(job: &Delivered) -> Vec<(&'static str, String)> {
    // Set these variables even if they are empty, so that the command does not inherit them. Strip
    // zero bytes, which a producer can put into a header and which would keep the command from
    // starting.
    let of_header = |value: Option<&str>| value.unwrap_or_default().replace('\0', "");
    let mut variables = vec![
        ("DSYNC_GROUP", of_header(job.group())),
        ("DSYNC_SCHEDULE", of_header(job.header(SCHEDULE_HEADER))),
        ("DSYNC_SCHEDULED_AT", of_header(job.header(SCHEDULED_AT_HEADER))),
        ("DSYNC_QUEUE", job.queue().to_string()),
        ("DSYNC_JOB_ID", job.id().to_string()),
        ("DSYNC_RECEIPT", job.receipt().to_string()),
        ("DSYNC_TOKEN", job.receipt().token.to_string()),
        ("DSYNC_ATTEMPT", job.attempt().to_string()),
        ("DSYNC_MAX_ATTEMPTS", job.max_attempts().to_string()),
        ("DSYNC_PRIORITY", job.priority().to_string()),
        ("DSYNC_LEASE_MS", human::millis(job.lease()).to_string()),
        ("DSYNC_HEADERS", serde_json::Value::from(headers_to_json(job.headers())).to_string()),
    ];
    // If the job has no trace context, the command inherits the worker's trace context, if any.
    if let parent @ Some(_) = job.header(TRACEPARENT_HEADER) {
        variables.push(("TRACEPARENT", of_header(parent)));
        variables.push(("TRACESTATE", of_header(job.header(TRACESTATE_HEADER))));
    }
    variables
}

/// Returns whether the command died of the signal that is stopping the worker. systemd, terminals
/// and timeout(1) signal both, and the job must then be requeued instead of failed.
async fn ended_by_shutdown_signal(status: ExitStatus, stage: &mut watch::Receiver<Stage>) -> bool {
    let ending = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].map(Signal::as_raw);
    let signal = match child::exit_code_for_status(status) {
        Exit::Signal(number) => i32::from(number),
        // A shell reports a signal as 128 plus its number.
        Exit::Child(code) => i32::from(code) - 128,
        _ => return false,
    };
    let ends = stage.wait_for(|stage| *stage != Stage::Take);
    ending.contains(&signal) && tokio::time::timeout(SIGNAL_SKEW, ends).await.is_ok()
}

/// Returns whether the command failed while the worker is shutting down. A command that handles the
/// shutdown signal may exit with any code, and before its child processes do.
async fn failed_during_shutdown(
    child: &Child,
    status: ExitStatus,
    stage: &mut watch::Receiver<Stage>,
) -> bool {
    if status.success() {
        return false;
    }
    let patience = if child.has_group_members() { SIGNAL_SKEW } else { Duration::ZERO };
    let ends = stage.wait_for(|stage| *stage != Stage::Take);
    tokio::time::timeout(patience, ends).await.is_ok()
}

/// Waits until the command and its leftovers end, or stops them. If it stops the leftovers of a
/// command that has succeeded, it stores their names in `unfinished`.
async fn supervise_command(
    ctx: &Ctx,
    args: &Work,
    job: &Delivered,
    child: &mut Child,
    mut stage: watch::Receiver<Stage>,
    unfinished: &mut Option<String>,
) -> Result<End> {
    child.label = format!("the command of job {}", job.id());
    // How long before the lease expires TERM is sent. This is short, so that jobs survive long
    // outages.
    let notice = SHORT_GRACE.min(job.lease().saturating_sub(LEASE_WITHOUT_NOTICE) / 10);
    let policy =
        if args.stop_leftovers { LeftoverPolicy::StopWithDaemons } else { LeftoverPolicy::Await };
    let mut end = None;
    loop {
        let now = ctx.net().boot_time();
        let deadline = job.deadline();
        let reason = job.stop_reason();
        match reason {
            None => child.set_deadline(deadline),
            Some(StopReason::LeaseLost) => child.mark_lease_lost(),
            // The lease is no longer extended, and the job must be settled before it ends.
            Some(_) => child.set_deadline(deadline.saturating_sub(notice)),
        }
        let until_expiry = deadline.checked_sub(now + notice);
        let reason = reason.or_else(|| until_expiry.is_none().then_some(StopReason::LeaseLost));
        end = end.or(reason.map(End::Stopped));
        if end.is_some() {
            *unfinished = unfinished.take().or_else(|| child.describe_unfinished_leftovers());
            child.stop(args.grace);
        }
        let pause = until_expiry.unwrap_or(notice).min(notice).max(POLL_INTERVAL_MIN);
        let giving_back = stage.wait_for(|stage| *stage == Stage::GiveBack).map(drop);
        let status = tokio::select! {
            status = child.wait() => status?,
            () = job.lost(), if end.is_none() => continue,
            () = giving_back, if end.is_none() => {
                end = Some(End::GivenBack);
                continue;
            }
            () = tokio::time::sleep(pause) => continue,
        };
        if child.has_expired() {
            return Ok(end.unwrap_or(End::Stopped(StopReason::LeaseLost)));
        }
        if let Some(end) = end {
            return Ok(end);
        }
        if child.is_awaiting_leftovers() {
            return Ok(End::Itself(status));
        }
        if child.was_signaled_to_stop(status)
            || failed_during_shutdown(child, status, &mut stage).await
        {
            end = Some(End::Itself(status));
        } else if !child.await_leftovers(status, policy, args.grace) {
            return Ok(End::Itself(status));
        }
    }
}

/// Writes the payload to stdin. A command does not have to read it.
async fn write_payload(mut stdin: ChildStdin, payload: &[u8]) {
    stdin.write_all(payload).await.unwrap_or_default();
}

/// Keeps the command's stdout, up to one byte more than a result may have.
async fn capture_stdout(stdout: Option<ChildStdout>, printed: &RefCell<Vec<u8>>) {
    let Some(mut stdout) = stdout else { return };
    let mut piece = vec![0; 8 * 1024];
    while let Ok(count @ 1..) = stdout.read(&mut piece).await {
        let mut printed = printed.borrow_mut();
        printed.extend(piece.iter().take(count));
        printed.truncate(RESULT_MAX + 1);
    }
}

/// Forwards the command's stderr, and keeps its last bytes for the job's error message.
async fn forward_stderr(mut stderr: ChildStderr, tail: &RefCell<Tail>) {
    let mut piece = [0; 8 * 1024];
    while let Ok(count @ 1..) = stderr.read(&mut piece).await {
        let said = piece.get(..count).unwrap_or_default();
        tail.borrow_mut().add(said);
        output::forward_child_stderr(said.to_vec()).await;
    }
}

fn describe_exit_status(status: ExitStatus) -> String {
    match child::exit_code_for_status(status) {
        Exit::Child(TRY_AGAIN) => format!("exit code {TRY_AGAIN} (try again later)"),
        Exit::Signal(number) => format!("ended by signal {number}"),
        other => format!("exit code {}", other.number()),
    }
}
