//! All keys of the store, and their indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::collection::{Collection, Kind};
use super::command::WriteId;
use super::cost;
use super::eviction::{Candidate, Run, SAMPLE_MAX};
use super::op::{Bytes, Key, Outcome, Tag, Value};
use super::places::Matcher;
use super::readers::Touched;
use super::statistics::Databases;
use super::transient::Transient;
use crate::collections::rank_map::RankMap;
use crate::collections::tree::Tree;
use crate::limits::tunable_limit;
use crate::node::RaftId;

mod evictable;
mod listing;
mod map;
mod removed;

use self::evictable::Evictable;
pub(crate) use self::map::{Order, RecordMap, Stored};
use self::removed::Removed;
pub(super) use self::removed::Trace;

/// Overhead of a key in bytes, besides its name, value and tags, as the legacy policy counts it.
pub(crate) const OVERHEAD: u64 = 256;
/// How long the last write of a deleted key is remembered, in milliseconds.
pub(crate) const GONE_MS: u64 = 60_000;
/// Maximum number of deleted keys whose last write is remembered.
pub(crate) static GONE_MAX: tunable_limit::TunableLimit =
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
    /// When the key expires: see [`Clocks`].
    pub(crate) until: Option<u64>,
    pub(crate) last: LastWrite,
    /// The version at which the key was last created or unconditionally overwritten, or 0 if that
    /// is `version`. Always 0 before format 4.
    #[serde(skip)]
    #[record(tag = 1, since = 4)]
    pub(crate) set_at: u64,
    /// Whether `until` is in Unix time, which keeps advancing while the cluster is down.
    #[serde(skip)]
    #[record(tag = 2, since = 4)]
    pub(crate) is_moment: bool,
    /// The version at which the value was stored if only the time to live has changed since, and
    /// otherwise 0.
    #[serde(skip)]
    #[record(tag = 3, since = 6)]
    pub(crate) value_at: u64,
    /// When a node accepted the write that stored the value, by the clock of the leader that
    /// executed it. 0 if that is unknown.
    #[serde(skip)]
    #[record(tag = 4, since = 6)]
    pub(crate) accepted_ms: u64,
    /// The Raft id of the node that sent the value and all later edits of it, or 0 if there is
    /// none.
    #[serde(skip)]
    #[record(tag = 5, since = 6)]
    pub(crate) sender: RaftId,
    /// See [`Self::was_written_as_cached`].
    #[serde(skip)]
    #[record(tag = 6, since = 7)]
    pub(crate) is_marked: bool,
    /// The whole name of a Redis key that was shortened.
    #[serde(skip)]
    #[record(tag = 7, since = 8)]
    pub(crate) name: Option<Arc<Bytes>>,
    /// Whether the key is in the eviction order. Each replica derives this.
    #[serde(skip)]
    pub(crate) is_evictable: bool,
    /// The key's collection, in which case `value` is empty. Snapshots store it in a section of its
    /// own.
    #[serde(skip)]
    pub(crate) collection: Option<Arc<Collection>>,
}

/// The attributes that format 3 adds to the record of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Traits {
    /// Whether nodes of format 7 and earlier must not evict the key.
    pub(crate) is_pinned: bool,
    /// How long the record is kept after it has expired.
    pub(crate) stale_ms: u64,
}

/// Record of a deleted key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstone {
    /// Sequence number among the deleted keys; the first is forgotten first.
    number: u64,
    until: u64,
    last: LastWrite,
}

/// All keys. The indexes made by [`rebuild`](Self::rebuild) are not stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Records {
    pub(crate) by_key: RecordMap,
    pub(crate) gone: Tree<Key, Tombstone>,
    /// The traits of each key whose traits are not the default.
    pub(crate) traits: Tree<Key, Traits>,
    /// The keys of each tag. `None` is never stored, and only serves as a range bound that sorts
    /// before all keys of a tag.
    by_tag: BTreeSet<(Tag, Option<Key>)>,
    due: RankMap<(u64, Key), ()>,
    /// Like `due`, but for keys with an absolute expiry, ordered by Unix time.
    due_absolute: RankMap<(u64, Key), ()>,
    /// Unix time minus cluster time, in milliseconds.
    pub(crate) clock: u64,
    /// The milliseconds by which outages have shortened all times to live.
    pub(crate) skipped: u64,
    /// Number of keys that have expired so far.
    pub(crate) expired: u64,
    pub(crate) evictable: Evictable,
    /// The collections that were removed or replaced, for the caller to free.
    pub(super) dropped: Transient<Vec<Arc<Collection>>>,
    gone_order: BTreeMap<u64, Key>,
    pub(crate) sizes: Sizes,
    pub(super) databases: Databases,
    pub(super) removed: Removed,
    pub(crate) touched: Touched,
}

/// The total size of keys, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Sizes {
    /// The size as the legacy policy counts it.
    pub(crate) bytes: u64,
    /// The memory in use.
    pub(crate) cost: u64,
    /// The part of `cost` that evictable keys use.
    pub(crate) evictable: u64,
    /// The part of `cost` that pinned keys use, by which old logs replay.
    pub(crate) pinned: u64,
}

impl Sizes {
    pub(super) fn add(&mut self, key: &Key, record: &Record, traits: Traits) {
        self.update(key, record, traits, u64::saturating_add);
    }

    pub(super) fn subtract(&mut self, key: &Key, record: &Record, traits: Traits) {
        self.update(key, record, traits, u64::saturating_sub);
    }

    fn update(&mut self, key: &Key, record: &Record, traits: Traits, by: impl Fn(u64, u64) -> u64) {
        let cost = record.cost(key);
        self.bytes = by(self.bytes, record.size(key));
        self.cost = by(self.cost, cost);
        self.evictable = by(self.evictable, if record.is_evictable { cost } else { 0 });
        self.pinned = by(self.pinned, if traits.is_pinned { cost } else { 0 });
    }
}

/// How far the clocks of expiry times are ahead of cluster time, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clocks {
    /// For absolute expiry times, which are in Unix time.
    pub(super) absolute: u64,
    /// For times to live, which also run during outages.
    pub(super) relative: u64,
}

impl Clocks {
    pub(super) const fn offset(self, is_moment: bool) -> u64 {
        if is_moment { self.absolute } else { self.relative }
    }

    /// Returns when `record` expires, in cluster time.
    pub(super) fn expiry_time(self, record: &Record) -> Option<u64> {
        Some(record.until?.saturating_sub(self.offset(record.is_moment)))
    }
}

impl Record {
    /// Returns the memory that the record uses under this key.
    pub(crate) fn cost(&self, key: &Key) -> u64 {
        // A collection takes no more with a time to live, so that a full cache can give it one.
        let may_expire = self.until.is_some() || self.collection.is_some();
        cost::record_bytes(key, &self.value, may_expire)
            + self.collection.as_deref().map_or(0, Collection::memory_bytes)
            + self.name.as_deref().map_or(0, cost::name_bytes)
    }

    /// Returns whether the key's writer has said that it is a cached value. Format 7 marked only
    /// pinned counters, so its keys are data.
    pub(super) const fn was_written_as_cached(&self, traits: Traits) -> bool {
        self.is_marked && !traits.is_pinned
    }

    /// Returns the type of the collection, or `None` if the record holds a string.
    pub(super) fn kind(&self) -> Option<Kind> {
        self.collection.as_deref().map(Collection::kind)
    }

    /// Returns the length, if this is a list without a time to live.
    pub(super) fn lasting_list_length(&self) -> Option<usize> {
        let collection = self.collection.as_deref()?;
        (collection.kind() == Kind::List && self.until.is_none()).then(|| collection.len())
    }

    /// Returns the size of the record with this key, as the legacy policy counts it.
    pub(crate) fn size(&self, key: &Key) -> u64 {
        let tags: usize = self.value.tags.iter().map(|tag| tag.as_str().len()).sum();
        let bytes = key.as_str().len() + self.value.bytes.as_slice().len() + tags;
        u64::try_from(bytes).unwrap_or(u64::MAX).saturating_add(OVERHEAD)
            + self.collection.as_deref().map_or(0, Collection::memory_bytes)
    }

    /// Returns the version at which the key was last created or unconditionally overwritten.
    pub(crate) fn last_overwrite_version(&self) -> u64 {
        if self.set_at == 0 { self.version } else { self.set_at }
    }

    /// Returns the version at which the value was stored.
    pub(crate) fn value_version(&self) -> u64 {
        if self.value_at == 0 { self.version } else { self.value_at }
    }
}

impl Records {
    /// Returns when `record` expires, in cluster time.
    pub(crate) fn expiry_time(&self, record: &Record) -> Option<u64> {
        self.clocks().expiry_time(record)
    }

    pub(super) const fn clocks(&self) -> Clocks {
        Clocks { absolute: self.clock, relative: self.skipped }
    }

    /// Returns a cheap copy without the indexes, which reads of keys do not need.
    pub(super) fn clone_for_reads(&self) -> Self {
        Self {
            by_key: self.by_key.clone(),
            removed: self.removed.clone(),
            clock: self.clock,
            skipped: self.skipped,
            ..Self::default()
        }
    }

    /// Returns the key at this rank among those that are due for removal.
    pub(super) fn due_key(&self, now: u64, rank: usize) -> Option<&Key> {
        let count = self.due.count_while(|(until, _)| until.saturating_sub(self.skipped) <= now);
        let (due, rank, ahead) = match rank.checked_sub(count) {
            None => (&self.due, rank, self.skipped),
            Some(rank) => (&self.due_absolute, rank, self.clock),
        };
        let ((until, key), ()) = due.iter_from_rank(rank).next()?;
        (until.saturating_sub(ahead) <= now).then_some(key)
    }

    /// Returns the keys that are due for removal by these clocks.
    pub(super) fn due_keys(&self, now: u64, clocks: Clocks) -> impl Iterator<Item = &Key> {
        let indexes = [(&self.due, clocks.relative), (&self.due_absolute, clocks.absolute)];
        indexes.into_iter().flat_map(move |(due, ahead)| {
            due.iter().map_while(move |((until, key), ())| {
                (until.saturating_sub(ahead) <= now).then_some(key)
            })
        })
    }

    /// Returns the remaining time to live of `record`.
    pub(crate) fn ttl_ms(&self, now: u64, record: &Record) -> Option<u64> {
        self.expiry_time(record).map(|until| until.saturating_sub(now))
    }

    fn has_expired(&self, now: u64, record: &Record) -> bool {
        self.expiry_time(record).is_some_and(|until| until <= now)
    }

    fn expiry_index_mut(&mut self, record: &Record) -> &mut RankMap<(u64, Key), ()> {
        if record.is_moment { &mut self.due_absolute } else { &mut self.due }
    }

    /// Returns whether any key has an absolute expiry time.
    pub(crate) fn has_absolute_expiries(&self) -> bool {
        self.due_absolute.first().is_some()
    }

    /// Creates the collection from stored keys, with the traits of format 3 if they were stored.
    pub(crate) fn rebuild(
        mut by_key: RecordMap,
        gone: Tree<Key, Tombstone>,
        traits: Option<&Tree<Key, Traits>>,
        declared: Matcher,
    ) -> Self {
        let gone_order = gone.iter().map(|(key, one)| (one.number, key.clone())).collect();
        let evictable = Evictable::new(declared);
        let mut all = Self { gone, evictable, gone_order, ..Self::default() };
        for (key, record) in by_key.unordered_mut() {
            let stored = |all: &Tree<Key, Traits>| all.get(key).copied().unwrap_or_default();
            let traits = traits.map_or_else(|| Traits::unknown(record), stored);
            all.add_to_indexes(key, record, traits);
        }
        Self { by_key, ..all }
    }

    /// Shifts all times, so that the remaining times stay the same at a new current time.
    pub(crate) fn shift_times(&mut self, moved: impl Fn(u64) -> u64) {
        let mut by_key = std::mem::take(&mut self.by_key);
        let mut gone = std::mem::take(&mut self.gone);
        for (_, record) in by_key.unordered_mut().filter(|(_, record)| !record.is_moment) {
            record.until = record.until.map(|until| moved(until.saturating_sub(self.skipped)));
        }
        for gone in gone.values_mut() {
            gone.until = moved(gone.until);
        }
        *self = Self::rebuild(by_key, gone, Some(&self.traits), self.evictable.declared.clone());
    }

    /// Returns the keys at these ranks in the eviction order.
    pub(crate) fn sample(&self, runs: &[Run]) -> Vec<Candidate> {
        let candidate = |(version, key): &(u64, Key)| {
            let bytes = self.by_key.get(key)?.cost(key);
            Some(Candidate { key: key.clone(), version: *version, bytes })
        };
        let keys = runs.iter().flat_map(|run| self.evictable.run(*run));
        keys.take(usize::try_from(SAMPLE_MAX).unwrap_or(usize::MAX)).filter_map(candidate).collect()
    }

    /// Returns the traits of a key.
    pub(crate) fn traits(&self, key: &Key) -> Traits {
        self.traits.get(key).copied().unwrap_or_default()
    }

    /// Returns the record of a key that has expired, if it is kept for readers who wait for a load.
    pub(crate) fn get_stale(&self, now: u64, key: &Key) -> Option<&Record> {
        self.by_key.get(key).filter(|record| {
            self.has_expired(now, record) && !self.is_due_for_removal(now, key, record)
        })
    }

    fn is_due_for_removal(&self, now: u64, key: &Key, record: &Record) -> bool {
        self.has_expired(now, record)
            && self.has_expired(now.saturating_sub(self.traits(key).stale_ms), record)
    }

    /// Returns when the next record is due for removal.
    pub(crate) fn next_due(&self) -> Option<u64> {
        self.next_expiring_key().map(|(until, _)| until)
    }

    fn next_expiring_key(&self) -> Option<(u64, &Key)> {
        let firsts =
            [(&self.due, self.skipped), (&self.due_absolute, self.clock)].map(|(due, ahead)| {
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
        self.get(now, key).map(|record| record.last).or_else(|| self.last_delete(now, key))
    }

    /// Returns the write that has deleted a key, if that was recently.
    pub(super) fn last_delete(&self, now: u64, key: &Key) -> Option<LastWrite> {
        self.gone.get(key).filter(|gone| gone.until > now).map(|gone| gone.last)
    }

    /// Returns the number of existing keys, including expired keys whose value is still kept.
    pub(crate) fn count(&self, now: u64) -> u64 {
        let over = self.due.count_while(|(until, _)| until.saturating_sub(self.skipped) <= now)
            + self.due_absolute.count_while(|(until, _)| until.saturating_sub(self.clock) <= now);
        u64::try_from(self.by_key.len().saturating_sub(over)).unwrap_or(u64::MAX)
    }

    /// Inserts or replaces the record of a key, and updates the indexes.
    pub(crate) fn put(&mut self, key: Key, record: &Record, traits: Traits) {
        let mut replaced = None;
        self.update(key, traits, |before| {
            replaced = before.and_then(|before| before.collection);
            Some(record.clone())
        });
        self.dropped.0.extend(replaced);
    }

    /// Adds a record to the indexes and the size counters.
    fn add_to_indexes(&mut self, key: &Key, record: &mut Record, traits: Traits) {
        record.is_evictable = self.evictable.selects(key, record, traits);
        self.remove_tombstone(key);
        self.sizes.add(key, record, traits);
        self.databases.add(key, record);
        for tag in record.value.tags.iter() {
            self.by_tag.insert((tag.clone(), Some(key.clone())));
        }
        if let Some(until) = record.until {
            self.expiry_index_mut(record)
                .insert((until.saturating_add(traits.stale_ms), key.clone()), ());
        }
        if record.is_evictable {
            self.evictable.insert(key, record.version);
        }
        if traits != Traits::default() {
            self.traits.insert(key.clone(), traits);
        }
    }

    /// Removes the record of a key, and updates the indexes.
    pub(crate) fn remove(&mut self, key: &Key) {
        if let Some(record) = self.by_key.remove(key) {
            self.remove_from_indexes(key, &record);
            self.touched.add(key);
            self.removed.add(key, Trace::of_record(&record));
            self.dropped.0.extend(record.collection);
        }
    }

    /// Replaces the record of a key by a function of it, so that a collection changes in place.
    pub(super) fn update(
        &mut self,
        key: Key,
        traits: Traits,
        change: impl FnOnce(Option<Record>) -> Option<Record>,
    ) {
        // Reuse the stored key, so that the map and the indexes share one allocation for it.
        let stored = self.by_key.get_key_value_mut(&key);
        let (key, before) =
            stored.map_or((key, None), |(key, it)| (key.clone(), Some(std::mem::take(it))));
        if let Some(before) = &before {
            self.remove_from_indexes(&key, before);
        }
        self.touched.add(&key);
        let Some(mut record) = change(before) else { return drop(self.by_key.remove(&key)) };
        self.add_to_indexes(&key, &mut record, traits);
        self.by_key.insert(key, record);
    }

    /// Removes a record from the indexes and the size counters.
    fn remove_from_indexes(&mut self, key: &Key, record: &Record) {
        let traits = self.traits.remove(key).unwrap_or_default();
        self.sizes.subtract(key, record, traits);
        self.databases.subtract(key, record);
        for tag in record.value.tags.iter() {
            self.by_tag.remove(&(tag.clone(), Some(key.clone())));
        }
        if let Some(until) = record.until {
            self.expiry_index_mut(record)
                .remove(&(until.saturating_add(traits.stale_ms), key.clone()));
        }
        if record.is_evictable {
            self.evictable.remove(key, record.version);
        }
    }

    /// Remembers the write that deleted a key.
    pub(crate) fn add_tombstone(&mut self, now: u64, key: &Key, last: LastWrite) {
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
    pub(crate) fn last_tombstone_number(&self) -> u64 {
        self.gone_order.last_key_value().map_or(0, |(number, _)| *number)
    }

    fn remove_tombstone(&mut self, key: &Key) {
        if let Some(gone) = self.gone.remove(key) {
            self.gone_order.remove(&gone.number);
        }
    }

    /// Removes an expired key.
    pub(crate) fn remove_if_expired(&mut self, now: u64, key: &Key) {
        if self.by_key.get(key).is_some_and(|record| self.has_expired(now, record)) {
            self.remove(key);
            self.expired = self.expired.saturating_add(1);
        }
    }

    /// Removes up to `most` expired keys, and up to `most` expired tombstones.
    pub(crate) fn sweep(&mut self, now: u64, most: usize) {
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
