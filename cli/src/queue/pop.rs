//! `dsctl queue pop`, which splits a long wait into several long polls.

use std::time::Duration;

use clap::Args;
use dsync::api::{ACK_WAIT, POP_WAIT_MAX_MS};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::unknown_outcome::UnknownOutcome;
use dsync_core::queue::{Command, POP_MEMORY_MS, QueueDetails, Receipt, Stats};
use dsync_core::{Code, Effect};
use dsync_ops::queue::service::{execute, fetch_details, find};
use dsync_ops::queue::{self, QueueJobList, effective_rate_limit};
use dsync_ops::{Answer as _, Operation as _};
use tokio::time::Instant;

use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{human, progress};

use crate::ctx::Ctx;
use crate::verbs::Execute;

/// Pause after an answer that arrived before the requested wait was over, for example from a paused
/// queue.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Maximum wait of one request.
const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(POP_WAIT_MAX_MS);

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Pop {
    #[command(flatten)]
    verb: queue::Pop,
}

impl Execute for Pop {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(self.verb, ctx).await
    }
}

/// Pops jobs and prints them. Exit code 66 if there is none.
async fn run(args: queue::Pop, ctx: &Ctx) -> Result<Exit> {
    ctx.extend_deadline(args.wait);
    let bar = progress::spinner(&ctx.out, format!("waiting for a job of {}", args.queue));
    let popped = poll_for_jobs(&args, ctx).await;
    bar.finish_and_clear();
    let popped = popped?;
    if popped.receipts.is_empty() {
        return Err(no_job_error(&args, &popped, fetch_blocking_limit(&args, ctx).await));
    }
    if let Err(mut failure) = ctx.out.show_or_fail(&popped.view()) {
        if !args.ack && release_jobs(&args, ctx, popped.receipts).await {
            failure.fault.message.push_str("; the jobs were returned to the queue");
        }
        return Err(failure.on_stderr());
    }
    Ok(Exit::Done)
}

/// Polls until a job arrives or the wait is over. All polls can share one request id, because nodes
/// do not remember an empty reply.
async fn poll_for_jobs(args: &queue::Pop, ctx: &Ctx) -> Result<QueueJobList> {
    let start = Instant::now();
    let until = start + args.wait;
    let certain = || UnknownOutcome::new(Duration::from_millis(POP_MEMORY_MS));
    let mut doubt = certain();
    let mut heard = None;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let slice = left.min(if args.ack { ACK_WAIT } else { LONG_POLL_TIMEOUT });
        let begun = Instant::now();
        let popped = match (queue::Pop { wait: slice, ..args.clone() })
            .run(ctx)
            .await
            .map_err(Failure::from)
        {
            Ok(popped) => popped,
            Err(failure) => {
                doubt.record_failed_attempt(begun - start, &failure.fault.clone().into());
                // A briefly unreachable node does not end the wait. Retry the same request, as long
                // as the nodes will still remember its id when the retry times out.
                let is_known =
                    doubt.may_repeat(start.elapsed() + RETRY_DELAY + ctx.settings.timeout);
                if !is_known || !should_keep_waiting(args, ctx, &failure, heard) || left.is_zero() {
                    let (fault, cause) = doubt
                        .most_informative_error(CausedFault::join(failure.fault, failure.cause))
                        .split();
                    return Err(Failure { fault, cause, ..failure });
                }
                ctx.out.print_verbose(&format!("still waiting: {}", failure.fault.message));
                tokio::time::sleep(RETRY_DELAY.min(left)).await;
                continue;
            }
        };
        (doubt, heard) = (certain(), Some(Instant::now()));
        let left = until.saturating_duration_since(Instant::now());
        if !popped.receipts.is_empty() || left.is_zero() {
            return Ok(popped);
        }
        if begun.elapsed() < slice / 2 {
            tokio::time::sleep(RETRY_DELAY.min(left)).await;
        }
    }
}

/// Returns whether to keep waiting after a failure, which requires that a node has answered
/// recently and that a retry cannot take effect twice.
fn should_keep_waiting(
    args: &queue::Pop,
    ctx: &Ctx,
    failure: &Failure,
    heard: Option<Instant>,
) -> bool {
    let twice = args.ack && failure.fault.effect == Effect::Unknown;
    let lately =
        heard.is_some_and(|at: Instant| at.elapsed() < ctx.settings.timeout + LONG_POLL_TIMEOUT);
    failure.fault.retryable && lately && !twice
}

/// Releases jobs whose receipts could not be printed. Returns whether that succeeded.
async fn release_jobs(args: &queue::Pop, ctx: &Ctx, receipts: Vec<Receipt>) -> bool {
    ctx.renew_time();
    execute(ctx, &args.queue, Command::Release { receipts }).await.is_ok()
}

/// Looks up the queue, and describes the limit that is holding back its jobs, if any.
async fn fetch_blocking_limit(args: &queue::Pop, ctx: &Ctx) -> Option<String> {
    let stats = find(ctx, &args.queue).await.ok()??.found;
    if stats.ready == 0 && stats.delayed == 0 {
        return None;
    }
    describe_blocking_limit(
        &stats,
        &fetch_details(ctx, &args.queue).await.ok().flatten().unwrap_or_default(),
    )
}

/// Describes the limit that explains why a pop returned no job, if any.
fn describe_blocking_limit(stats: &Stats, details: &QueueDetails) -> Option<String> {
    let limits = &stats.limits;
    let settings = details.settings.unwrap_or_default();
    let most = u64::from(limits.max_in_flight);
    let rate = effective_rate_limit(limits, &settings);
    if stats.ready > 0 && most > 0 && stats.leased >= most {
        Some(format!("its limit of jobs in flight, {most} ({} ready)", stats.ready))
    } else if stats.ready > 0 && rate.0.is_some() {
        Some(format!("its rate of {rate} ({} ready)", stats.ready))
    } else {
        let most = settings.max_per_group;
        let waiting = details.waiting_for_group;
        (waiting > 0).then(|| format!("its limit of jobs per group, {most} ({waiting} waiting)"))
    }
}

fn no_job_error(args: &queue::Pop, popped: &QueueJobList, limit: Option<String>) -> Failure {
    let queue = &args.queue;
    if let Some(reason) = &popped.paused {
        let why = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        return Failure::new(Code::NotFound, format!("{queue} is paused{why}"))
            .with_error_name("paused")
            .hint("`dsctl queue show QUEUE` shows why the queue is paused and how to resume it");
    }
    let when = match popped.next_ms {
        Some(0) => "; the queue is still scanning its backlog".to_owned(),
        Some(ms) => format!("; the next one may be available in {}", human::ms(ms)),
        None => String::new(),
    };
    let what =
        limit.map_or_else(|| "no available job".to_owned(), |limit| format!("reached {limit}"));
    let failure = Failure::new(Code::NotFound, format!("{queue} has {what}{when}"));
    let failure = failure.with_error_name("empty");
    if args.wait.is_zero() { failure.hint("wait for a job with --wait 30s") } else { failure }
}
