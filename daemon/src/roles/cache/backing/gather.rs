//! Batches concurrent writes to Redis into one script call.
//!
//! A call costs Redis more than a write does. Writes are not delayed to fill a batch: those that
//! arrive while a call is in flight form the next batch.

use std::sync::Arc;

use dsync_core::Effect;
use dsync_core::cache::pacing::CallWindow;
use dsync_core::cache::redis::{Gathered, split_batch_reply};
use dsync_core::collections::priority_queue::{Lanes, OrderKey, Priority};
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::{Call, Reply};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::redis::RedisBacking;
use crate::task::spawn;

/// Another concurrent call starts when more than this many writes are queued per call in flight, as
/// happens when the latency to Redis is high.
const QUEUED_WRITES_PER_CALL: usize = 32;

/// The reply to a write, and the run id of the server that sent it. `None` means that the write was
/// not executed and must be sent individually.
pub(super) type BatchedResult = Option<Result<(Reply, String), CausedFault>>;

#[derive(Debug)]
struct Write {
    /// The run id of the only server process that may execute this write.
    run: String,
    call: Call,
    told: oneshot::Sender<BatchedResult>,
}

#[derive(Debug, Default)]
struct Waiting {
    writes: Lanes<Write>,
    /// Number of tasks that are sending batches.
    senders: usize,
    window: CallWindow,
}

impl Waiting {
    /// Returns the next queued write, after discarding those whose callers have stopped waiting.
    fn next(&mut self) -> Option<&Write> {
        while self.writes.front(Priority::Work).is_some_and(|write| write.told.is_closed()) {
            self.writes.pop(Priority::Work);
        }
        self.writes.front(Priority::Work)
    }
}

/// The queue of writes for Redis. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Writes(Arc<Mutex<Waiting>>);

impl Writes {
    /// Queues a write for the next batch. If the returned future is dropped while the write is
    /// still queued, the write is never sent.
    pub(super) fn send(
        &self,
        backing: &RedisBacking,
        run: &str,
        (priority, key): (Priority, OrderKey),
        call: Call,
    ) -> impl Future<Output = BatchedResult> + use<> {
        let (told, answer) = oneshot::channel();
        {
            let mut waiting = self.0.lock();
            waiting.writes.push(priority, key, Write { run: run.to_owned(), call, told });
            if waiting.senders < waiting.window.size()
                && waiting.writes.len() > waiting.senders * QUEUED_WRITES_PER_CALL
            {
                waiting.senders += 1;
                spawn(self.clone().send_all(backing.clone()));
            }
        }
        async {
            answer
                .await
                .unwrap_or_else(|_| Some(Err(CausedFault::unknown("the node is shutting down"))))
        }
    }

    async fn send_all(self, backing: RedisBacking) {
        while let Some((run, gathered, waiters)) = self.take_batch() {
            let count = waiters.len();
            let begun = Instant::now();
            let replies = match backing.call(Some(&run), gathered.into_call()).await {
                Ok((reply, run)) => split_batch_reply(reply, count)
                    .into_iter()
                    .map(|reply| reply.map(|reply| Ok((reply, run.clone()))))
                    .collect(),
                // An error such as a forbidden command may have occurred after other writes of the
                // batch were executed.
                Err(fault) if count > 1 && !fault.retryable => {
                    vec![Some(Err(CausedFault { effect: Effect::Unknown, ..fault })); count]
                }
                Err(fault) => vec![Some(Err(fault)); count],
            };
            self.0.lock().window.record_call_duration(millis(begun.elapsed()));
            for (waiter, reply) in waiters.into_iter().zip(replies) {
                drop(waiter.send(reply));
            }
        }
    }

    /// Dequeues the next batch. Returns `None` and unregisters the calling sender if the queue is
    /// empty or too many calls are in flight.
    fn take_batch(&self) -> Option<(String, Gathered, Vec<oneshot::Sender<BatchedResult>>)> {
        let mut waiting = self.0.lock();
        let first = waiting.next().map(|first| first.run.clone());
        let first = first.filter(|_| waiting.senders <= waiting.window.size());
        let Some(run) = first else {
            waiting.senders -= 1;
            if waiting.senders == 0 {
                // Reset the window, because later writes may go to a server with another latency.
                waiting.window = CallWindow::default();
            }
            return None;
        };
        let mut gathered = Gathered::default();
        let mut waiters = Vec::new();
        while gathered.has_room() && waiting.next().is_some_and(|next| next.run == run) {
            let Some(Write { call, told, .. }) = waiting.writes.pop(Priority::Work) else { break };
            gathered.push(call);
            waiters.push(told);
        }
        Some((run, gathered, waiters))
    }
}
