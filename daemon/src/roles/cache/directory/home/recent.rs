//! Caches the items that a home has just written or read, so that further readers need no round
//! trip to the backing store.
//!
//! Such an item is as safe as a shared copy at a node: it is dropped before the key
//! [may be written](dsync_core::cache::directory::Entry::may_have_write_in_flight), when it expires, and with
//! its epoch.

use dsync_core::cache::cost;
use dsync_core::cache::item::Item;
use dsync_core::cache::op::{Key, Value};
use dsync_core::cache::store::{Config, Limits, Policy, Shard, Verdict};
use dsync_core::protocol::name::Name;

use super::{Home, HomeWork, SHARDS};

/// How long a recent item may be served. This is meant to cover the burst of reads that follows a
/// write.
const MAX_AGE_MS: u64 = 2_000;
/// An item with a TTL is not cached if the round trip took longer than this, because readers would
/// see a TTL that is too short.
const ROUND_TRIP_MAX_MS: u64 = 50;

/// An item that the backing store had at a known time.
#[derive(Debug)]
pub(crate) struct RecentItem {
    pub(crate) item: Item<Value>,
    pub(crate) ttl_ms: Option<u64>,
    /// When the request was sent. The time to live counts from then, so the item cannot outlive the
    /// stored value.
    pub(crate) sent: u64,
    pub(crate) received: u64,
}

/// The recent items of one shard of the directory.
#[derive(Debug)]
pub(super) struct RecentItems(Shard<Key, RecentItem>);

impl RecentItems {
    /// Creates an empty shard. `bytes` is the total capacity of all shards.
    pub(super) fn new(bytes: u64, seed: u64) -> Self {
        let limits =
            Limits { bytes: Some(bytes / u64::try_from(SHARDS).unwrap_or(1)), entries: None };
        Self(Shard::new(Config { policy: Policy::Lru, limits, seed: seed.rotate_left(7) }))
    }

    fn insert(&mut self, key: &Key, recent: RecentItem) {
        self.remove(key);
        if recent.ttl_ms.is_some() && recent.received > recent.sent + ROUND_TRIP_MAX_MS {
            return;
        }
        // A missing key is not remembered, because its version is that of the whole store.
        let Some(bytes) = recent.item.value.as_ref().map(cost::value_bytes) else { return };
        if self.0.insert(key.clone(), recent, cost::key_bytes(key) + bytes).is_ok() {
            while self.0.propose(|_, _| Verdict::Evict).is_some() {}
        }
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.0.remove(key);
    }

    /// Returns the item of a key with its remaining time to live.
    fn get(&self, key: &Key, now: u64) -> Option<(Item<Value>, Option<u64>)> {
        let RecentItem { item, ttl_ms, sent, .. } = self.0.peek(key)?;
        let age = now.saturating_sub(*sent);
        (age < ttl_ms.unwrap_or(u64::MAX).min(MAX_AGE_MS))
            .then(|| (item.clone(), ttl_ms.map(|ttl| ttl - age)))
    }
}

impl Home {
    /// Caches an item returned by the backing store. Call this before passing the reply to the
    /// directory, which drops the item again if the key may be written.
    pub(crate) fn cache_recent_item(&self, epoch: u64, key: &Key, recent: RecentItem) {
        let mut keys = self.shard(key).lock();
        if keys.epoch == epoch {
            keys.recent.insert(key, recent);
        }
    }

    /// Handles a node's acknowledgement that it has downgraded its copy of `key` to shared, and
    /// caches the item that the node sent along.
    pub(crate) fn acknowledge_downgrade(
        &self,
        epoch: u64,
        key: &Key,
        node: &Name,
        id: u64,
        recent: RecentItem,
    ) -> Vec<HomeWork> {
        let mut keys = self.shard(key).lock();
        // Ignore a late acknowledgement, because its item may have been overwritten since.
        if keys.epoch != epoch
            || !keys
                .entries
                .get_mut(key)
                .is_some_and(|it| it.record_version(node, id, recent.item.version))
        {
            return Vec::new();
        }
        keys.recent.insert(key, recent);
        self.update_entry(&mut keys, key, |entry, _, _| entry.on_revocation_ack(node, id, true))
    }

    /// Answers the directory's read of `key` from the recent items. Returns `None` on a miss.
    pub(crate) fn read_from_recent_items(
        &self,
        epoch: u64,
        key: &Key,
        now: u64,
    ) -> Option<Vec<HomeWork>> {
        let (item, ttl_ms) = self.shard(key).lock().recent.get(key, now)?;
        let version = item.version;
        Some(self.complete_read(epoch, key, Some((item, ttl_ms, version))))
    }
}
