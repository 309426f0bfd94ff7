//! Executes queue commands on either store, Raft or Redis, and lets pops wait for jobs.

use std::sync::Arc;
use std::time::Duration;

use dsync::api::RequestHeader;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Outcome, Popped, Trim};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use super::activity::Activities;
use super::counters::count_command;
use super::pops::{Pop, Pops, Store};
use super::waiting::Waiting;
use crate::telemetry::Metrics;

/// Maximum number of concurrent surveys (checks of all queues). Each holds a list of all queues,
/// which is not counted in any memory budget.
const CONCURRENT_SURVEYS_MAX: usize = 4;
/// Number of queues that are trimmed concurrently.
const TRIM_CONCURRENCY: usize = 32;

/// The id and the expiry of the client request that a command comes from.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    /// The request id, which stays the same when the request is forwarded or retried.
    pub(super) id: u128,
    pub(super) expires: Instant,
}

impl Attempt {
    /// Describes the request with this header. If it has no expiry, it expires at `until`.
    pub(super) fn new(head: &RequestHeader, until: Instant) -> Self {
        Self { id: head.request_id, expires: head.expiry.instant().unwrap_or(until) }
    }
}

/// Executes the commands of clients in a store.
#[derive(Debug, Clone)]
pub(super) struct QueueService<S> {
    pub(super) store: S,
    pub(super) waiting: Waiting,
    pops: Pops,
    pub(super) activities: Activities,
    pub(super) surveys: Arc<Semaphore>,
    /// Held while a diagnosis evaluates cron expressions. A survey diagnoses many queues in one task,
    /// which would otherwise do a step for each of them without yielding.
    pub(super) calendar_turn: Arc<Mutex<()>>,
    pub(super) metrics: Arc<Metrics>,
}

impl<S: Store> QueueService<S> {
    pub(super) fn new(store: S, waiting: Waiting, metrics: Arc<Metrics>) -> Self {
        let activities = Activities::new();
        let surveys = Arc::new(Semaphore::new(CONCURRENT_SURVEYS_MAX));
        let calendar_turn = Arc::default();
        Self { store, waiting, pops: Pops::default(), activities, surveys, calendar_turn, metrics }
    }

    /// Counts an executed command.
    pub(super) fn count_command(&self, queue: &Name, command: &Command, outcome: &Outcome) {
        self.activities.record_command(queue, command, outcome, &self.metrics);
        count_command(&self.metrics, command, outcome);
    }

    /// Executes a command, deduplicated by `request` if that is set. A pop waits up to `wait` for a
    /// job. The answer comes by `until`, which is also the command's expiry if there is no
    /// `request`.
    ///
    /// # Errors
    /// Any error of the store; `InvalidArgument` and `LimitReached` if the command breaks a rule.
    ///
    /// # Cancel safety
    /// A command that reached the store may still be executed. The jobs of a pop return to the
    /// queue.
    pub(super) async fn execute_command(
        &self,
        queue: &Name,
        command: &Command,
        request: Option<Attempt>,
        wait: Duration,
        until: Instant,
    ) -> Result<Outcome, CausedFault> {
        let expires = request.map_or(until, |request| request.expires);
        let Command::Pop { request: pop, consumer, .. } = command else {
            let named = with_request_id(queue, command, request.map(|request| request.id));
            let done = self.store.submit_before(queue.clone(), named, Some(expires));
            return match tokio::time::timeout_at(until, done).await {
                Ok(done) => {
                    let outcome = done?.into_result()?;
                    self.count_command(queue, command, &outcome);
                    Ok(outcome)
                }
                Err(_) => Err(self.timeout_fault()),
            };
        };
        let _open = self.activities.begin_pop(queue, consumer);
        let named = with_request_id(queue, command, request.map(|_| *pop));
        let pop =
            Pop { queue: queue.clone(), request: *pop, command: named, deadline: until, expires };
        let mut popped = self.pop(&pop, (Instant::now() + wait).min(until)).await?;
        popped.shorten_errors();
        let outcome = Outcome::Popped(popped);
        self.count_command(queue, command, &outcome);
        Ok(outcome)
    }

    /// Executes a plan returned by [`Budget::plan_trim`](dsync_core::queue::Budget::plan_trim).
    /// Returns the number of trimmed items.
    pub(super) async fn trim(
        &self,
        plan: Vec<(Name, Trim)>,
        until: Instant,
    ) -> Result<u64, CausedFault> {
        let trim_queue = |(queue, trim): (Name, Trim)| async move {
            let mut next = Some(trim);
            let mut count = 0;
            while let Some(trim) = next {
                let outcome = self.store.submit(queue.clone(), Command::Trim(trim)).await?;
                let Outcome::Moved(done) = outcome else { break };
                (next, count) = (trim.remainder(done), count + done);
            }
            Ok::<u64, CausedFault>(count)
        };
        let counts = stream::iter(plan).map(trim_queue).buffer_unordered(TRIM_CONCURRENCY);
        let all = counts.try_fold(0, |sum, count| std::future::ready(Ok(sum + count)));
        let done = tokio::time::timeout_at(until, all).await;
        done.unwrap_or_else(|_| Err(self.timeout_fault())).map_err(super::without_effect)
    }

    /// Pops jobs. While there are none, waits until `wait_until`, and tries again at each wake-up.
    async fn pop(&self, pop: &Pop, wait_until: Instant) -> Result<Popped, CausedFault> {
        // Stop retrying well before the deadline. An attempt that timed out would turn an empty
        // reply into an unknown outcome.
        let last_step = wait_until + (pop.deadline - wait_until) / 2;
        // Join the waiting line before the first attempt, so that a job that arrives in between
        // wakes this pop.
        let turn = self.waiting.join(&pop.queue);
        let mut popped = self.try_pop_once(pop).await?;
        loop {
            if popped.jobs.is_empty() && popped.next_ms == Some(0) && Instant::now() < last_step {
                // More jobs were due than the store processes for one command, so pop again at
                // once.
                popped = self.try_pop_once(pop).await?;
                continue;
            }
            if !popped.jobs.is_empty() || Instant::now() >= wait_until {
                return Ok(popped);
            }
            if let Some(next_ms) = popped.next_ms {
                self.waiting.wake_first_after(&pop.queue, Duration::from_millis(next_ms.max(1)));
            }
            if tokio::time::timeout_at(wait_until, turn.wait_for_notification()).await.is_err() {
                return Ok(popped);
            }
            popped = self.try_pop_once(pop).await?;
        }
    }

    async fn try_pop_once(&self, pop: &Pop) -> Result<Popped, CausedFault> {
        match tokio::time::timeout_at(
            pop.deadline,
            self.pops.execute_or_join_pop(&self.store, pop.clone()),
        )
        .await
        {
            Ok(given) => given,
            Err(_) => Err(self.timeout_fault()),
        }
    }

    /// Returns the fault for a command that the store did not confirm in time.
    pub(super) fn timeout_fault(&self) -> CausedFault {
        self.store.timeout_fault()
    }
}

/// Returns a copy of `command` that carries the request id by which the store deduplicates retries.
pub(super) fn with_request_id(queue: &Name, command: &Command, request: Option<u128>) -> Command {
    let command = command.clone();
    let mut command =
        if let Some(request) = request { command.once(queue, request) } else { command };
    command.move_trace_into_headers();
    command
}
