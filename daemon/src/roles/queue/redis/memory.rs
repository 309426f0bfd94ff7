//! Trims stored job results and errors when Redis nears its `maxmemory`, and adds advice to
//! out-of-memory errors.

use std::time::Duration;

use dsync_core::Code;
use dsync_core::limits::memory::{LargestUse, bytes_to_mib};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{BATCH_MAX, Budget, Query, QueryResult, QueueMemory};
use dsync_core::redis::errors::KnownError;
use tokio::time::{Instant, sleep, timeout_at};

use super::{ATTEMPT, PendingCommand, RedisQueues};
use crate::roles::queue::schedules::ScheduleHost as _;
use crate::roles::queue::{BUDGET, explain};
use crate::task::spawn;

/// How often the memory of Redis is compared with its limit.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// If memory is short and a round cannot trim anything, back off for this multiple of the round's
/// duration, up to [`IDLE_MAX`].
const IDLE_FACTOR: u32 = 10;
const IDLE_MAX: Duration = Duration::from_secs(2);

/// The result of the last round of trimming.
#[derive(Debug, Default)]
pub(super) struct LastTrim {
    started_at: Option<Instant>,
    idle_until: Option<Instant>,
    /// Whether Redis had refused a push. Dead letters are deleted only then, so a
    /// periodic round does not show that there is nothing to free.
    was_for_push: bool,
    /// The used and reserved memory of Redis, and its limit.
    memory: Option<(u64, Budget)>,
    queues: Vec<(Name, QueueMemory)>,
}

/// What to do with a push that Redis has refused for lack of memory.
pub(super) struct PushAgain {
    /// The push to send instead, if it may use the reserve for follow-ups.
    pub(super) replacement: Option<PendingCommand>,
    /// The non-retryable error to report if Redis refuses the push again.
    pub(super) refusal: CausedFault,
}

pub(super) fn is_out_of_memory(fault: &CausedFault) -> bool {
    fault.redis().is_some_and(|failure| failure.kind == KnownError::OutOfMemory)
}

impl RedisQueues {
    /// Trims stored job results and errors before Redis is full, because the cache may share the
    /// server. Never returns.
    pub(super) async fn run_trim_loop(self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_short = self
                .redis_memory()
                .is_some_and(|(used, budget)| budget.is_above_trim_threshold(used));
            if is_short && self.members.remote_owner(0).is_none() {
                self.trim_with_backoff(&mut *self.last_trim.lock().await, false).await;
            }
        }
    }

    /// Tries to free memory after Redis refused a push. `sent` is when the push was sent.
    ///
    /// Returns `None` if trimming leaves no time to retry the push before `until`.
    pub(super) async fn free_memory_for_push(
        &self,
        push: &PendingCommand,
        sent: Instant,
        refusal: CausedFault,
        until: Instant,
    ) -> Option<PushAgain> {
        let (this, queue) = (self.clone(), push.queue.clone());
        // A slow round must outlive this request, or each retry by the client would start over.
        let trimming = spawn(async move {
            let mut last = this.last_trim.lock().await;
            // A round that started earlier may have seen much less memory in use.
            if last.started_at < Some(sent) || !last.was_for_push {
                this.trim_with_backoff(&mut last, true).await;
            }
            last.memory.map_or((None, false), |(used, budget)| {
                let largest = budget.redis_refusal(used, &queue, &last.queues);
                (largest, budget.is_beside_only_full_queue(&queue, &last.queues))
            })
        });
        let time_for_retry = ATTEMPT.min(until.saturating_duration_since(Instant::now()) / 2);
        let (largest, may_use_reserve) =
            timeout_at(until - time_for_retry, trimming).await.ok()?.ok()?;
        let refusal = CausedFault { code: Code::LimitReached, retryable: false, ..refusal };
        let refusal = self.explain_refusal_below_maxmemory(refusal);
        let refusal = match largest {
            Some(LargestUse { what, fix }) => {
                refusal.detail(what).hint(format!("{fix}; or raise maxmemory"))
            }
            None => refusal,
        };
        let replacement = may_use_reserve.then(|| {
            let mut push = push.clone();
            push.command.mark_push_from_running_job();
            push
        });
        Some(PushAgain { replacement, refusal })
    }

    /// Rewords the refusal of a push if Redis itself still accepts writes.
    fn explain_refusal_below_maxmemory(&self, refusal: CausedFault) -> CausedFault {
        // Close to the limit, the last measurement may just be outdated.
        let memory = self.redis_memory().filter(|(used, budget)| *used < budget.0 / 10 * 9);
        let (Some((used, Budget(limit))), Some(redis)) = (memory, refusal.redis()) else {
            return refusal;
        };
        let message = format!(
            "Redis at {} is out of memory (maxmemory) for new jobs: it uses {} of {} MiB, and \
             waiting jobs have reserved the rest",
            redis.server,
            bytes_to_mib(used),
            bytes_to_mib(limit)
        );
        CausedFault { message, ..refusal }
    }

    /// Ends the backoff of trimming, because a queue's new settings may let it delete dead letters.
    pub(super) fn resume_trimming(&self) {
        let this = self.clone();
        // A slow round may hold the lock.
        spawn(async move { this.last_trim.lock().await.idle_until = None });
    }

    /// Returns a copy of `pending` without its error text, if there is no memory to store that
    /// text.
    pub(super) fn without_error_text(&self, pending: &PendingCommand) -> Option<PendingCommand> {
        self.redis_memory()
            .filter(|(used, budget)| !budget.can_store_full_errors_in_redis(*used))?;
        let command = pending.command.with_error_class_only()?;
        Some(PendingCommand { command, queue: pending.queue.clone(), ..*pending })
    }

    fn redis_memory(&self) -> Option<(u64, Budget)> {
        self.link.server()?.memory.map(|(used, limit)| (used, Budget(limit)))
    }

    async fn trim_with_backoff(&self, last: &mut LastTrim, is_for_push: bool) {
        let begun = Instant::now();
        let is_idle = last.idle_until > Some(begun) && (last.was_for_push || !is_for_push);
        if is_idle {
            return;
        }
        let has_room = self.trim(last, is_for_push, begun + BUDGET).await.inspect_err(|fault| {
            tracing::debug!("cannot trim results and errors: {}", fault.message);
        });
        (last.started_at, last.idle_until, last.was_for_push) = (Some(begun), None, is_for_push);
        // A failed round has not shown that there is nothing to trim.
        if matches!(has_room, Ok(false)) {
            last.idle_until = Some(Instant::now() + IDLE_MAX.min(begun.elapsed() * IDLE_FACTOR));
        }
    }

    /// Runs one round of trimming. Returns whether it trimmed anything or found that Redis has
    /// enough free memory.
    async fn trim(
        &self,
        last: &mut LastTrim,
        is_for_push: bool,
        until: Instant,
    ) -> Result<bool, CausedFault> {
        let queues = self.memory_by_queue(until).await?;
        self.link.check_now().await;
        let Some((used, budget)) = self.redis_memory() else { return Ok(false) };
        let used = used + queues.iter().map(|(_, it)| it.reserved_bytes).sum::<u64>();
        (last.memory, last.queues) = (Some((used, budget)), queues);
        let plan = if is_for_push {
            budget.plan_for_refused_push(used, &last.queues)
        } else {
            budget.plan_trim(used, &last.queues)
        };
        // Another round may just have made room. Backing off then would refuse the next pushes.
        let has_room = is_for_push && used < budget.0 - budget.0 / 32;
        Ok(!budget.is_above_trim_threshold(used)
            || self.service.trim(plan, until).await? > 0
            || has_room)
    }

    async fn memory_by_queue(
        &self,
        until: Instant,
    ) -> Result<Vec<(Name, QueueMemory)>, CausedFault> {
        let names: Vec<Name> =
            explain::list_queues(self, until).await?.into_iter().map(|it| it.queue).collect();
        let mut all = Vec::new();
        for page in names.chunks(BATCH_MAX) {
            if let QueryResult::Memory(found) =
                self.query(&Query::Memory(page.to_vec()), until).await?
            {
                all.extend(page.iter().cloned().zip(found));
            }
        }
        Ok(all)
    }
}
