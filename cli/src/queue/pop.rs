//! `dsctl queue pop`.

use std::time::Duration;

use dsync::api::{ACK_WAIT, POP_WAIT_MAX_MS};
use dsync_core::queue::{Command, Outcome, POP_MEMORY_MS, Popped, Receipt};
use dsync_core::unknown_outcome::UnknownOutcome;
use dsync_core::{Code, Effect};
use tokio::time::Instant;

use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{human, progress};

use super::args::Pop;
use super::{Ctx, How, change, change_how, refused, view};

/// Pause after an answer that arrived before the requested wait was over, for example from a paused
/// queue.
const PAUSE: Duration = Duration::from_millis(250);

/// Maximum wait of one request.
const LONGEST: Duration = Duration::from_millis(POP_WAIT_MAX_MS);

/// Pops jobs and prints them. Exit code 66 if there is none.
pub(super) async fn run(args: Pop, ctx: &Ctx) -> Result<Exit> {
    ctx.extend(args.wait);
    let bar = progress::spinner(&ctx.out, format!("waiting for a job of {}", args.queue));
    let popped = wait(&args, ctx).await;
    bar.finish_and_clear();
    let popped = popped?;
    if popped.jobs.is_empty() {
        return Err(empty(&args, &popped));
    }
    if let Err(mut failure) = ctx.out.deliver(&view::popped(&args.queue, &popped.jobs)) {
        let receipts: Vec<_> = popped.jobs.into_iter().map(|job| job.receipt).collect();
        if !args.ack && give_back(&args, ctx, receipts).await {
            failure.fault.message.push_str("; the jobs were returned to the queue");
        }
        return Err(failure.on_stderr());
    }
    Ok(Exit::Done)
}

/// Waits with several requests. They have one id, for an empty answer is not kept.
async fn wait(args: &Pop, ctx: &Ctx) -> Result<Popped> {
    let start = Instant::now();
    let until = start + args.wait;
    let certain = || UnknownOutcome::new(Duration::from_millis(POP_MEMORY_MS));
    let (mut doubt, mut heard) = (certain(), None);
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let slice = left.min(if args.ack { ACK_WAIT } else { LONGEST });
        let begun = Instant::now();
        let popped = match pop(args, ctx, slice).await {
            Ok(popped) => popped,
            Err(failure) => {
                doubt.add(begun - start, &failure.fault);
                // A node that is briefly unreachable does not end the wait; the same request is
                // repeated, if it is still known when its timeout ends.
                let is_known = doubt.may_repeat(start.elapsed() + PAUSE + ctx.settings.timeout);
                if !is_known || !goes_on(args, ctx, &failure, heard) || left.is_zero() {
                    return Err(Failure { fault: doubt.worst(failure.fault), ..failure });
                }
                ctx.out.detail(&format!("still waiting: {}", failure.fault.message));
                tokio::time::sleep(PAUSE.min(left)).await;
                continue;
            }
        };
        (doubt, heard) = (certain(), Some(Instant::now()));
        let left = until.saturating_duration_since(Instant::now());
        if !popped.jobs.is_empty() || left.is_zero() {
            return Ok(popped);
        }
        if begun.elapsed() < slice / 2 {
            tokio::time::sleep(PAUSE.min(left)).await;
        }
    }
}

/// Whether to continue waiting after a failure: a node answered not long ago, and repeating the
/// request has no second effect.
fn goes_on(args: &Pop, ctx: &Ctx, failure: &Failure, heard: Option<Instant>) -> bool {
    let twice = args.ack && failure.fault.effect == Effect::Unknown;
    let lately = heard.is_some_and(|at: Instant| at.elapsed() < ctx.settings.timeout + LONGEST);
    failure.fault.retryable && lately && !twice
}

/// One request.
async fn pop(args: &Pop, ctx: &Ctx, slice: Duration) -> Result<Popped> {
    let id = ctx.request_id;
    let command = Command::Pop {
        request: id,
        max: args.max,
        lease_ms: human::millis(args.lease),
        ack: args.ack,
        consumer: ctx.settings.owner(None)?,
    };
    let how = How { id, wait: slice, durability: None };
    let done = change_how(ctx, &args.queue, command, how).await?;
    match done.outcome {
        Outcome::Popped(popped) => Ok(popped),
        other => Err(refused(&other, &done.served_by).of_request(id)),
    }
}

/// Returns jobs to the queue whose receipts were not printed.
async fn give_back(args: &Pop, ctx: &Ctx, receipts: Vec<Receipt>) -> bool {
    ctx.renew_time();
    change(ctx, &args.queue, Command::Release { receipts }).await.is_ok()
}

fn empty(args: &Pop, popped: &Popped) -> Failure {
    let queue = &args.queue;
    if let Some(reason) = &popped.paused {
        let why = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        return Failure::new(Code::NotFound, format!("{queue} is paused{why}"))
            .named("paused")
            .hint("`dsctl queue resume QUEUE` resumes it");
    }
    let when = match popped.next_ms {
        Some(ms) => format!("; the next one may be available in {}", human::ms(ms)),
        None => String::new(),
    };
    let failure = Failure::new(Code::NotFound, format!("{queue} has no available job{when}"));
    let failure = failure.named("empty");
    if args.wait.is_zero() { failure.hint("wait for one with --wait 30s") } else { failure }
}
