//! Applies the decisions of [`Budget`] at the leader of the queues.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dsync_core::Code;
use dsync_core::limits::memory::{LargestUse, MEMORY_IS_FULL};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Budget, Command, Query, QueryResult};
use tokio::time::Instant;

use super::RaftQueues;
use crate::roles::proposer::CLEANUP_INTERVAL;
use crate::roles::queue::BUDGET;

/// How often the leader checks whether history must be trimmed.
const TRIM_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct MemoryState {
    /// Total size of the pushes that are accepted but not yet applied. On slow disks, these alone
    /// could exhaust a memory reserve.
    pending_bytes: AtomicU64,
    trimming: tokio::sync::Mutex<()>,
    /// Set when a push has taken the room of dead letters, until the next round of trimming.
    needs_deletions: AtomicBool,
}

/// A guard that counts a push as pending until the guard is dropped.
pub(super) struct PendingPush<'a> {
    total: &'a AtomicU64,
    bytes: u64,
}

impl Drop for PendingPush<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl RaftQueues {
    fn memory_budget(&self) -> Budget {
        Budget(self.engine().memory().limit)
    }

    /// Checks that there is enough disk space and memory for a push of `size` bytes.
    pub(super) fn admit_push(
        &self,
        queue: &Name,
        size: usize,
        is_follow_up: bool,
    ) -> Result<PendingPush<'_>, CausedFault> {
        self.engine().check_disks()?;
        let total = &self.memory.pending_bytes;
        let bytes = u64::try_from(size).unwrap_or(0);
        let budget = self.memory_budget();
        let pending = total.fetch_add(bytes, Ordering::Relaxed);
        let push = PendingPush { total, bytes };
        let is_admitted = self.engine().peek(|state| {
            let is_admitted = budget.can_accept_push(&state.machine, queue, is_follow_up, pending);
            if is_admitted && budget.needs_deletions(&state.machine, queue, is_follow_up) {
                self.memory.needs_deletions.store(true, Ordering::Relaxed);
            }
            is_admitted
        });
        if is_admitted {
            return Ok(push);
        }
        let cause = self.engine().peek(|it| budget.rate_refusal(&it.machine, queue, is_follow_up));
        Err(match cause {
            Some(LargestUse { what, fix }) => {
                CausedFault::new(Code::LimitReached, format!("{MEMORY_IS_FULL}: {what}"))
                    .hint(format!("{fix}; or give the nodes more memory (MAX_MEMORY_BYTES)"))
            }
            None => self.engine().memory_full_fault(),
        })
    }

    /// Makes a push or a pop wait for trimming if that has fallen behind. Otherwise results and
    /// dropped jobs could arrive faster than they are removed.
    pub(super) async fn trim_if_behind(&self, until: Instant) -> Result<(), CausedFault> {
        let budget = self.memory_budget();
        if budget.is_far_over_limit(self.engine().peek(|state| budget.used(&state.machine))) {
            Box::pin(self.trim(until)).await?;
        }
        Ok(())
    }

    /// Returns a copy of `command` without its error text, if there is no memory to store that
    /// text.
    pub(super) fn without_error_text(
        &self,
        queue: &Name,
        command: &Command,
    ) -> Option<Box<Command>> {
        let budget = self.memory_budget();
        if self.engine().peek(|state| budget.can_store_full_errors(&state.machine, queue)) {
            return None;
        }
        command.with_error_class_only().map(Box::new)
    }

    /// Trims stored job results and errors whenever this node is the leader and memory is low.
    /// Never returns.
    pub(super) async fn run_trim_loop(self) {
        loop {
            tokio::time::sleep(TRIM_INTERVAL).await;
            if self.engine().leader_time().is_some()
                && let Err(fault) = self.trim(Instant::now() + BUDGET).await
            {
                tracing::debug!("cannot trim results and errors: {}", fault.message);
            }
        }
    }

    async fn trim(&self, until: Instant) -> Result<(), CausedFault> {
        let _turn = self.memory.trimming.lock().await;
        let budget = self.memory_budget();
        let needs_deletions = self.memory.needs_deletions.swap(false, Ordering::Relaxed);
        let plan = self.engine().peek(|state| budget.plan(&state.machine, needs_deletions));
        self.service.trim(plan, until).await.map(drop)
    }

    fn is_memory_low(&self) -> bool {
        let budget = self.memory_budget();
        self.engine().peek(|state| budget.needs_sweep(&state.machine))
    }

    /// Sweeps all queues periodically while memory is low. A queue drops the expired ids of
    /// finished jobs only when it executes a command, and refused pushes never reach it.
    pub(super) async fn run_sweep_loop(self) {
        let mut took = Duration::ZERO;
        loop {
            // Back off after slow rounds: a round writes a log entry per queue, and does not help
            // if the memory is used by a backlog.
            tokio::time::sleep(CLEANUP_INTERVAL.max(took * 20).min(Duration::from_secs(120))).await;
            let begun = Instant::now();
            if self.is_memory_low()
                && self.engine().leader_time().is_some()
                && let Err(fault) = self.sweep_all_queues().await
            {
                tracing::debug!(
                    "cannot remove the expired ids of finished jobs: {}",
                    fault.message
                );
            }
            took = begun.elapsed();
        }
    }

    async fn sweep_all_queues(&self) -> Result<(), CausedFault> {
        let mut after = None;
        loop {
            let page = Query::Queues { prefix: String::new(), after, limit: 100 };
            let page = self.engine().peek(|state| state.machine.query(0, &page));
            let QueryResult::Queues { mut items, more } = page else { return Ok(()) };
            for stats in &items {
                self.sweep(&stats.queue).await?;
            }
            after = items.pop().filter(|_| more).map(|stats| stats.queue);
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Makes `queue` drop expired data by sending it no-op commands, as long as memory is low and
    /// each command frees some.
    async fn sweep(&self, queue: &Name) -> Result<(), CausedFault> {
        let used = || self.engine().peek(|state| state.machine.memory());
        let mut before = u64::MAX;
        while self.is_memory_low() && used() < before {
            before = used();
            let nothing = Command::GiveBack { request: rand::random() };
            let until = Instant::now() + BUDGET;
            self.service.execute_command(queue, &nothing, None, Duration::ZERO, until).await?;
        }
        Ok(())
    }
}
