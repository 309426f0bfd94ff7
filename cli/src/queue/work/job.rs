//! One job: runs its command, and settles the job.

use std::cell::RefCell;
use std::process::ExitStatus;
use std::time::Duration;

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

use super::args::Work;
use crate::child::{self, Child, SHORT_GRACE, SpawnOptions};
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{self, human};
use dsync_ops::queue::headers;

use super::Stage;
use super::tail::{Tail, error_text};

/// Exit code of a command that asks for a retry.
const TRY_AGAIN: u8 = 75;
/// A lease up to this length needs all its time for the renewal, so KILL comes without TERM.
const LEASE_WITHOUT_NOTICE: Duration = Duration::from_millis(200);
/// Minimum time between two checks of a job's lease.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// How much later than its command the worker may receive the same signal.
const SAME_SIGNAL: Duration = Duration::from_millis(200);
/// Time for settling a job after a second signal.
const SIGNAL_CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for returning a job to the queue.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long stderr is read after the command ended: processes that it left behind may keep it open.
const REFUSAL_LINGER: Duration = Duration::from_millis(200);

/// The result of a job.
#[derive(Debug)]
pub(super) enum Ended {
    Done,
    /// It is done, but what its command printed is too large for a result.
    DoneWithoutResult,
    Cancelled,
    /// It was stopped at its time limit, and will be retried or is dead.
    TooSlow {
        is_dead: bool,
    },
    /// It failed and will be retried.
    Failed,
    /// It failed and moved to the dead letters.
    Dead,
    /// The lease was lost before the job was settled.
    Lost,
    GivenBack,
    /// No node confirmed that the job is settled.
    Unsettled,
    /// The worker cannot run any job, and has tried to return this job to the queue.
    WorkerFailed(Failure),
}

/// How a command ended.
enum End {
    Itself(ExitStatus),
    /// It was stopped because of its job.
    Stopped(StopReason),
    /// It was stopped because the worker stops.
    GivenBack,
}

/// What is reported of a job.
enum Verdict {
    Done,
    /// With its error.
    Failed(String),
    Cancelled,
    /// With its error.
    TooSlow(String),
}

/// Runs the command and settles the job.
pub(super) async fn work_on(
    ctx: &Ctx,
    args: &Work,
    job: JobGuard,
    mut place: Place,
    stage: watch::Receiver<Stage>,
) -> Ended {
    let how = SpawnOptions {
        variables: &variables(&job),
        group: true,
        // The machine may have been suspended since the job was taken.
        deadline: Some(job.deadline()),
        out: &ctx.out,
    };
    let started = child::start_piped(&args.command, &how, args.result);
    let (mut child, stdin, stdout, stderr) = match started {
        Ok(started) => started,
        Err(_) if ctx.net().boot_time() >= job.deadline() => {
            return tell(ctx, &job.delivered(), Ok(Ended::Lost));
        }
        Err(failure) => return requeue_after_worker_failure(ctx, job, failure).await,
    };
    let tail = RefCell::new(Tail::default());
    let printed = RefCell::new(Vec::new());
    let mut hurried = stage.clone();
    let talking = futures::future::join3(
        feed(stdin, job.payload()),
        collect(stdout, &printed),
        listen(stderr, &tail),
    );
    let end = beside(watch_over(ctx, args, &job, &mut child, stage), Box::pin(talking)).await;
    let delivered = job.delivered();
    let end = match end {
        Ok(End::Itself(status)) if ended_with_us(status, &mut hurried).await => Ok(End::GivenBack),
        end => end,
    };
    let failed = |why: String| {
        ctx.out.note_aside(format!("job {}: {why}", delivered.id()));
        error_text(&why, &tail.borrow())
    };
    let verdict = match end {
        Ok(End::Itself(status)) if status.success() => Verdict::Done,
        // The command inherits the worker's stdout. With that pipe closed, every other job would
        // fail in the same way.
        Ok(End::Itself(_)) if !args.result && ctx.out.reader_gone() => {
            let failure = Failure::new(Code::Internal, "stdout was closed by its reader");
            return requeue_after_worker_failure(ctx, job, failure).await;
        }
        Ok(End::Itself(status)) => Verdict::Failed(failed(in_words(status))),
        Ok(End::Stopped(StopReason::LeaseLost)) => return tell(ctx, &delivered, Ok(Ended::Lost)),
        Ok(End::Stopped(StopReason::Cancelled)) => Verdict::Cancelled,
        Ok(End::Stopped(limit @ StopReason::TimeLimit(_))) => {
            Verdict::TooSlow(failed(limit.to_string()))
        }
        Ok(End::GivenBack) => return give_back(ctx, job).await,
        Err(failure) => return requeue_after_worker_failure(ctx, job, failure).await,
    };
    if matches!(verdict, Verdict::Done) {
        place.done();
    }
    let result = args.result.then(|| printed.take());
    // Settling is retried while the lease lasts. A second signal leaves less time for it: at once it
    // would cancel the answer of a job that is done.
    let hurry = async {
        drop(hurried.wait_for(|stage| *stage == Stage::GiveBack).await);
        tokio::time::sleep(SIGNAL_CLEANUP_TIMEOUT).await;
    };
    tokio::select! {
        said = settle(job, verdict, result) => tell(ctx, &delivered, said),
        () = hurry => Ended::Unsettled,
    }
}

/// Waits for the end of a command, and serves its pipes meanwhile.
async fn beside<T>(watching: impl Future<Output = T>, talking: impl Future) -> T {
    match futures::future::select(std::pin::pin!(watching), std::pin::pin!(talking)).await {
        futures::future::Either::Left((end, talking)) => {
            // Do not wait longer if a process that is left behind keeps a pipe open.
            drop(tokio::time::timeout(REFUSAL_LINGER, talking).await);
            end
        }
        futures::future::Either::Right((_, watching)) => watching.await,
    }
}

/// Requeues a job after a failure of the worker itself, so that the job does not lose an attempt.
async fn requeue_after_worker_failure(ctx: &Ctx, job: JobGuard, failure: Failure) -> Ended {
    give_back(ctx, job).await;
    Ended::WorkerFailed(failure)
}

/// Returns a job to the queue. The worker is about to end, and does not wait for the whole lease.
async fn give_back(ctx: &Ctx, job: JobGuard) -> Ended {
    let delivered = job.delivered();
    let Ok(released) = tokio::time::timeout(RELEASE_TIMEOUT, job.release()).await else {
        ctx.out.note_aside(format!(
            "job {}: its return to the queue was not confirmed",
            delivered.id()
        ));
        return Ended::Unsettled;
    };
    tell(ctx, &delivered, released.map(|()| Ended::GivenBack))
}

/// Acknowledges a job, or reports its failure.
async fn settle(
    job: JobGuard,
    verdict: Verdict,
    result: Option<Vec<u8>>,
) -> std::result::Result<Ended, QueueError> {
    match verdict {
        Verdict::Done => {
            // The work is done even so, and a retry would repeat it.
            let fits = result.is_none_or(|result| job.set_result(result).is_ok());
            job.ack().await?;
            Ok(if fits { Ended::Done } else { Ended::DoneWithoutResult })
        }
        Verdict::Failed(error) => {
            Ok(if job.nack(None, error).await? { Ended::Dead } else { Ended::Failed })
        }
        Verdict::TooSlow(error) => Ok(Ended::TooSlow { is_dead: job.nack(None, error).await? }),
        Verdict::Cancelled => match job.release().await {
            // The end of its lease has removed it.
            Ok(()) | Err(QueueError::Stale { .. }) => Ok(Ended::Cancelled),
            Err(error) => Err(error),
        },
    }
}

/// Reports what is unusual about the end of a job.
fn tell(ctx: &Ctx, job: &Delivered, said: std::result::Result<Ended, QueueError>) -> Ended {
    match said {
        Ok(Ended::Lost) | Err(QueueError::Stale { .. }) => {
            ctx.out.note_aside(format!(
                "job {}: the lease was lost, another consumer may have the job",
                job.id()
            ));
            Ended::Lost
        }
        Ok(Ended::Cancelled) => {
            ctx.out.note_aside(format!("job {}: cancelled; its command was stopped", job.id()));
            Ended::Cancelled
        }
        Ok(Ended::DoneWithoutResult) => {
            let why = format!("its command printed more than {RESULT_MAX} bytes");
            ctx.out.note_aside(format!("job {}: done, but without a result: {why}", job.id()));
            Ended::DoneWithoutResult
        }
        Ok(ended) => ended,
        Err(error) => {
            ctx.out.note_aside(format!("job {}: {error}", job.id()));
            Ended::Unsettled
        }
    }
}

/// The environment variables of the command.
fn variables(job: &Delivered) -> Vec<(&'static str, String)> {
    // Always set, so that none is inherited. A producer can put any text into a header, and a zero
    // byte would keep the command from starting.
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
        ("DSYNC_HEADERS", serde_json::Value::from(headers(job.headers())).to_string()),
    ];
    // A job without a trace leaves the command in the trace of the worker, if that has one.
    if let parent @ Some(_) = job.header(TRACEPARENT_HEADER) {
        variables.push(("TRACEPARENT", of_header(parent)));
        variables.push(("TRACESTATE", of_header(job.header(TRACESTATE_HEADER))));
    }
    variables
}

/// Systemd, a terminal and timeout(1) send the signal that stops a worker to its commands as well.
/// Such a command did not fail, so its job is returned to the queue.
async fn ended_with_us(status: ExitStatus, stage: &mut watch::Receiver<Stage>) -> bool {
    let ending = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM].map(Signal::as_raw);
    let signal = match child::exit_of(status) {
        Exit::Signal(number) => i32::from(number),
        // A shell reports a signal as 128 plus its number.
        Exit::Child(code) => i32::from(code) - 128,
        _ => return false,
    };
    let ends = stage.wait_for(|stage| *stage != Stage::Take);
    ending.contains(&signal) && tokio::time::timeout(SAME_SIGNAL, ends).await.is_ok()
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
    let patience = if child.has_group_members() { SAME_SIGNAL } else { Duration::ZERO };
    let ends = stage.wait_for(|stage| *stage != Stage::Take);
    tokio::time::timeout(patience, ends).await.is_ok()
}

/// Waits until the command ends, or stops it.
async fn watch_over(
    ctx: &Ctx,
    args: &Work,
    job: &Delivered,
    child: &mut Child,
    mut stage: watch::Receiver<Stage>,
) -> Result<End> {
    child.label = format!("the command of job {}", job.id());
    // TERM must come before the end of the lease. It comes late, so that jobs outlast long outages.
    let notice = SHORT_GRACE.min(job.lease().saturating_sub(LEASE_WITHOUT_NOTICE) / 10);
    let mut end = None;
    loop {
        let now = ctx.net().boot_time();
        let deadline = job.deadline();
        let reason = job.stop_reason();
        match reason {
            None => child.set_deadline(deadline),
            Some(StopReason::LeaseLost) => child.lose_lease(),
            // The lease is no longer extended, and the job must be settled before it ends.
            Some(_) => child.set_deadline(deadline.saturating_sub(notice)),
        }
        let until_expiry = deadline.checked_sub(now + notice);
        let reason = reason.or_else(|| until_expiry.is_none().then_some(StopReason::LeaseLost));
        end = end.or(reason.map(End::Stopped));
        if end.is_some() {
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
        if !child.was_signaled_to_stop(status)
            && !failed_during_shutdown(child, status, &mut stage).await
        {
            if !args.stop_leftovers {
                child.warn_about_leftover_processes(status, "job's lease").await;
                return Ok(End::Itself(status));
            }
            child.wait_briefly_for_leftovers_to_exit().await;
        }
        end = Some(End::Itself(status));
    }
}

/// Writes the payload to stdin. A command does not have to read it.
async fn feed(mut stdin: ChildStdin, payload: &[u8]) {
    stdin.write_all(payload).await.unwrap_or_default();
}

/// Keeps the command's stdout, up to one byte more than a result may have.
async fn collect(stdout: Option<ChildStdout>, printed: &RefCell<Vec<u8>>) {
    let Some(mut stdout) = stdout else { return };
    let mut piece = vec![0; 8 * 1024];
    while let Ok(count @ 1..) = stdout.read(&mut piece).await {
        let mut printed = printed.borrow_mut();
        printed.extend(piece.iter().take(count));
        printed.truncate(RESULT_MAX + 1);
    }
}

/// Passes on the command's stderr, and keeps the end of it.
async fn listen(mut stderr: ChildStderr, tail: &RefCell<Tail>) {
    let mut piece = [0; 8 * 1024];
    while let Ok(count @ 1..) = stderr.read(&mut piece).await {
        let said = piece.get(..count).unwrap_or_default();
        tail.borrow_mut().add(said);
        output::of_child(said.to_vec()).await;
    }
}

fn in_words(status: ExitStatus) -> String {
    match child::exit_of(status) {
        Exit::Child(TRY_AGAIN) => format!("exit code {TRY_AGAIN} (try again later)"),
        Exit::Signal(number) => format!("ended by signal {number}"),
        other => format!("exit code {}", other.number()),
    }
}
