//! Pops in progress. Each has its own task, so that a consumer that disconnects leaves nothing
//! behind: jobs that nobody can receive are returned to the queue immediately, and the delivery is
//! not counted.

use std::collections::HashMap;
use std::sync::Arc;

use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Outcome, Popped};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::task::spawn;

/// A store that executes queue commands: the Raft log or Redis.
pub(super) trait Store: Clone + Send + Sync + 'static {
    /// Executes a command without an expiry. Use it only for commands that do no harm if they are
    /// executed late.
    fn submit(
        &self,
        queue: Name,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, CausedFault>> + Send {
        self.submit_before(queue, command, None)
    }

    /// Executes a command, unless it `expires` first.
    fn submit_before(
        &self,
        queue: Name,
        command: Command,
        expires: Option<Instant>,
    ) -> impl Future<Output = Result<Outcome, CausedFault>> + Send;

    /// Executes a pop. A pop that is past its deadline leases no jobs, and tells the caller to
    /// retry immediately.
    fn pop(&self, pop: Pop) -> impl Future<Output = Result<Outcome, CausedFault>> + Send;

    /// Returns the error to report when the store does not confirm a command in time.
    fn timeout_fault(&self) -> CausedFault;
}

type PopResult = Result<Popped, CausedFault>;

type Asker = oneshot::Sender<Arc<PopResult>>;

/// Identifies a pop. It includes the queue, because a caller may use one request id for several
/// queues.
type PopKey = (Name, u128);

/// The pops in progress. A retry waits for the answer to the original pop.
#[derive(Debug, Clone, Default)]
pub(super) struct Pops {
    running: Arc<Mutex<HashMap<PopKey, Vec<Asker>>>>,
}

/// A pop request.
#[derive(Debug, Clone)]
pub(super) struct Pop {
    pub(super) queue: Name,
    pub(super) request: u128,
    pub(super) command: Command,
    /// When the caller stops waiting for the reply.
    pub(super) deadline: Instant,
    /// The time from which the store must not execute the pop.
    pub(super) expires: Instant,
}

impl Pops {
    /// Executes a pop in its own task, or joins a running pop with the same request id.
    ///
    /// # Errors
    /// Any error of the store.
    ///
    /// # Cancel safety
    /// Dropping the future returns the jobs to the queue, unless the pop acknowledges them
    /// immediately.
    pub(super) async fn execute_or_join_pop<S: Store>(&self, store: &S, pop: Pop) -> PopResult {
        let (sender, receiver) = oneshot::channel();
        let first = {
            let mut running = self.running.lock();
            let asking = running.entry((pop.queue.clone(), pop.request)).or_default();
            asking.push(sender);
            asking.len() == 1
        };
        if first {
            let pops = self.clone();
            let store = store.clone();
            spawn(async move { pops.run(store, pop).await });
        }
        receiver.await.map_or_else(
            |_| {
                Err(CausedFault::unknown(
                    "the task that was executing the pop stopped without a reply",
                ))
            },
            Arc::unwrap_or_clone,
        )
    }

    async fn run<S: Store>(&self, store: S, pop: Pop) {
        // If the store panics, waiting clients must not wait forever.
        let queue = pop.queue.clone();
        let request = pop.request;
        let asking = PopWaiters { pops: self, key: (queue.clone(), request) };
        let given = match store.pop(pop).await {
            Ok(Outcome::Popped(popped)) => Ok(popped),
            Ok(other) => Err(super::outcome_to_fault(other)),
            Err(fault) => Err(fault),
        };
        let taken = given.as_ref().is_ok_and(|popped| !popped.jobs.is_empty());
        let senders = asking.end();
        let mut received = false;
        // Share the result, so that each waiter clones it only when it can account for the memory.
        // The last waiter, usually the only one, needs no clone.
        for (given, sender) in std::iter::repeat_n(Arc::new(given), senders.len()).zip(senders) {
            received |= sender.send(given).is_ok();
        }
        if received || !taken {
            return;
        }
        tracing::debug!(
            %queue,
            "the consumer is gone: its jobs were returned to the queue"
        );
        // Do not retry the requeue: by then, another node may have delivered other jobs under the
        // same request id. If it fails, the jobs are requeued when their leases expire, at the
        // latest.
        drop(store.submit(queue, Command::GiveBack { request }).await);
    }
}

/// The clients that wait for one pop. Dropping this releases them, whatever happens to the pop.
struct PopWaiters<'a> {
    pops: &'a Pops,
    key: PopKey,
}

impl PopWaiters<'_> {
    fn end(&self) -> Vec<Asker> {
        self.pops.running.lock().remove(&self.key).unwrap_or_default()
    }
}

impl Drop for PopWaiters<'_> {
    fn drop(&mut self) {
        drop(self.end());
    }
}
