//! Adapts the cache to the proposer: runs each batch of tasks through the
//! [executor](dsync_core::cache::executor), and proposes the effects as log entries.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use dsync_core::cache::command::{CommandResult, Task};
use dsync_core::cache::executor::{Input, Pace, Proposal, Source, TooSlow, execute_with_scripts};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::collections::priority_queue::{OrderKey, Priority};
use dsync_core::limits::memory::CacheLimits;
use tokio::sync::watch;
use tokio::time::Instant;

use super::state::{BackingState, noop};
use crate::lua::Pool;
use crate::raft::{Engine, ProposeError};
use crate::roles::leader::LeaderClient;
use crate::roles::proposer::Batched;
use crate::telemetry::Metrics;

/// What the executor needs from the node while it is the leader.
#[derive(Debug)]
pub struct Leader {
    client: LeaderClient<BackingState>,
    pub(super) limits: CacheLimits,
    /// The last term whose first entry this node has applied.
    opened_term: AtomicU64,
    pub(super) interpreters: Arc<Pool>,
}

impl Leader {
    pub(super) fn new(client: LeaderClient<BackingState>, limits: CacheLimits) -> Self {
        Self { client, limits, opened_term: AtomicU64::new(0), interpreters: Arc::default() }
    }

    /// Returns the configured limit on the size of all keys, capped by the memory that a majority
    /// of the nodes has. The cap is therefore the same whichever node is the leader.
    pub(super) fn key_limit(&self) -> u64 {
        self.client.engine().memory().cache_key_limit(self.limits.all)
    }

    async fn execute(&self, term: u64, tasks: Vec<Task>) -> Result<Proposal, ProposeError> {
        let engine = self.client.engine();
        // Wait until the log has the length of any outage, so that no command sees a key that
        // expired during it.
        engine.wait_for_downtime_correction().await?;
        let (_, now_ms) = engine.leader_time().ok_or(ProposeError::NotAppended)?;
        let input = Input {
            term,
            now_ms,
            wall_ms: self.client.forwarder().wall_ms(),
            limit: self.key_limit(),
            cached_limit: self.limits.cached,
            is_full: engine.check_room().is_err(),
            seed: rand::random(),
        };
        let quick = engine.read_state_unless_loading(|state| {
            let source = Source::Held(&state.machine);
            execute_with_scripts(source, input, &tasks, Pace::Quick, Some(&*self.interpreters))
        });
        if let Ok(proposal) = quick.map_err(|_| ProposeError::NotAppended)? {
            return Ok(proposal);
        }
        let (shared, pool) = (engine.clone(), Arc::clone(&self.interpreters));
        let slow = engine.run_blocking(move || {
            let lock = |look: &mut dyn FnMut(&BackingMachine)| shared.peek(|it| look(&it.machine));
            execute_with_scripts(Source::Locked(&lock), input, &tasks, Pace::Slow, Some(&*pool))
        });
        slow.await?.map_err(|TooSlow| ProposeError::NotAppended)
    }
}

impl Batched for BackingState {
    const OPENS_TERMS: bool = true;
    const IS_SERIAL: bool = true;
    const ENTRY_BYTES: usize = 768 * 1024;

    /// `None` asks for an entry that only advances the time.
    type Item = Option<Task>;
    /// `None` if the state has changed since the task was executed, so that it had no effect.
    type Outcome = Option<CommandResult>;
    type Settings = Arc<Leader>;

    fn size(task: &Option<Task>) -> usize {
        task.as_ref().map_or(0, Task::size)
    }

    fn queue_position(task: &Option<Task>) -> (Priority, OrderKey) {
        task.as_ref().map_or((Priority::Work, OrderKey::NONE), Task::priority_and_order_key)
    }

    fn is_new_work(_: &Option<Task>) -> bool {
        false
    }

    async fn propose(
        engine: &Engine<Self>,
        items: Vec<Option<Task>>,
        leader: &Arc<Leader>,
        _: Option<Instant>,
        _: &Metrics,
    ) -> Result<Vec<Option<CommandResult>>, ProposeError> {
        let has_task: Vec<bool> = items.iter().map(Option::is_some).collect();
        let mut tasks: Vec<Task> = items.into_iter().flatten().collect();
        let (term, now_ms) = engine.leader_time().ok_or(ProposeError::NotAppended)?;
        // The first entry of a term brings the state up to date, and raises the version counter.
        if tasks.is_empty() || leader.opened_term.load(Relaxed) != term {
            let opened = engine.propose(&noop(leader.key_limit())).await;
            opened.map_err(|_| ProposeError::NotAppended)?;
            leader.opened_term.store(term, Relaxed);
        }
        let pops_due = engine.peek(|state| state.machine.next_pop_deadline());
        tasks.extend(pops_due.filter(|due| *due <= now_ms).map(|_| Task::ReturnPops));
        if tasks.is_empty() {
            return Ok(vec![None; has_task.len()]);
        }
        let Proposal { entries, answers } = leader.execute(term, tasks).await?;
        let mut results = Vec::new();
        for entry in entries {
            results = engine.propose(&entry).await?;
            if results.first() == Some(&CommandResult::Applied(None)) {
                break;
            }
        }
        let mut results = answers.complete(results).into_iter();
        Ok(has_task.into_iter().map(|has_task| has_task.then(|| results.next())??).collect())
    }

    fn deadlines(&self) -> watch::Receiver<Option<u64>> {
        self.deadline.subscribe()
    }
}
