//! Trims stored job results and errors when Redis nears its `maxmemory`, and adds advice to
//! out-of-memory errors.

use std::time::Duration;

use dsync_core::Code;
use dsync_core::error::CausedFault;
use dsync_core::format::Rule;
use dsync_core::memory::LargestUse;
use dsync_core::name::Name;
use dsync_core::queue::{
    BATCH_MAX, Budget, Query, QueryResult, QueueMemory, find_largest_memory_use,
};
use dsync_core::redis::errors::KnownError;
use tokio::time::{Instant, sleep, timeout_at};

use super::RedisQueues;
use crate::roles::queue::schedules::ScheduleHost as _;
use crate::roles::queue::{BUDGET, explain};

/// How often the memory of Redis is compared with its limit.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a refused push waits for trimming.
const TRIM_WAIT: Duration = Duration::from_secs(2);
/// After a round that trimmed nothing, back off for this multiple of the round's duration, up to
/// [`TRIM_WAIT`].
const IDLE_FACTOR: u32 = 10;

/// The result of the last round of trimming.
#[derive(Debug, Default)]
pub(super) struct LastTrim {
    freed_at: Option<Instant>,
    idle_until: Option<Instant>,
    /// What uses the most memory in the queues, or `None` if their jobs use only a small part of
    /// Redis's memory.
    largest: Option<LargestUse>,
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
            let is_short = self.redis_memory().is_some_and(|(used, budget)| budget.is_short(used));
            if is_short && self.members.owner_elsewhere(0).is_none() {
                self.trim_with_backoff(&mut *self.last_trim.lock().await).await;
            }
        }
    }

    /// Tries to free memory after Redis refused a push. `sent` is when the push was sent.
    ///
    /// # Errors
    /// Returns a non-retryable error if no memory was freed since `sent`, or if the push was
    /// already retried.
    pub(super) async fn free_memory_for_push(
        &self,
        sent: Instant,
        refusal: CausedFault,
        is_retry: bool,
    ) -> Result<(), CausedFault> {
        let trimmed = timeout_at(Instant::now() + TRIM_WAIT, async {
            let mut last = self.last_trim.lock().await;
            if last.freed_at < Some(sent) && !is_retry {
                self.trim_with_backoff(&mut last).await;
            }
            (last.freed_at >= Some(sent) && !is_retry, last.largest.clone())
        });
        let refusal = CausedFault { code: Code::LimitReached, retryable: false, ..refusal };
        match trimmed.await.unwrap_or_default() {
            (true, _) => Ok(()),
            (false, Some(LargestUse { what, fix })) => {
                Err(refusal.detail(what).hint(format!("{fix}; or raise maxmemory")))
            }
            (false, None) => Err(refusal),
        }
    }

    fn redis_memory(&self) -> Option<(u64, Budget)> {
        self.link.server()?.memory.map(|(used, limit)| (used, Budget(limit)))
    }

    async fn trim_with_backoff(&self, last: &mut LastTrim) {
        let begun = Instant::now();
        if last.idle_until > Some(begun) || !self.format().has(Rule::TrimHistory) {
            return;
        }
        if let Err(fault) = self.trim(last, begun + BUDGET).await {
            tracing::debug!("cannot trim results and errors: {}", fault.message);
        }
        if last.freed_at < Some(begun) {
            last.idle_until = Some(Instant::now() + TRIM_WAIT.min(begun.elapsed() * IDLE_FACTOR));
        }
    }

    async fn trim(&self, last: &mut LastTrim, until: Instant) -> Result<(), CausedFault> {
        let queues = self.memory_by_queue(until).await?;
        self.link.check_now().await;
        let Some((used, budget)) = self.redis_memory() else { return Ok(()) };
        let work: u64 = queues.iter().map(|(_, memory)| memory.bytes.work()).sum();
        let footprints = queues.iter().map(|(name, memory)| (name, &memory.bytes));
        last.largest = find_largest_memory_use(footprints, true).filter(|_| work > used / 8);
        let plan = budget.plan_trim(used, &queues);
        if !plan.is_empty() {
            self.service.trim(plan, until).await?;
            last.freed_at = Some(Instant::now());
        }
        Ok(())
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
