//! Makes the script calls that execute one batch of commands.

use dsync::api::{Durability, Expiry};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::expiry::LIFETIME;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{Call, Calls, Reply, ScriptResult, is_long};
use dsync_core::queue::{Command, Outcome};
use dsync_core::{Code, Effect};
use tokio::time::Instant;

use super::backlog::Timing;
use super::dispatch::Inner;
use crate::store::redis::Written;

/// The first and last script calls of a batch that requires durability. Both must be confirmed,
/// because the connection may have been replaced in between.
#[derive(Debug, Default)]
pub(super) struct Confirmation {
    first: Option<Written>,
    last: Option<Written>,
}

impl Confirmation {
    /// Waits for the durability that the calls have reached. Returns `None` if none was requested,
    /// or if the first and last calls differ.
    pub(super) async fn wait_for_durability(self) -> Option<Durability> {
        let first = self.first?.wait_for_durability();
        let Some(last) = self.last else { return Some(first.await) };
        let (first, last) = tokio::join!(first, last.wait_for_durability());
        (last == first).then_some(first)
    }
}

/// Executes `commands`, calling the script repeatedly until it has finished all of them.
///
/// The first estimate of Redis's clock, and one after a long silence, may be so early that Redis
/// refuses a call that has not expired. That refusal carries the time, so the call is repeated.
pub(super) async fn execute_command(
    inner: &Inner,
    queue: &Name,
    commands: &[Command],
    Timing { deadline, mut expires }: Timing,
    wanted: Option<Durability>,
) -> Result<(ScriptResult, Confirmation), CausedFault> {
    let in_redis_time = |at: Option<Instant>| at.map(|at| inner.clocks.redis_time_at(queue, at));
    let mut calls = Calls::new(queue, commands).with_deadline(in_redis_time(deadline));
    let mut was_refused = false;
    let mut confirmation = Confirmation::default();
    loop {
        calls.set_expiry(in_redis_time(expires));
        let sent_at = Instant::now();
        let mut sent = send(inner, &calls.call(None), wanted).await;
        if let Some(now_ms) = sent.as_ref().ok().and_then(|(reply, _)| Calls::expired_at(reply)) {
            inner.clocks.record_time(queue, now_ms);
            if !was_refused && expires.is_some_and(|expires| Instant::now() < expires) {
                was_refused = true;
                calls = calls.with_deadline(in_redis_time(deadline));
                continue;
            }
            sent = Err(Expiry::fault());
        }
        let (reply, written) = match sent {
            Ok(sent) => sent,
            Err(fault) if calls.has_begun() => {
                return Err(CausedFault { effect: Effect::Unknown, ..fault });
            }
            Err(fault) => return Err(fault),
        };
        if confirmation.first.is_none() {
            confirmation.first = written;
        } else {
            confirmation.last = written;
        }
        let done = calls.read(reply).map_err(|why| unexpected_reply_fault(&why))?;
        inner.clocks.record_time(queue, done.now_ms);
        if !done.again {
            return Ok((done, confirmation));
        }
        inner.metrics.record_store_job_events(&done.happened);
        // Moving many dead letters may take minutes. Clients do not retry it, and the script
        // remembers each step, so a step only has to follow the previous one in time.
        if commands.iter().all(is_long) {
            expires = expires.map(|expires| expires.max(sent_at + LIFETIME));
        }
    }
}

async fn send(
    inner: &Inner,
    call: &Call,
    wanted: Option<Durability>,
) -> Result<(Reply, Option<Written>), CausedFault> {
    if let Some(wanted) = wanted
        && inner.link.check_durability(wanted)?
    {
        let (reply, written) = inner.link.run_durably(&inner.script, call, wanted).await?;
        return Ok((reply, Some(written)));
    }
    Ok((inner.link.run(&inner.script, call).await?, None))
}

/// Returns whether the answers that a call has stored may use much memory, because they contain
/// jobs or the queue is busy. Smaller answers are not worth an extra call to free them.
pub(super) fn stores_large_replies(commands: &[Command], gave_jobs: bool) -> bool {
    let once = |command: &Command| matches!(command, Command::Once { .. });
    (gave_jobs || commands.len() > 1) && commands.iter().any(once)
}

/// Returns the average payload size of the popped jobs, if there are any.
pub(super) fn average_job_size(outcomes: &[Outcome]) -> Option<usize> {
    let popped = outcomes.iter().filter_map(|outcome| {
        if let Outcome::Popped(popped) = outcome { Some(&popped.jobs) } else { None }
    });
    let sizes = popped.flatten().map(|job| job.payload.len());
    let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
    bytes.checked_div(count)
}

fn unexpected_reply_fault(why: &str) -> CausedFault {
    tracing::error!("{why}");
    let text = format!("Redis sent an unexpected reply: {why}");
    CausedFault { effect: Effect::Unknown, ..CausedFault::new(Code::Internal, text) }
}
