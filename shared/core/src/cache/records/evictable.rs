//! The keys that may be evicted, in the order of their last change.

use std::ops::Bound;

use super::{Record, Records, Traits};
use crate::cache::eviction::{Run, old_key_count};
use crate::cache::op::Key;
use crate::cache::places::Matcher;
use crate::collections::rank_map::RankMap;

/// The order of the evictable keys, and the criterion that selects them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Evictable {
    order: RankMap<(u64, Key), ()>,
    pub(in crate::cache) declared: Matcher,
    /// Whether every key without a pin counts instead, as old logs and the import require.
    pub(in crate::cache) is_by_pins: bool,
    /// Where the keys begin that were classified by an earlier criterion, if there are any.
    unclassified: Option<Bound<Key>>,
}

impl Evictable {
    pub(super) fn new(declared: Matcher) -> Self {
        Self { declared, ..Self::default() }
    }

    pub(super) fn selects(&self, key: &Key, record: &Record, traits: Traits) -> bool {
        if self.is_by_pins {
            !traits.is_pinned
        } else {
            self.declared.is_cached(key, record, traits)
        }
    }

    pub(super) fn insert(&mut self, key: &Key, version: u64) {
        self.order.insert((version, key.clone()), ());
    }

    pub(super) fn remove(&mut self, key: &Key, version: u64) {
        self.order.remove(&(version, key.clone()));
    }

    pub(crate) fn count(&self) -> u64 {
        u64::try_from(self.order.len()).unwrap_or(u64::MAX)
    }

    /// Returns the versions and keys from a rank on, oldest first.
    pub(crate) fn starting_at(&self, rank: u64) -> impl Iterator<Item = &(u64, Key)> {
        self.order.iter_from_rank(usize::try_from(rank).unwrap_or(usize::MAX)).map(|(it, ())| it)
    }

    pub(super) fn run(&self, (first, length): Run) -> impl Iterator<Item = &(u64, Key)> {
        self.starting_at(first).take(usize::try_from(length).unwrap_or(usize::MAX))
    }

    /// Returns the key at this rank in the order in which writes evict keys, with its version.
    ///
    /// Writes do not know how often keys are read. They start with the keys that have just ceased to
    /// be young, because the oldest ones have survived many samples.
    pub(in crate::cache) fn victim(&self, rank: u64) -> Option<&(u64, Key)> {
        let count = Some(self.count()).filter(|count| rank < *count)?;
        self.starting_at((old_key_count(count).saturating_sub(1) + rank) % count).next()
    }
}

impl Records {
    /// Changes which keys are evictable. [`Self::classify`] must then go through them, which would
    /// stall a large cache if it were done at once.
    pub(in crate::cache) fn declare(&mut self, declared: Matcher) {
        if self.evictable.is_by_pins || self.evictable.declared != declared {
            (self.evictable.declared, self.evictable.is_by_pins) = (declared, false);
            self.evictable.unclassified = Some(Bound::Unbounded);
        }
    }

    /// Returns the order of all keys without a pin.
    pub(crate) fn unpinned(&mut self) -> &Evictable {
        if !std::mem::replace(&mut self.evictable.is_by_pins, true) {
            self.evictable.unclassified = Some(Bound::Unbounded);
            self.classify(usize::MAX);
        }
        &self.evictable
    }

    pub(in crate::cache) const fn is_classifying(&self) -> bool {
        self.evictable.unclassified.is_some()
    }

    /// Applies the current criterion to up to `most` more keys.
    pub(in crate::cache) fn classify(&mut self, most: usize) {
        let Some(from) = self.evictable.unclassified.take() else { return };
        let keys = self.by_key.keys_from(from.as_ref().map(Key::as_str));
        let keys: Vec<Key> = keys.take(most).cloned().collect();
        for key in &keys {
            let traits = self.traits(key);
            let is_outdated =
                |it: &&Record| it.is_evictable != self.evictable.selects(key, it, traits);
            if let Some(mut record) = self.by_key.get(key).filter(is_outdated).cloned() {
                self.remove_from_indexes(key, &record);
                self.add_to_indexes(key, &mut record, traits);
                self.by_key.insert(key.clone(), record);
            }
        }
        self.evictable.unclassified =
            keys.last().filter(|_| keys.len() == most).cloned().map(Bound::Excluded);
    }
}
