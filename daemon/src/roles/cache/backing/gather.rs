//! Gathers the writes that wait for Redis at the same time into one call of the script.
//!
//! A call costs Redis more than a write does. No write waits for others to come: those that arrive while a call is under
//! way form the next one.

use std::sync::Arc;

use dsync_core::Effect;
use dsync_core::cache::pacing::CallWindow;
use dsync_core::cache::redis::{Gathered, gathered_replies};
use dsync_core::collections::priority_queue::{Lanes, OrderKey, Priority};
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::{Call, Reply};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::redis::RedisBacking;
use crate::task::spawn;

/// Another call begins when so many writes wait for each that is under way, as they do if Redis is far away.
const WORTH_A_CALL: usize = 32;

/// The reply to a write and the run of the server that gave it; `None`: it was not executed, and must be sent by itself.
pub(super) type BatchedResult = Option<Result<(Reply, String), CausedFault>>;

#[derive(Debug)]
struct Write {
    /// The run of the server that may get it.
    run: String,
    call: Call,
    told: oneshot::Sender<BatchedResult>,
}

#[derive(Debug, Default)]
struct Waiting {
    writes: Lanes<Write>,
    /// Number of tasks that send them.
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

/// The writes that wait. Cheap to clone.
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
                && waiting.writes.len() > waiting.senders * WORTH_A_CALL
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
        while let Some((run, gathered, waiters)) = self.take() {
            let count = waiters.len();
            let begun = Instant::now();
            let replies = match backing.call(Some(&run), gathered.into_call()).await {
                Ok((reply, run)) => gathered_replies(reply, count)
                    .into_iter()
                    .map(|reply| reply.map(|reply| Ok((reply, run.clone()))))
                    .collect(),
                // Such as a forbidden command, which may have come after other writes.
                Err(fault) if count > 1 && !fault.retryable => {
                    vec![Some(Err(CausedFault { effect: Effect::Unknown, ..fault })); count]
                }
                Err(fault) => vec![Some(Err(fault)); count],
            };
            self.0.lock().window.took(millis(begun.elapsed()));
            for (waiter, reply) in waiters.into_iter().zip(replies) {
                drop(waiter.send(reply));
            }
        }
    }

    /// The next call; `None`: no write waits, or too many calls are under way, and this sender ends.
    fn take(&self) -> Option<(String, Gathered, Vec<oneshot::Sender<BatchedResult>>)> {
        let mut waiting = self.0.lock();
        let first = waiting.next().map(|first| first.run.clone());
        let first = first.filter(|_| waiting.senders <= waiting.window.size());
        let Some(run) = first else {
            waiting.senders -= 1;
            if waiting.senders == 0 {
                // The next writes may go to another server, at another distance.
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
