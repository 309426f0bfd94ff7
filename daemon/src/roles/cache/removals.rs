//! Carries out the [removals](dsync_core::cache::removal) that the backing store remembers. Each heartbeat lists them,
//! so every node with a lease soon knows of one, and another node goes on if its own has gone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::command::{Command, CommandResult, KeyView};
use dsync_core::cache::op::{Action, Condition, Key, Op, Outcome, Value};
use dsync_core::cache::removal::{REMOVALS_MAX, Removal, Scope, covers};
use dsync_core::cache::session::with_margin;
use dsync_core::cache::store::hash_of;
use dsync_core::cache::view::{HeartbeatReply, Member, News, View};
use dsync_core::error::Fault;
use dsync_core::format::Rule;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::BUDGET;
use super::remote_calls::Cache;
use crate::task::{join_few, spawn};

/// How long a removal stays recorded if its command was sent twice: a late copy would begin it again.
const LATE_COPIES: Duration = Duration::from_secs(60);

/// The removals at this node.
#[derive(Debug)]
pub(super) struct Removals {
    /// The ids of those that it works on.
    running: Mutex<BTreeSet<u64>>,
    /// When the last heartbeat was sent that has been answered, and the view that it has found.
    heard: watch::Sender<Option<(Instant, View)>>,
    /// A turn for each page of keys that is being deleted. This work outlives its callers, so their limits do not bound it.
    pub(super) pages: Semaphore,
}

impl Default for Removals {
    fn default() -> Self {
        Self {
            running: Mutex::default(),
            heard: watch::Sender::default(),
            pages: Semaphore::new(REMOVALS_MAX),
        }
    }
}

/// A removal that this node works on.
pub(super) struct Running {
    cache: Cache,
    removal: Removal,
    since: Instant,
    was_repeated: bool,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.cache.shared.removals.running.lock().remove(&self.removal.id);
    }
}

/// Whether a removal covers this value.
pub(super) fn is_removed(news: &News, key: &str, value: Option<&Value>, version: u64) -> bool {
    !news.removals.is_empty()
        && value.is_some_and(|value| covers(&news.removals, key, &value.tags, version))
}

impl Cache {
    /// What the last heartbeat has told.
    pub(super) fn news(&self) -> Arc<News> {
        Arc::clone(&self.shared.active.read().news)
    }

    /// Takes the reply to a heartbeat, before it renews the lease.
    pub(super) fn hear_news(&self, sent: Instant, reply: &HeartbeatReply) {
        let news = reply.news.clone().unwrap_or_default();
        self.shared.abandoned.saw(news.versions);
        self.shared.active.write().news = Arc::new(news);
        self.shared.removals.heard.send_replace(Some((sent, reply.view.clone())));
    }

    /// Takes up the removals that are this node's, and that it does not work on.
    pub(super) fn resume_removals(&self) {
        let (shared, news) = (&*self.shared, self.news());
        for removal in &news.removals {
            let is_mine = removal.worker(&shared.active.read().view) == Some(&shared.me.node);
            if is_mine
                && self.serves().is_some()
                && shared.removals.running.lock().insert(removal.id)
            {
                let running = self.running(removal.clone());
                spawn(async move {
                    if let Err(fault) = running.finish(&AtomicU64::new(0)).await {
                        tracing::warn!("an invalidation will go on later: {fault}");
                    }
                });
            }
        }
    }

    fn running(&self, removal: Removal) -> Running {
        Running { cache: self.clone(), removal, since: Instant::now(), was_repeated: false }
    }

    /// Records a removal; `None`: that is not possible, so it lasts only as long as this node and the store.
    pub(super) async fn begin_removal(
        &self,
        request: u128,
        scope: &Scope,
    ) -> Result<Option<Running>, Fault> {
        let shared = &*self.shared;
        // Such nodes give versions by themselves, which do not tell what came first.
        let writes_back = shared.me.writes_back
            || shared.active.read().view.members.iter().any(|one| one.writes_back);
        if writes_back || !shared.backing.format().has(Rule::DurableRemovals) {
            return Ok(None);
        }
        let (id, by) = (hash_of(0, &(request, scope)), shared.me.node.clone());
        let command = Command::BeginRemoval { id, by: by.clone(), scope: scope.clone() };
        shared.removals.running.lock().insert(id);
        let mut running = self.running(Removal { id, by, scope: scope.clone(), up_to: 0 });
        let until = Instant::now() + BUDGET;
        let (_, answered, was_repeated) = self.command(command, || Instant::now() < until).await;
        let CommandResult::Claimed(up_to) = self.result_of(answered)? else { return Ok(None) };
        (running.removal.up_to, running.since, running.was_repeated) =
            (up_to, Instant::now(), was_repeated);
        Ok(Some(running))
    }

    /// Deletes a value that a removal covers, for a request that has met it.
    pub(super) fn remove_first<'a>(
        &'a self,
        key: &'a Key,
        version: u64,
        until: Instant,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let deleted = self.delete_if(key, Condition::Version(version), until).await;
            // The request itself has done nothing.
            deleted.map(drop).map_err(|_| self.unavailable(&format!("{key} is being invalidated")))
        })
    }

    /// Returns the view that a heartbeat finds which is sent from now on.
    pub(super) async fn refresh(&self) -> Option<View> {
        let now = Instant::now();
        self.shared.notifier.look();
        self.heard_after(now).await
    }

    async fn heard_after(&self, now: Instant) -> Option<View> {
        let mut heard = self.shared.removals.heard.subscribe();
        let heard = heard.wait_for(|last| last.as_ref().is_some_and(|(sent, _)| *sent > now)).await;
        heard.ok()?.as_ref().map(|(_, view)| view.clone())
    }

    /// Returns when all nodes with a lease know of the removals that the store has now.
    pub(super) async fn announce_removals(&self) {
        let begun = Instant::now();
        let Some(view) = self.refresh().await else { return std::future::pending().await };
        let until = begun + Duration::from_millis(with_margin(view.longest_lease()));
        let tell = async |member: Member| {
            let told = self.shared.peers.call(
                &member.address,
                member.incarnation,
                CacheCall::Refresh,
                until,
            );
            matches!(timeout_at(until, told).await, Ok(Ok(CacheAnswer::Renewed)))
        };
        let others: Vec<_> =
            view.members.iter().filter(|one| **one != self.shared.me).cloned().collect();
        // Until the view serves, nodes outside it may have leases.
        if join_few(others.into_iter().map(tell)).await.contains(&false)
            || self.serves() != Some(view.epoch)
        {
            sleep_until(until).await;
        }
    }
}

impl Running {
    /// Deletes its keys. After an error the store still has it, and the next heartbeat takes it up again.
    pub(super) async fn finish(self, deleted: &AtomicU64) -> Result<(), Fault> {
        for of in self.removal.scope.listings() {
            self.cache.walk(&of, deleted, |view, until| self.delete(view, until)).await?;
        }
        spawn(async move {
            if self.was_repeated {
                sleep(LATE_COPIES).await;
            }
            drop(
                self.cache.run(Command::EndRemoval(self.removal.id), Instant::now() + BUDGET).await,
            );
            // Until then, the list of the last heartbeat would have it taken up again.
            self.cache.heard_after(Instant::now()).await;
        });
        Ok(())
    }

    /// A restore brings back old versions, and drops the removal.
    fn is_recorded(&self) -> bool {
        let is_known = self
            .cache
            .shared
            .removals
            .heard
            .borrow()
            .as_ref()
            .is_some_and(|(sent, _)| *sent > self.since);
        !is_known || self.cache.news().removals.iter().any(|one| one.id == self.removal.id)
    }

    async fn delete(&self, view: KeyView, until: Instant) -> Result<bool, Fault> {
        let KeyView { key, version, tags, .. } = view;
        if !covers(std::slice::from_ref(&self.removal), key.as_str(), &tags, version) {
            return Ok(false);
        }
        let op = Op {
            request: rand::random(),
            action: Action::Delete { condition: Condition::Version(version) },
        };
        let changed = self.cache.change_while(&key, op, until, &|| self.is_recorded()).await?;
        Ok(changed.outcome == Outcome::Deleted(true))
    }
}
