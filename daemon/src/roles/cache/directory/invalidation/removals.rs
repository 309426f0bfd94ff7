//! Executes the [removals](dsync_core::cache::removal) recorded in the backing store. Every
//! heartbeat reply lists them, so all nodes with a lease soon learn of a removal, and another node
//! resumes it if the node that started it has left.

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
use dsync_core::protocol::error::CausedFault;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::roles::cache::BUDGET;
use crate::roles::cache::shared::Cache;
use crate::task::{join_few, spawn};

/// How long a finished removal stays recorded if its command was sent twice. Otherwise a delayed
/// copy of the command would start the removal again.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(60);

/// This node's state for executing removals.
#[derive(Debug)]
pub(crate) struct Removals {
    /// The ids of the removals that this node is executing.
    running: Mutex<BTreeSet<u64>>,
    /// The send time of the last answered heartbeat, and the view in its reply.
    last_heartbeat: watch::Sender<Option<(Instant, View)>>,
    /// Limits how many pages of keys are deleted concurrently. Removals outlive their callers, so
    /// the limits on clients do not bound this work.
    pub(crate) pages: Semaphore,
}

impl Default for Removals {
    fn default() -> Self {
        Self {
            running: Mutex::default(),
            last_heartbeat: watch::Sender::default(),
            pages: Semaphore::new(REMOVALS_MAX),
        }
    }
}

/// A removal that this node is executing.
pub(crate) struct RunningRemoval {
    cache: Cache,
    removal: Removal,
    since: Instant,
    was_repeated: bool,
}

impl Drop for RunningRemoval {
    fn drop(&mut self) {
        self.cache.shared.removals.running.lock().remove(&self.removal.id);
    }
}

/// Returns whether a pending removal covers this version of `key`.
pub(crate) fn is_removed(news: &News, key: &str, value: Option<&Value>, version: u64) -> bool {
    !news.removals.is_empty()
        && value.is_some_and(|value| covers(&news.removals, key, &value.tags, version))
}

impl Cache {
    /// Returns the store's pending removals and counters, as reported in the last heartbeat reply.
    pub(crate) fn last_store_state(&self) -> Arc<News> {
        Arc::clone(&self.shared.active.read().news)
    }

    /// Records a heartbeat reply. Call this before the reply is used to renew the lease.
    pub(crate) fn record_heartbeat_reply(&self, sent: Instant, reply: &HeartbeatReply) {
        let news = reply.news.clone().unwrap_or_default();
        self.shared.abandoned.observe_version(news.versions);
        self.shared.version_history.lock().record(self.now(), news.versions);
        self.shared.active.write().news = Arc::new(news);
        self.shared.removals.last_heartbeat.send_replace(Some((sent, reply.view.clone())));
    }

    /// Starts the pending removals that are assigned to this node and are not running yet.
    pub(crate) fn resume_removals(&self) {
        let shared = &*self.shared;
        let news = self.last_store_state();
        for removal in &news.removals {
            let is_mine =
                removal.responsible_node(&shared.active.read().view) == Some(&shared.me.node);
            if is_mine
                && self.serving_epoch().is_some()
                && shared.removals.running.lock().insert(removal.id)
            {
                let running = self.track_removal(removal.clone());
                spawn(async move {
                    if let Err(fault) = running.finish(&AtomicU64::new(0)).await {
                        tracing::warn!(
                            "an invalidation was interrupted and will be resumed: {fault}"
                        );
                    }
                });
            }
        }
    }

    fn track_removal(&self, removal: Removal) -> RunningRemoval {
        RunningRemoval { cache: self.clone(), removal, since: Instant::now(), was_repeated: false }
    }

    /// Records a removal in the backing store. Returns `None` if a node uses write-back, the format
    /// is too old, or too many removals are pending. The deletion is then not resumed after a
    /// failure.
    pub(crate) async fn begin_removal(
        &self,
        request: u128,
        scope: &Scope,
    ) -> Result<Option<RunningRemoval>, CausedFault> {
        let shared = &*self.shared;
        // Write-back nodes assign versions locally, so versions would not show whether a write came
        // before the removal.
        let writes_back = shared.me.writes_back
            || shared.active.read().view.members.iter().any(|one| one.writes_back);
        if writes_back {
            return Ok(None);
        }
        let id = hash_of(0, &(request, scope));
        let by = shared.me.node.clone();
        let command = Command::BeginRemoval { id, by: by.clone(), scope: scope.clone() };
        shared.removals.running.lock().insert(id);
        let mut running = self.track_removal(Removal { id, by, scope: scope.clone(), up_to: 0 });
        let until = Instant::now() + BUDGET;
        let (_, answered, was_repeated) =
            self.send_command(command, || Instant::now() < until).await;
        let CommandResult::Claimed(up_to) = self.answer_to_result(answered)? else {
            return Ok(None);
        };
        (running.removal.up_to, running.since, running.was_repeated) =
            (up_to, Instant::now(), was_repeated);
        Ok(Some(running))
    }

    /// Deletes a value that a pending removal covers, so that the request that found it can
    /// proceed.
    pub(crate) fn delete_invalidated_value<'a>(
        &'a self,
        key: &'a Key,
        version: u64,
        until: Instant,
    ) -> BoxFuture<'a, Result<(), CausedFault>> {
        Box::pin(async move {
            let deleted = self.delete_if(key, Condition::Version(version), until).await;
            // Report the error with `Effect::None`, because the caller's own request has not been
            // executed.
            deleted.map(drop).map_err(|_| self.unavailable(&format!("{key} is being invalidated")))
        })
    }

    /// Triggers a new heartbeat and returns the view in its reply.
    pub(crate) async fn refresh_view_by_heartbeat(&self) -> Option<View> {
        let now = Instant::now();
        self.shared.notifier.request_heartbeat();
        self.wait_for_heartbeat_after(now).await
    }

    async fn wait_for_heartbeat_after(&self, now: Instant) -> Option<View> {
        let mut last_heartbeat = self.shared.removals.last_heartbeat.subscribe();
        let last_heartbeat = last_heartbeat
            .wait_for(|last| last.as_ref().is_some_and(|(sent, _)| *sent > now))
            .await;
        last_heartbeat.ok()?.as_ref().map(|(_, view)| view.clone())
    }

    /// Waits until every node with a lease knows of the removals that are currently recorded.
    pub(crate) async fn announce_removals(&self) {
        let begun = Instant::now();
        let Some(view) = self.refresh_view_by_heartbeat().await else {
            return std::future::pending().await;
        };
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
        // Wait for leases to expire if a member did not confirm, or if the view is not serving yet,
        // because nodes outside it may then still have leases.
        if join_few(others.into_iter().map(tell)).await.contains(&false)
            || self.serving_epoch() != Some(view.epoch)
        {
            sleep_until(until).await;
        }
    }
}

impl RunningRemoval {
    /// Deletes the keys that the removal covers. After an error the removal stays recorded in the
    /// store, and is resumed after the next heartbeat.
    pub(crate) async fn finish(self, deleted: &AtomicU64) -> Result<(), CausedFault> {
        for of in self.removal.scope.covering_selectors() {
            self.cache
                .delete_matching(&of, deleted, |view, until| self.delete(view, until))
                .await?;
        }
        spawn(async move {
            if self.was_repeated {
                sleep(DUPLICATE_WINDOW).await;
            }
            drop(
                self.cache.run(Command::EndRemoval(self.removal.id), Instant::now() + BUDGET).await,
            );
            // Keep the id in `Removals::running` until the next heartbeat. The previous reply still
            // lists this removal, which would otherwise be resumed.
            self.cache.wait_for_heartbeat_after(Instant::now()).await;
        });
        Ok(())
    }

    /// Returns whether the store still lists this removal, as far as the node knows. Restoring a
    /// backup drops the removal and brings back old versions, which must not be deleted.
    fn is_listed_in_store(&self) -> bool {
        let is_known = self
            .cache
            .shared
            .removals
            .last_heartbeat
            .borrow()
            .as_ref()
            .is_some_and(|(sent, _)| *sent > self.since);
        !is_known
            || self.cache.last_store_state().removals.iter().any(|one| one.id == self.removal.id)
    }

    async fn delete(&self, view: KeyView, until: Instant) -> Result<bool, CausedFault> {
        let KeyView { key, version, tags, .. } = view;
        if !covers(std::slice::from_ref(&self.removal), key.as_str(), &tags, version) {
            return Ok(false);
        }
        let op = Op {
            request: rand::random(),
            action: Action::Delete { condition: Condition::Version(version) },
        };
        let changed = self
            .cache
            .change_key_until_cancelled(&key, op, until, &|| self.is_listed_in_store())
            .await?;
        Ok(changed.outcome == Outcome::Deleted(true))
    }
}
