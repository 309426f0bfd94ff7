//! All keys of the store in the nodes, sorted by name.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::command::WriteId;
use super::cost;
use super::eviction::{self, Candidate, LOCK_BYTES_MAX, Run, SAMPLE_MAX};
use super::op::{Key, Outcome, Tag, Value};
use super::readers::Touched;
use crate::collections::rank_map::RankMap;
use crate::collections::tree::Tree;
use crate::limits::tunable_limit;
use crate::node::RaftId;

mod listing;

/// Overhead of a key in bytes, besides its name, value and tags, as the legacy policy counts it.
pub(super) const OVERHEAD: u64 = 256;
/// How long the last write of a deleted key is remembered, in milliseconds.
pub(super) const GONE_MS: u64 = 60_000;
/// Maximum number of deleted keys whose last write is remembered.
pub(super) static GONE_MAX: tunable_limit::TunableLimit =
    tunable_limit::TunableLimit::new("cache: deleted keys", 1, 65_536);

/// The last write of a key, with its outcome.
pub(crate) type LastWrite = (WriteId, Option<Outcome>);

/// Record of an existing key.
#[derive(
    Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, crate::compat::record::Record,
)]
#[record(stored)]
pub(crate) struct Record {
    pub(crate) value: Value,
    pub(crate) version: u64,
    /// When the key expires, in Unix time if `is_moment` is set and in cluster time otherwise.
    pub(super) until: Option<u64>,
    pub(super) last: LastWrite,
    /// The version at which the key was last created or unconditionally overwritten, or 0 if that
    /// is `version`. Always 0 before format 4.
    #[serde(skip)]
    #[record(tag = 1, since = 4)]
    pub(super) set_at: u64,
    /// Whether `until` is in Unix time, which keeps advancing while the cluster is down.
    #[serde(skip)]
    #[record(tag = 2, since = 4)]
    pub(super) is_moment: bool,
    /// The version at which the value was stored if only the time to live has changed since, and
    /// otherwise 0.
    #[serde(skip)]
    #[record(tag = 3, since = 6)]
    pub(super) value_at: u64,
    /// When a node accepted the write that last created or overwrote the key, by the clock of the
    /// leader that executed it. 0 if that is unknown.
    #[serde(skip)]
    #[record(tag = 4, since = 6)]
    pub(super) accepted_ms: u64,
    /// The Raft id of the node that sent the value and all later edits of it, or 0 if there is
    /// none.
    #[serde(skip)]
    #[record(tag = 5, since = 6)]
    pub(super) sender: RaftId,
}

/// The attributes that format 3 adds to the record of a key that expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Traits {
    /// Whether the key may be a lock. Such a key is never evicted.
    pub(super) is_lock: bool,
    /// How long the record is kept after it has expired.
    pub(super) stale_ms: u64,
}

impl Traits {
    /// Returns the traits of a record that was written before format 3, when the condition of the
    /// write was not stored.
    pub(super) fn unknown(record: &Record) -> Self {
        Self { is_lock: record.could_be_lock(), stale_ms: 0 }
    }
}

/// Record of a deleted key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tombstone {
    /// Sequence number among the deleted keys; the first is forgotten first.
    number: u64,
    until: u64,
    last: LastWrite,
}

/// All keys. The indexes made by [`rebuild`](Self::rebuild) are not stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Records {
    pub(super) by_key: Tree<Key, Record>,
    pub(super) gone: Tree<Key, Tombstone>,
    /// The traits of each key whose traits are not the default.
    pub(super) traits: Tree<Key, Traits>,
    /// The keys of each tag. `None` is never stored, and only serves as a range bound that sorts
    /// before all keys of a tag.
    by_tag: BTreeSet<(Tag, Option<Key>)>,
    due: RankMap<(u64, Key), ()>,
    /// Like `due`, but for keys with an absolute expiry, ordered by Unix time.
    due_absolute: RankMap<(u64, Key), ()>,
    /// Unix time minus cluster time, in milliseconds.
    pub(super) clock: u64,
    /// Number of keys that have expired so far.
    pub(super) expired: u64,
    /// The keys that are not locks, ordered by version.
    evictable: RankMap<(u64, Key), ()>,
    gone_order: BTreeMap<u64, Key>,
    bytes: u64,
    cost: u64,
    cost_of_locks: u64,
    pub(super) touched: Touched,
}

impl Record {
    /// Returns the memory that the record uses under this key.
    pub(super) fn cost(&self, key: &Key) -> u64 {
        cost::record_bytes(key, &self.value, self.until.is_some())
    }

    /// Returns whether the record could be a lock, because its value is small and expires.
    pub(super) fn could_be_lock(&self) -> bool {
        self.until.is_some() && self.value.bytes.as_slice().len() <= LOCK_BYTES_MAX
    }

    /// Returns the size of the record with this key, as the legacy policy counts it.
    pub(super) fn size(&self, key: &Key) -> u64 {
        let tags: usize = self.value.tags.iter().map(|tag| tag.as_str().len()).sum();
        let bytes = key.as_str().len() + self.value.bytes.as_slice().len() + tags;
        u64::try_from(bytes).unwrap_or(u64::MAX).saturating_add(OVERHEAD)
    }

    /// Returns the version at which the key was last created or unconditionally overwritten.
    pub(super) fn last_overwrite_version(&self) -> u64 {
        if self.set_at == 0 { self.version } else { self.set_at }
    }

    /// Returns the version at which the value was stored.
    pub(super) fn value_version(&self) -> u64 {
        if self.value_at == 0 { self.version } else { self.value_at }
    }
}

impl Records {
    /// Returns when `record` expires, in cluster time.
    pub(super) fn expiry_time(&self, record: &Record) -> Option<u64> {
        Some(record.until?.saturating_sub(if record.is_moment { self.clock } else { 0 }))
    }

    /// Returns the remaining time to live of `record`.
    pub(super) fn ttl_ms(&self, now: u64, record: &Record) -> Option<u64> {
        self.expiry_time(record).map(|until| until.saturating_sub(now))
    }

    fn has_expired(&self, now: u64, record: &Record) -> bool {
        self.expiry_time(record).is_some_and(|until| until <= now)
    }

    fn expiry_index_mut(&mut self, record: &Record) -> &mut RankMap<(u64, Key), ()> {
        if record.is_moment { &mut self.due_absolute } else { &mut self.due }
    }

    /// Returns whether any key has an absolute expiry time.
    pub(super) fn has_absolute_expiries(&self) -> bool {
        self.due_absolute.first().is_some()
    }

    /// Returns the number of keys that have an expiry time.
    pub(super) fn expiring_count(&self) -> u64 {
        u64::try_from(self.due.len() + self.due_absolute.len()).unwrap_or(u64::MAX)
    }

    /// Creates the collection from stored keys, with the traits of format 3 if they were stored.
    pub(super) fn rebuild(
        by_key: Tree<Key, Record>,
        gone: Tree<Key, Tombstone>,
        traits: Option<&Tree<Key, Traits>>,
    ) -> Self {
        let gone_order = gone.iter().map(|(key, one)| (one.number, key.clone())).collect();
        let mut all = Self { gone, gone_order, ..Self::default() };
        for (key, record) in by_key {
            let stored = |all: &Tree<Key, Traits>| all.get(&key).copied().unwrap_or_default();
            let traits = traits.map_or_else(|| Traits::unknown(&record), stored);
            all.put(key, &record, traits);
            all.touched.clear();
        }
        all
    }

    /// Shifts all times, so that the remaining times stay the same at a new current time.
    pub(super) fn shift_times(&mut self, moved: impl Fn(u64) -> u64) {
        let mut by_key = std::mem::take(&mut self.by_key);
        let mut gone = std::mem::take(&mut self.gone);
        for record in by_key.values_mut().filter(|record| !record.is_moment) {
            record.until = record.until.map(&moved);
        }
        for gone in gone.values_mut() {
            gone.until = moved(gone.until);
        }
        *self = Self::rebuild(by_key, gone, Some(&self.traits));
    }

    /// Returns the bytes in use, as the legacy policy counts them.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the memory used by all keys, and the part of it that locks use.
    pub(super) fn memory_usage(&self) -> (u64, u64) {
        (self.cost, self.cost_of_locks)
    }

    /// Returns the number of keys that are not locks.
    pub(super) fn evictable_count(&self) -> u64 {
        u64::try_from(self.evictable.len()).unwrap_or(u64::MAX)
    }

    /// Returns the keys at these ranks in the eviction order.
    pub(super) fn sample(&self, runs: &[Run]) -> Vec<Candidate> {
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let run =
            |(first, count): &Run| self.evictable.iter_from_rank(size(*first)).take(size(*count));
        let candidate = |((version, key), ()): (&(u64, Key), &())| {
            let bytes = self.by_key.get(key)?.cost(key);
            Some(Candidate { key: key.clone(), version: *version, bytes })
        };
        runs.iter().flat_map(run).take(size(SAMPLE_MAX)).filter_map(candidate).collect()
    }

    /// Chooses a key to evict without knowing how often keys are read. It starts with the keys that
    /// have just ceased to be young, because the oldest ones have survived many samples.
    pub(super) fn choose_eviction_victim(&self, is_spared: &dyn Fn(&Key) -> bool) -> Option<Key> {
        let first = eviction::old_key_count(self.evictable_count()).saturating_sub(1);
        let later = self.evictable.iter_from_rank(usize::try_from(first).unwrap_or(0));
        let mut keys = later.chain(self.evictable.iter()).map(|((_, key), ())| key);
        keys.find(|key| !is_spared(key)).cloned()
    }

    /// Returns the traits of a key.
    pub(super) fn traits(&self, key: &Key) -> Traits {
        self.traits.get(key).copied().unwrap_or_default()
    }

    /// Returns the record of a key that has expired, if it is kept for readers who wait for a load.
    pub(super) fn get_stale(&self, now: u64, key: &Key) -> Option<&Record> {
        self.by_key.get(key).filter(|record| {
            self.has_expired(now, record) && !self.is_due_for_removal(now, key, record)
        })
    }

    fn is_due_for_removal(&self, now: u64, key: &Key, record: &Record) -> bool {
        self.has_expired(now, record)
            && self.has_expired(now.saturating_sub(self.traits(key).stale_ms), record)
    }

    /// Returns when the next record is due for removal.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.next_expiring_key().map(|(until, _)| until)
    }

    fn next_expiring_key(&self) -> Option<(u64, &Key)> {
        let firsts = [(&self.due, 0), (&self.due_absolute, self.clock)].map(|(due, ahead)| {
            due.first().map(|((until, key), ())| (until.saturating_sub(ahead), key))
        });
        firsts.into_iter().flatten().min()
    }

    /// Returns the record of an existing key.
    pub(crate) fn get(&self, now: u64, key: &Key) -> Option<&Record> {
        self.by_key.get(key).filter(|record| !self.has_expired(now, record))
    }

    /// Returns the last write of a key, even if that has deleted it.
    pub(crate) fn last_write(&self, now: u64, key: &Key) -> Option<LastWrite> {
        let gone = || self.gone.get(key).filter(|gone| gone.until > now).map(|gone| gone.last);
        self.get(now, key).map(|record| record.last).or_else(gone)
    }

    /// Returns the number of existing keys, including expired keys whose value is still kept.
    pub(super) fn count(&self, now: u64) -> u64 {
        let over = self.due.count_while(|(until, _)| *until <= now)
            + self.due_absolute.count_while(|(until, _)| until.saturating_sub(self.clock) <= now);
        u64::try_from(self.by_key.len().saturating_sub(over)).unwrap_or(u64::MAX)
    }

    /// Inserts or replaces the record of a key, and updates the indexes.
    pub(super) fn put(&mut self, key: Key, record: &Record, traits: Traits) {
        // Reuse the stored key, so that the tree and the indexes share one allocation for it.
        let key = self.by_key.get_key_value(&key).map_or(key, |(known, _)| known.clone());
        if let Some(before) = self.by_key.insert(key.clone(), record.clone()) {
            self.remove_from_indexes(&key, &before);
        }
        self.remove_tombstone(&key);
        self.touched.add(&key);
        let cost = record.cost(&key);
        self.bytes = self.bytes.saturating_add(record.size(&key));
        self.cost += cost;
        for tag in record.value.tags.iter() {
            self.by_tag.insert((tag.clone(), Some(key.clone())));
        }
        if let Some(until) = record.until {
            self.expiry_index_mut(record)
                .insert((until.saturating_add(traits.stale_ms), key.clone()), ());
        }
        if traits.is_lock {
            self.cost_of_locks += cost;
        } else {
            self.evictable.insert((record.version, key.clone()), ());
        }
        if traits != Traits::default() {
            self.traits.insert(key, traits);
        }
    }

    /// Removes the record of a key, and updates the indexes.
    pub(super) fn remove(&mut self, key: &Key) {
        if let Some(record) = self.by_key.remove(key) {
            self.touched.add(key);
            self.remove_from_indexes(key, &record);
        }
    }

    /// Removes a record from the indexes and the size counters.
    fn remove_from_indexes(&mut self, key: &Key, record: &Record) {
        let traits = self.traits.remove(key).unwrap_or_default();
        let cost = record.cost(key);
        self.bytes = self.bytes.saturating_sub(record.size(key));
        self.cost -= cost;
        for tag in record.value.tags.iter() {
            self.by_tag.remove(&(tag.clone(), Some(key.clone())));
        }
        if let Some(until) = record.until {
            self.expiry_index_mut(record)
                .remove(&(until.saturating_add(traits.stale_ms), key.clone()));
        }
        if traits.is_lock {
            self.cost_of_locks -= cost;
        } else {
            self.evictable.remove(&(record.version, key.clone()));
        }
    }

    /// Remembers the write that deleted a key.
    pub(super) fn add_tombstone(&mut self, now: u64, key: &Key, last: LastWrite) {
        self.remove_tombstone(key);
        let number = self.last_tombstone_number() + 1;
        let gone = Tombstone { number, until: now.saturating_add(GONE_MS), last };
        self.gone.insert(key.clone(), gone);
        self.gone_order.insert(number, key.clone());
        if self.gone.len() > GONE_MAX.get()
            && let Some((_, oldest)) = self.gone_order.pop_first()
        {
            self.gone.remove(&oldest);
        }
    }

    /// Returns the highest sequence number of a deleted key that is still remembered, or 0 if there
    /// is none.
    pub(super) fn last_tombstone_number(&self) -> u64 {
        self.gone_order.last_key_value().map_or(0, |(number, _)| *number)
    }

    fn remove_tombstone(&mut self, key: &Key) {
        if let Some(gone) = self.gone.remove(key) {
            self.gone_order.remove(&gone.number);
        }
    }

    /// Removes an expired key.
    pub(super) fn remove_if_expired(&mut self, now: u64, key: &Key) {
        if self.by_key.get(key).is_some_and(|record| self.has_expired(now, record)) {
            self.remove(key);
            self.expired = self.expired.saturating_add(1);
        }
    }

    /// Removes up to `most` expired keys, and up to `most` expired tombstones.
    pub(super) fn sweep(&mut self, now: u64, most: usize) {
        for _ in 0..most {
            let Some((_, key)) = self.next_expiring_key().filter(|(until, _)| *until <= now) else {
                break;
            };
            self.remove_if_expired(now, &key.clone());
        }
        for _ in 0..most {
            let Some((_, key)) = self.gone_order.first_key_value() else { break };
            let key = key.clone();
            if self.gone.get(&key).is_some_and(|gone| gone.until > now) {
                break;
            }
            self.remove_tombstone(&key);
        }
    }
}
