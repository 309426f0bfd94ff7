//! Applies the decisions of [`Budget`] at the leader of the queues.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::{Durability, QueueReply};
use dsync_core::error::Fault;
use dsync_core::name::Name;
use dsync_core::queue::{Budget, Command, Outcome, Popped, Query, QueryResult};
use tokio::time::Instant;

use super::RaftQueues;
use crate::roles::proposer::TIDY_EVERY;
use crate::roles::queue::BUDGET;

/// How often the leader checks whether history must be trimmed.
const TRIM_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait of a pop that is held back.
const HELD_BACK_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct MemoryState {
    /// The size of the pushes that are accepted and not yet applied. On slow disks, they could fill a reserve.
    pending_bytes: AtomicU64,
    trimming: tokio::sync::Mutex<()>,
}

/// Counts a push as pending until it is dropped.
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
    fn budget(&self) -> Budget {
        Budget(self.engine().memory().limit)
    }

    /// Checks that the disks and the memory can take a push of this size.
    pub(super) fn admit_push(
        &self,
        queue: &Name,
        size: usize,
        is_follow_up: bool,
    ) -> Result<PendingPush<'_>, Fault> {
        self.engine().check_disks()?;
        let (total, bytes) = (&self.memory.pending_bytes, u64::try_from(size).unwrap_or(0));
        let (budget, pending) = (self.budget(), total.fetch_add(bytes, Ordering::Relaxed));
        let push = PendingPush { total, bytes };
        let is_admitted =
            self.engine().peek(|state| budget.admits(&state.machine, queue, is_follow_up, pending));
        if is_admitted { Ok(push) } else { Err(self.engine().out_of_memory()) }
    }

    /// Whether a pop may proceed. If results arrive faster than they are trimmed, this waits for the trimming.
    pub(super) async fn admit_pop(&self, queue: &Name, until: Instant) -> Result<bool, Fault> {
        if !self.budget().is_overrun(self.engine().peek(|state| state.machine.memory())) {
            return Ok(true);
        }
        Box::pin(self.trim(until)).await?;
        Ok(!self.holds_back(queue))
    }

    /// Returns a smaller pop if this one would take jobs that are held back.
    pub(super) fn limit_pop(&self, queue: &Name, command: &Command) -> Option<Box<Command>> {
        let Command::Pop { max: wanted, .. } = command else { return None };
        let budget = self.budget();
        let limit = self.engine().peek(|state| budget.pop_limit(&state.machine, queue))?;
        let mut smaller = command.clone();
        if let Command::Pop { max, .. } = &mut smaller {
            *max = limit.max(1).min(*wanted);
        }
        Some(Box::new(smaller))
    }

    pub(super) fn holds_back(&self, queue: &Name) -> bool {
        let budget = self.budget();
        self.engine().peek(|state| budget.holds_back(&state.machine, queue))
    }

    /// Trims history whenever this node leads and memory is short. It never returns.
    pub(super) async fn keep_trimming(self) {
        loop {
            tokio::time::sleep(TRIM_INTERVAL).await;
            if self.engine().leader_time().is_some()
                && let Err(fault) = self.trim(Instant::now() + BUDGET).await
            {
                tracing::debug!("cannot trim results and errors: {}", fault.message);
            }
        }
    }

    async fn trim(&self, until: Instant) -> Result<(), Fault> {
        let (_turn, budget) = (self.memory.trimming.lock().await, self.budget());
        let plan = self.engine().peek(|state| {
            let (machine, used) = (&state.machine, state.machine.memory());
            budget
                .needs_trim(used, machine.trimmable_memory())
                .then(|| budget.plan_trim(used, &machine.memory_by_queue()))
        });
        self.service.trim(plan.unwrap_or_default(), until).await
    }

    fn is_short(&self) -> bool {
        self.budget().is_short(self.engine().memory().used)
    }

    /// A queue forgets its finished jobs only with its next commands, and pushes that are refused are none.
    pub(super) async fn tidy(self) {
        let mut took = Duration::ZERO;
        loop {
            // A round has an entry for each queue, and is in vain while a backlog fills the memory.
            tokio::time::sleep(TIDY_EVERY.max(took * 20).min(Duration::from_secs(120))).await;
            let begun = Instant::now();
            if self.is_short()
                && self.engine().leader_time().is_some()
                && let Err(fault) = self.sweep_all().await
            {
                tracing::debug!("cannot forget finished jobs: {}", fault.message);
            }
            took = begun.elapsed();
        }
    }

    async fn sweep_all(&self) -> Result<(), Fault> {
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

    /// Sends a command that does nothing, for as long as that frees memory which is needed.
    async fn sweep(&self, queue: &Name) -> Result<(), Fault> {
        let used = || self.engine().peek(|state| state.machine.memory());
        let mut before = u64::MAX;
        while self.is_short() && used() < before {
            before = used();
            let (nothing, until) =
                (Command::GiveBack { request: rand::random() }, Instant::now() + BUDGET);
            self.service.execute_command(queue, (&nothing, None), Duration::ZERO, until).await?;
        }
        Ok(())
    }
}

/// The answer to a pop that is held back: that of a paused queue, which all consumers outlast.
pub(super) async fn paused(wait: Duration, until: Instant) -> QueueReply {
    let left = until.saturating_duration_since(Instant::now());
    tokio::time::sleep(wait.min(left / 2).min(HELD_BACK_WAIT)).await;
    let why = "the memory of the nodes is full of failed and finished jobs: see docs/operate/sizing.md, \"Memory\"";
    let popped = Popped { paused: Some(why.to_owned()), ..Popped::default() };
    QueueReply::Outcome { outcome: Outcome::Popped(popped), durability: Durability::Quorum }
}
