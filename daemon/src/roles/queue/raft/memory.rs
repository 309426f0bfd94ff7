//! What the leader of the queues does while their memory is full.

use std::time::Duration;

use dsync::api::{Durability, QueueReply};
use dsync_core::error::Fault;
use dsync_core::name::Name;
use dsync_core::queue::{Command, Outcome, Popped, Query, QueryResult};
use tokio::time::Instant;

use super::RaftQueues;
use crate::roles::proposer::TIDY_EVERY;
use crate::roles::queue::BUDGET;

/// Interval of the deliveries that go on while the others are stopped.
const DELIVERY_EVERY: Duration = Duration::from_secs(1);

impl RaftQueues {
    /// Whether results and errors have filled the memory, so that more of them would kill the nodes.
    pub(super) fn stops_deliveries(&self) -> bool {
        let added = || self.engine().peek(|state| state.machine.memory_of_deliveries());
        self.engine().memory().stops_deliveries(added)
    }

    /// The pop for one job, if it is the turn of one. Errors leave only with their jobs: so a worker that works
    /// again must get some.
    pub(super) fn single_delivery(&self, queue: &Name, pop: &Command) -> Option<Command> {
        let (usage, last) = (self.engine().memory(), *self.delivered_at.lock());
        let is_early = last.is_some_and(|at| at.elapsed() < DELIVERY_EVERY);
        if is_early || !usage.survives(0) {
            return None;
        }
        // A consumer of an empty queue must not use up the turn.
        if self.engine().peek(|state| state.machine.ready(queue)) == 0 {
            return None;
        }
        *self.delivered_at.lock() = Some(Instant::now());
        let mut pop = pop.clone();
        if let Command::Pop { max, .. } = &mut pop {
            *max = (*max).min(1);
        }
        Some(pop)
    }

    /// A queue forgets its finished jobs only with its next commands, and pushes that are refused are none.
    pub(super) async fn tidy(self) {
        let mut took = Duration::ZERO;
        loop {
            // A round has an entry for each queue, and is in vain while a backlog fills the memory.
            tokio::time::sleep(TIDY_EVERY.max(took * 20).min(Duration::from_secs(120))).await;
            let begun = Instant::now();
            if self.engine().memory().is_full()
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
        while self.engine().memory().is_full() && used() < before {
            before = used();
            let (nothing, until) =
                (Command::GiveBack { request: rand::random() }, Instant::now() + BUDGET);
            self.service.execute_command(queue, (&nothing, None), Duration::ZERO, until).await?;
        }
        Ok(())
    }
}

/// The answer to a pop while deliveries are stopped: that of a paused queue, which all consumers outlast.
pub(super) async fn paused(wait: Duration, until: Instant) -> QueueReply {
    let left = until.saturating_duration_since(Instant::now());
    tokio::time::sleep(wait.min(left / 2).min(DELIVERY_EVERY)).await;
    let why = "the memory of the nodes is full of results and errors: see docs/operate/sizing.md, \"Memory\"";
    let popped = Popped { paused: Some(why.to_owned()), ..Popped::default() };
    QueueReply::Outcome { outcome: Outcome::Popped(popped), durability: Durability::Quorum }
}
