//! One job: runs its command, and settles the job.

use std::cell::RefCell;
use std::process::ExitStatus;
use std::time::Duration;

use dsync::queue::{Delivered, JobGuard, QueueError};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{ChildStderr, ChildStdin};
use tokio::sync::watch;

use super::args::Work;
use crate::child::{self, Child, SpawnOptions};
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{self, human};
use dsync_ops::queue::headers;

use super::Stage;
use super::tail::{Tail, error_text};

/// Exit code of a command that asks for a retry.
const TRY_AGAIN: u8 = 75;
/// Time between TERM and KILL for a command whose lease was lost, because another consumer may have
/// the job.
const SHORT_GRACE: Duration = Duration::from_millis(500);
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
    /// It failed and will be retried.
    Failed,
    /// It failed and moved to the dead letters.
    Dead,
    /// The lease was lost before the job was settled.
    Lost,
    GivenBack,
    /// No node confirmed that the job is settled.
    Unsettled,
    /// The command could not be started, and the job was returned to the queue.
    CannotStart(Failure),
}

/// How a command ended.
enum End {
    Itself(ExitStatus),
    /// It was stopped because the lease was lost.
    LeaseLost,
    /// It was stopped because the worker stops.
    GivenBack,
}

/// Runs the command and settles the job.
pub(super) async fn work_on(
    ctx: &Ctx,
    args: &Work,
    job: JobGuard,
    stage: watch::Receiver<Stage>,
) -> Ended {
    let how = SpawnOptions {
        variables: &variables(&job),
        group: true,
        // The machine may have been suspended since the job was taken.
        deadline: Some(job.deadline()),
        out: &ctx.out,
    };
    let started = child::start_piped(&args.command, &how);
    let (mut child, stdin, stderr) = match started {
        Ok(started) => started,
        Err(_) if !job.is_valid() => return tell(ctx, &job.delivered(), Ok(Ended::Lost)),
        Err(failure) => {
            give_back(ctx, job).await;
            return Ended::CannotStart(failure);
        }
    };
    let tail = RefCell::new(Tail::default());
    let mut hurried = stage.clone();
    let end = {
        let feeding = feed(stdin, job.payload());
        let listening = listen(stderr, &tail);
        let watching = watch_over(args, &job, &mut child, stage);
        let (watching, talking) =
            (std::pin::pin!(watching), std::pin::pin!(futures::future::join(feeding, listening)));
        match futures::future::select(watching, talking).await {
            futures::future::Either::Left((end, talking)) => {
                // Do not wait longer if a process that is left behind keeps stderr open.
                drop(tokio::time::timeout(REFUSAL_LINGER, talking).await);
                end
            }
            futures::future::Either::Right((_, watching)) => watching.await,
        }
    };
    let delivered = job.delivered();
    let end = match end {
        Ok(End::Itself(status)) if ended_with_us(status, &mut hurried).await => Ok(End::GivenBack),
        end => end,
    };
    let error = match end {
        Ok(End::Itself(status)) if status.success() => None,
        Ok(End::Itself(status)) => {
            ctx.out.note_aside(format!("job {}: {}", delivered.id(), in_words(status)));
            Some(error_text(&in_words(status), &tail.borrow()))
        }
        Ok(End::LeaseLost) => return tell(ctx, &delivered, Ok(Ended::Lost)),
        Ok(End::GivenBack) => return give_back(ctx, job).await,
        Err(failure) => Some(failure.fault.message),
    };
    // Settling is retried while the lease lasts. A second signal leaves less time for it: at once it
    // would cancel the answer of a job that is done.
    let hurry = async {
        drop(hurried.wait_for(|stage| *stage == Stage::GiveBack).await);
        tokio::time::sleep(SIGNAL_CLEANUP_TIMEOUT).await;
    };
    tokio::select! {
        said = settle(job, error) => tell(ctx, &delivered, said),
        () = hurry => Ended::Unsettled,
    }
}

/// Returns a job to the queue. The worker is about to end, and does not wait for the whole lease.
async fn give_back(ctx: &Ctx, job: JobGuard) -> Ended {
    let delivered = job.delivered();
    let Ok(released) = tokio::time::timeout(RELEASE_TIMEOUT, job.release()).await else {
        ctx.out.note_aside(format!("job {}: its return was not confirmed", delivered.id()));
        return Ended::Unsettled;
    };
    tell(ctx, &delivered, released.map(|()| Ended::GivenBack))
}

/// Acknowledges a job, or reports its failure.
async fn settle(job: JobGuard, error: Option<String>) -> std::result::Result<Ended, QueueError> {
    match error {
        None => job.ack().await.map(|()| Ended::Done),
        Some(text) => {
            let dead = job.nack(None, text).await?;
            Ok(if dead { Ended::Dead } else { Ended::Failed })
        }
    }
}

/// Reports why a job could not be settled.
fn tell(ctx: &Ctx, job: &Delivered, said: std::result::Result<Ended, QueueError>) -> Ended {
    match said {
        Ok(Ended::Lost) | Err(QueueError::Stale { .. }) => {
            ctx.out.note_aside(format!(
                "job {}: the lease was lost, another consumer may have the job",
                job.id()
            ));
            Ended::Lost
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
    vec![
        ("DSYNC_QUEUE", job.queue().to_string()),
        ("DSYNC_JOB_ID", job.id().to_string()),
        ("DSYNC_RECEIPT", job.receipt().to_string()),
        ("DSYNC_TOKEN", job.receipt().token.to_string()),
        ("DSYNC_ATTEMPT", job.attempt().to_string()),
        ("DSYNC_MAX_ATTEMPTS", job.max_attempts().to_string()),
        ("DSYNC_PRIORITY", job.priority().to_string()),
        ("DSYNC_LEASE_MS", human::millis(job.lease()).to_string()),
        ("DSYNC_HEADERS", serde_json::Value::from(headers(job.headers())).to_string()),
    ]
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

/// Waits until the command ends, or stops it.
async fn watch_over(
    args: &Work,
    job: &Delivered,
    child: &mut Child,
    mut stage: watch::Receiver<Stage>,
) -> Result<End> {
    let give_back = stage.wait_for(|stage| *stage == Stage::GiveBack);
    let ended = tokio::select! {
        status = child.wait() => return status.map(End::Itself),
        () = job.lost() => End::LeaseLost,
        _ = give_back => End::GivenBack,
    };
    let grace = match ended {
        End::LeaseLost => args.grace.min(SHORT_GRACE),
        End::GivenBack | End::Itself(_) => args.grace,
    };
    child.signal(Signal::TERM);
    if tokio::time::timeout(grace, child.wait()).await.is_err() {
        child.kill();
        child.wait().await?;
    }
    child.kill_rest();
    Ok(ended)
}

/// Writes the payload to stdin. A command does not have to read it.
async fn feed(mut stdin: ChildStdin, payload: &[u8]) {
    stdin.write_all(payload).await.unwrap_or_default();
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
