//! Sends the reads and writes of keys to the backing store in batches, each with one task and one
//! deadline.
//!
//! A batch is sent only once. Requests that it does not complete are retried individually, in
//! `shared`.

use dsync_core::Effect;
use dsync_core::cache::command::{
    BatchReply, Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest, Writer,
};
use dsync_core::cache::item::{Expiry, Item, Session};
use dsync_core::cache::line_events::{Change, WriteResult};
use dsync_core::cache::merge::{Merged, overwrites};
use dsync_core::cache::op::{Action, Key, Outcome};
use tokio::time::Instant;

use super::outbox::{BATCH_MAX, split_into_batches};
use crate::roles::cache::directory::home::{Executed, HomeWork, RecentItem};
use crate::roles::cache::shared::{Cache, STORE_TIMEOUT, increment_counter};
use crate::roles::cache::transport::store_calls::AttemptHistory;
use crate::task::spawn;

/// An operation on one key that is waiting to be sent to the backing store.
#[derive(Debug)]
pub(crate) enum StoreOp {
    /// A home reads a key.
    Read { epoch: u64 },
    /// A home executes a change.
    Execute { epoch: u64, request: u64, change: Merged },
    /// A cache line overwrites its key unconditionally. Other writes of cache lines are sent
    /// individually, because batch replies may omit the resulting value.
    Overwrite { id: u64, change: Merged, session: Session },
}

impl Cache {
    pub(crate) fn send_to_store(&self, key: Key, store_op: StoreOp) {
        if self.shared.to_store.put((key, store_op)) {
            let cache = self.clone();
            spawn(async move {
                cache.send_store_batches(cache.shared.to_store.collect_and_drain().await);
            });
        }
    }

    fn send_store_batches(&self, store_ops: Vec<(Key, StoreOp)>) {
        let sorted = store_ops.into_iter().map(|(key, store_op)| {
            let request = self.build_store_request(&key, &store_op);
            // Batch by priority. A reply waits for the slowest request in its batch, and new work
            // must not delay the renewal of a lock.
            let (lane, size) = if let StoreRequest::Do(write) = &request {
                (Some(write.priority_and_order_key().0), write.size())
            } else {
                (None, key.as_str().len())
            };
            (lane, size, (request, (key, store_op)))
        });
        for (_, batch) in split_into_batches(sorted, BATCH_MAX) {
            let (requests, store_ops) = batch.into_iter().unzip();
            spawn(self.clone().run_store_batch(requests, store_ops));
        }
    }

    fn build_store_request(&self, key: &Key, store_op: &StoreOp) -> StoreRequest {
        let shared = &*self.shared;
        let key = key.clone();
        let (by, change) = match store_op {
            StoreOp::Read { .. } => return StoreRequest::Look(Query::Get(key)),
            StoreOp::Execute { epoch, change, .. } => (
                Writer::Holder(shared.home.executor(), shared.home.executor_session(*epoch)),
                change,
            ),
            StoreOp::Overwrite { change, session, .. } => {
                (Writer::Holder(shared.me.node.clone(), *session), change)
            }
        };
        let id = change.op.request;
        let write = change.clone().into();
        StoreRequest::Do(Command::Write { key, by, id, write })
    }

    async fn run_store_batch(self, requests: Vec<StoreRequest>, store_ops: Vec<(Key, StoreOp)>) {
        let sent = self.now();
        let begun = Instant::now();
        let until = begun + STORE_TIMEOUT + self.shared.backing.extra_commit_timeout();
        let replies = self.shared.backing.send_request_batch(&requests, until).await;
        drop(requests);
        let replies = replies.into_iter().chain(std::iter::repeat(Err(Effect::Unknown)));
        let mut work = Vec::new();
        for ((key, store_op), reply) in store_ops.into_iter().zip(replies) {
            // Only `Effect::Unknown` leaves the outcome open. If the request is retried after any
            // other reply, this attempt had no effect.
            let history = AttemptHistory { begun, is_uncertain: reply == Err(Effect::Unknown) };
            if reply != Err(Effect::None) {
                increment_counter(&self.shared.counters.asked);
            }
            match self.complete_store_op(&key, &store_op, reply, sent) {
                Some(more) => work.extend(more),
                None => drop(spawn(self.clone().retry_individually(key, store_op, history))),
            }
        }
        self.perform_at_home(work);
    }

    /// Completes an operation with its reply. Returns `None` if it must be retried individually.
    fn complete_store_op(
        &self,
        key: &Key,
        store_op: &StoreOp,
        reply: BatchReply,
        sent: u64,
    ) -> Option<Vec<HomeWork>> {
        let home = &self.shared.home;
        match (store_op, reply.ok()?) {
            (
                StoreOp::Read { epoch },
                StoreReply::Found(QueryResult::Item { item, ttl_ms, versions }),
            ) => {
                let recent = RecentItem { item: item.clone(), ttl_ms, sent, received: self.now() };
                home.cache_recent_item(*epoch, key, recent);
                Some(home.complete_read(*epoch, key, Some((item, ttl_ms, versions))))
            }
            (StoreOp::Execute { epoch, request, change }, StoreReply::Done(done)) => {
                if let Some(recent) =
                    reconstruct_written_item(&change.op.action, &done, sent, self.now())
                {
                    home.cache_recent_item(*epoch, key, recent);
                }
                Some(home.complete_change(*epoch, key, *request, Executed::from_result(&done)?))
            }
            (
                StoreOp::Overwrite { id, change, .. },
                StoreReply::Done(CommandResult::Written {
                    item: Item { version, .. },
                    outcome: outcome @ Some(Outcome::Set),
                    ttl_ms,
                }),
            ) => {
                let item = Item { version, value: change.op.action.value().cloned() };
                let until = ttl_ms.map(|ttl| sent + ttl);
                self.complete_cache_line_write(
                    key,
                    *id,
                    WriteResult::Done { item, outcome, until },
                );
                Some(Vec::new())
            }
            _ => None,
        }
    }

    async fn retry_individually(self, key: Key, store_op: StoreOp, history: AttemptHistory) {
        let work = match store_op {
            StoreOp::Read { epoch } => self.read_for_home(epoch, key, history).await,
            StoreOp::Execute { epoch, request, change } => {
                self.execute_change_for_home(epoch, key, request, change, history).await
            }
            StoreOp::Overwrite { id, change, session } => {
                return self
                    .write_cache_line_change(key, id, session, Change::Apply(change), history)
                    .await;
            }
        };
        self.perform_at_home(work);
    }
}

/// Reconstructs the stored item from the request if possible, because batch replies to writes may
/// omit the value.
fn reconstruct_written_item(
    action: &Action,
    result: &CommandResult,
    sent: u64,
    received: u64,
) -> Option<RecentItem> {
    let &CommandResult::Written { ref item, outcome: Some(Outcome::Set), ttl_ms } = result else {
        return None;
    };
    // If the write set an expiry but the reply has no TTL, the key has already expired.
    let is_stored =
        overwrites(action) && (ttl_ms.is_some() || action.edit().expiry == Expiry::Never);
    let item = Item { version: item.version, value: action.value().cloned() };
    is_stored.then_some(RecentItem { item, ttl_ms, sent, received })
}
