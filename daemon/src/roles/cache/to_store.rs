//! Sends the reads and writes of keys to the backing store in batches, each with one task and one deadline.
//!
//! A batch is only the first attempt. What it leaves open goes on by itself, in `remote_calls`.

use dsync_core::Effect;
use dsync_core::cache::command::{
    BatchReply, Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest, Writer,
};
use dsync_core::cache::item::{Expiry, Item, Session};
use dsync_core::cache::line_events::{Change, WriteResult};
use dsync_core::cache::merge::{Merged, overwrites};
use dsync_core::cache::op::{Action, Key, Outcome};
use dsync_core::format::Rule;
use tokio::time::Instant;

use super::home::{Executed, HomeWork, RecentItem};
use super::outbox::{BATCH_MAX, batches};
use super::remote_calls::{ANSWER, Cache, count};
use super::store_calls::Tried;
use crate::task::spawn;

/// What waits for the backing store.
#[derive(Debug)]
pub(super) enum Errand {
    /// A home reads a key.
    Read { epoch: u64 },
    /// A home executes a change.
    Execute { epoch: u64, request: u64, change: Merged },
    /// A cache line overwrites its key. Its other writes need the value in the reply.
    Overwrite { id: u64, change: Merged, session: Session },
}

impl Cache {
    pub(super) fn send_to_store(&self, key: Key, errand: Errand) {
        if self.shared.to_store.put((key, errand)) {
            let cache = self.clone();
            spawn(async move { cache.send_errands(cache.shared.to_store.take().await) });
        }
    }

    fn send_errands(&self, errands: Vec<(Key, Errand)>) {
        let sorted = errands.into_iter().map(|(key, errand)| {
            let request = self.request_of(&key, &errand);
            // A reply waits for the slowest request, so the renewal of a lock does not travel with new work.
            let (lane, size) = if let StoreRequest::Do(write) = &request {
                (Some(write.place().0), write.size())
            } else {
                (None, key.as_str().len())
            };
            (lane, size, (request, (key, errand)))
        });
        for (_, batch) in batches(sorted, BATCH_MAX) {
            let (requests, errands) = batch.into_iter().unzip();
            spawn(self.clone().run_errands(requests, errands));
        }
    }

    fn request_of(&self, key: &Key, errand: &Errand) -> StoreRequest {
        let (shared, key) = (&*self.shared, key.clone());
        let (by, change) = match errand {
            Errand::Read { .. } => return StoreRequest::Look(Query::Get(key)),
            Errand::Execute { epoch, change, .. } => {
                (Writer::Holder(shared.home.executor(), shared.home.executing(*epoch)), change)
            }
            Errand::Overwrite { change, session, .. } => {
                (Writer::Holder(shared.me.node.clone(), *session), change)
            }
        };
        let (id, write) = (change.op.request, change.clone().into());
        StoreRequest::Do(Command::Write { key, by, id, write })
    }

    async fn run_errands(self, requests: Vec<StoreRequest>, errands: Vec<(Key, Errand)>) {
        let (sent, begun) = (self.now(), Instant::now());
        let until = begun + ANSWER + self.shared.backing.commit_allowance();
        let replies = self.shared.backing.ask_together(&requests, until).await;
        drop(requests);
        let replies = replies.into_iter().chain(std::iter::repeat(Err(Effect::Unknown)));
        let mut work = Vec::new();
        for ((key, errand), reply) in errands.into_iter().zip(replies) {
            // Any other reply says that nothing was done.
            let tried = Tried { begun, is_uncertain: reply == Err(Effect::Unknown) };
            if reply != Err(Effect::None) {
                count(&self.shared.counters.asked);
            }
            match self.conclude(&key, &errand, reply, sent) {
                Some(more) => work.extend(more),
                None => drop(spawn(self.clone().go_on_alone(key, errand, tried))),
            }
        }
        self.perform_at_home(work);
    }

    /// Ends an errand; `None`: this reply does not.
    fn conclude(
        &self,
        key: &Key,
        errand: &Errand,
        reply: BatchReply,
        sent: u64,
    ) -> Option<Vec<HomeWork>> {
        let home = &self.shared.home;
        match (errand, reply.ok()?) {
            (
                Errand::Read { epoch },
                StoreReply::Found(QueryResult::Item { item, ttl_ms, versions }),
            ) => {
                let recent = RecentItem { item: item.clone(), ttl_ms, sent, received: self.now() };
                home.keep_item(*epoch, key, recent);
                Some(home.read(*epoch, key, Some((item, ttl_ms, versions))))
            }
            (Errand::Execute { epoch, request, change }, StoreReply::Done(done)) => {
                if self.shared.backing.format().has(Rule::DerivedWriteIds)
                    && let Some(recent) = written_item(&change.op.action, &done, sent, self.now())
                {
                    home.keep_item(*epoch, key, recent);
                }
                Some(home.executed(*epoch, key, (*request, Executed::of(&done)?)))
            }
            (
                Errand::Overwrite { id, change, .. },
                StoreReply::Done(CommandResult::Written {
                    item: Item { version, .. },
                    outcome: outcome @ Some(Outcome::Set),
                    ttl_ms,
                }),
            ) => {
                let item = Item { version, value: change.op.action.value().cloned() };
                let until = ttl_ms.map(|ttl| sent + ttl);
                self.written(key, *id, WriteResult::Done { item, outcome, until });
                Some(Vec::new())
            }
            _ => None,
        }
    }

    async fn go_on_alone(self, key: Key, errand: Errand, tried: Tried) {
        let work = match errand {
            Errand::Read { epoch } => self.read_for_home(epoch, key, tried).await,
            Errand::Execute { epoch, request, change } => {
                self.execute((epoch, key, request), change, tried).await
            }
            Errand::Overwrite { id, change, session } => {
                return self.write((key, id, session), Change::Apply(change), tried).await;
            }
        };
        self.perform_at_home(work);
    }
}

/// Returns the item that a write has stored, if it follows from the request. Replies in a batch have no values.
fn written_item(
    action: &Action,
    result: &CommandResult,
    sent: u64,
    received: u64,
) -> Option<RecentItem> {
    let &CommandResult::Written { ref item, outcome: Some(Outcome::Set), ttl_ms } = result else {
        return None;
    };
    // If a value that expires has no time left, the key is already gone.
    let is_stored =
        overwrites(action) && (ttl_ms.is_some() || action.edit().expiry == Expiry::Never);
    let item = Item { version: item.version, value: action.value().cloned() };
    is_stored.then_some(RecentItem { item, ttl_ms, sent, received })
}
