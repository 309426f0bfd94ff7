//! Get-or-load: waits for the loader of a key, or makes the caller the loader. The store
//! records the current loader ([`dsync_core::cache::marks`]), so a load outlives any node.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dsync::api::{GetResult, LoadTurn, Source};
use dsync_core::Code;
use dsync_core::cache::command::{CommandResult, Query, QueryResult, Task};
use dsync_core::cache::edit::EditKind;
use dsync_core::cache::op::{Action, Key, Op};
use dsync_core::protocol::error::CausedFault;
use dsync_core::time::ExponentialBackoff;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Cache, increment_counter};
use crate::roles::cache::backing::unexpected_reply;
use crate::roles::leader::node_stopping_fault;

/// The initial and the maximum pause between polls of a load in progress.
const PAUSE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// A mutex for each key that requests are waiting for, so that only one of them polls the store.
#[derive(Debug, Default)]
pub(super) struct Watchers(Mutex<HashMap<Key, Weak<tokio::sync::Mutex<()>>>>);

/// A request's registration as a waiter for a key. The last one to be dropped removes the mutex.
struct Watcher<'a> {
    all: &'a Watchers,
    key: &'a Key,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Watchers {
    fn join<'a>(&'a self, key: &'a Key) -> Watcher<'a> {
        let mut all = self.0.lock();
        let turn = all.get(key).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(key.clone(), Arc::downgrade(&turn));
        Watcher { all: self, key, turn }
    }
}

impl Drop for Watcher<'_> {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        // Drop the reference under the lock, so that of two concurrent waiters one sees a count of
        // 0.
        drop(std::mem::take(&mut self.turn));
        if all.get(self.key).is_some_and(|turn| turn.strong_count() == 0) {
            all.remove(self.key);
        }
    }
}

/// A request to load a key.
#[derive(Debug)]
pub(super) struct LoadRequest {
    pub(super) id: u128,
    pub(super) key: Key,
    pub(super) lease_ms: u64,
    pub(super) stale_ms: u64,
    /// When the request stops waiting for another loader.
    pub(super) waits_until: Instant,
}

/// Refuses the result of a load that got no ticket, because the cache was full.
pub(super) fn check_ticket(op: &Op) -> Result<(), CausedFault> {
    let Action::Edit(edit) = &op.action else { return Ok(()) };
    if !matches!(edit.kind, EditKind::Fill { ticket: 0, .. }) {
        return Ok(());
    }
    let text = "cannot store the loaded value: the cache was full when the load began";
    let full = CausedFault { retryable: true, ..CausedFault::new(Code::LimitReached, text) };
    Err(full.hint("see `dsctl cache policy`"))
}

impl Cache {
    /// Returns the value of a key, or makes the caller its loader.
    ///
    /// # Errors
    /// `Unavailable`; the request can be repeated.
    pub(super) async fn load(
        &self,
        load: &LoadRequest,
        until: Instant,
    ) -> Result<LoadTurn, CausedFault> {
        if let Some(turn) = self.try_load(load, until).await? {
            return Ok(turn);
        }
        let watcher = self.watchers.join(&load.key);
        let Ok(_turn) = tokio::time::timeout_at(load.waits_until, watcher.turn.lock()).await else {
            return Ok(LoadTurn::Busy);
        };
        let mut backoff = ExponentialBackoff::new(PAUSE, PAUSE_MAX);
        while Instant::now() < load.waits_until {
            if self.leaving.is_cancelled() {
                return Err(node_stopping_fault());
            }
            if let Some(turn) = self.try_load(load, until).await? {
                return Ok(turn);
            }
            tokio::time::sleep(backoff.advance()).await;
        }
        Ok(LoadTurn::Busy)
    }

    /// Makes one attempt to read or claim the key. Returns `None` if another caller is loading it.
    async fn try_load(
        &self,
        load: &LoadRequest,
        until: Instant,
    ) -> Result<Option<LoadTurn>, CausedFault> {
        let LoadRequest { id, key, lease_ms, stale_ms, .. } = load;
        let mut has_lost = false;
        loop {
            let got = self.read(std::slice::from_ref(key), None, until).await?.pop();
            if let Some(got) = got.filter(|got| got.value.is_some()) {
                return Ok(Some(LoadTurn::Value(got)));
            }
            let loading = self.backing.query(Query::Loading(key.clone()), until).await?;
            let QueryResult::Loading { holder, expired } = loading else {
                return Err(unexpected_reply());
            };
            // A retry claims the key again, which returns the ticket of its first attempt.
            if holder.is_some_and(|holder| holder != *id) {
                let expired = expired.filter(|(_, age)| *stale_ms > 0 && age <= stale_ms);
                return Ok(expired.map(|(item, age)| {
                    increment_counter(&self.counters.stale);
                    let value = item.value;
                    let version = item.version;
                    let from = Source::Stale(age);
                    LoadTurn::Value(GetResult { value, version, from, ttl_ms: None })
                }));
            }
            if has_lost {
                // The store still has a value that has expired by the clock of this node.
                tokio::time::sleep(PAUSE).await;
            }
            let claim = Task::Claim { key: key.clone(), id: *id, lease_ms: *lease_ms };
            match self.backing.execute(claim, until).await? {
                CommandResult::Claimed(ticket) => return Ok(Some(LoadTurn::Yours(ticket))),
                CommandResult::Is(_) => has_lost = true,
                CommandResult::NoRoom(bytes) => {
                    match self.evictor.wait_for_room(bytes, until).await {
                        Err(fault) if fault.code == Code::LimitReached => break,
                        made => made?,
                    }
                }
                CommandResult::Full { .. } => break,
                CommandResult::Fenced
                | CommandResult::Written { .. }
                | CommandResult::Evicted(_)
                | CommandResult::Batch(_)
                | CommandResult::Applied(_)
                | CommandResult::Executed(_) => {
                    return Err(unexpected_reply());
                }
            }
            if Instant::now() >= until {
                return Err(CausedFault::unavailable(
                    "timed out acquiring the right to load the missing key",
                ));
            }
        }
        // The cache is full. Let the caller load the value anyway, without a ticket to store it.
        Ok(Some(LoadTurn::Yours(0)))
    }
}
