//! The records that were removed lately, by which `WATCH` notices that a missing key was created
//! and removed again.

use std::collections::VecDeque;

use crate::cache::op::Key;
use crate::cache::uses::hash_of;
use crate::limits::tunable_limit::TunableLimit;

/// Number of removed records that are remembered.
static REMOVED_MAX: TunableLimit = TunableLimit::new("cache: removed keys", 1, 65_536);

/// Each replica keeps this outside of its snapshots, so all instances compare equal.
#[derive(Debug, Clone, Default)]
pub(in crate::cache) struct Removed {
    /// Oldest first.
    records: VecDeque<Entry>,
    /// The highest version of a removed record that is not remembered.
    forgotten: u64,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    key_hash: u64,
    version: u64,
    /// The highest version of this entry and all earlier ones.
    highest: u64,
}

impl PartialEq for Removed {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Removed {}

impl Removed {
    pub(super) fn add(&mut self, key: &Key, version: u64) {
        let highest = self.records.back().map_or(version, |last| last.highest.max(version));
        if self.records.len() >= REMOVED_MAX.get()
            && let Some(oldest) = self.records.pop_front()
        {
            self.forget_up_to(oldest.version);
        }
        self.records.push_back(Entry { key_hash: hash_of(0, key.as_str()), version, highest });
    }

    pub(in crate::cache) fn forget_up_to(&mut self, version: u64) {
        self.forgotten = self.forgotten.max(version);
    }

    /// Returns whether the key may have had a record with a version above `version`, and the number
    /// of entries that were examined.
    pub(in crate::cache) fn may_have_existed_after(
        &self,
        key: &Key,
        version: u64,
    ) -> (bool, usize) {
        let first = self.records.partition_point(|entry| entry.highest <= version);
        let key_hash = hash_of(0, key.as_str());
        let is_match = |entry: &Entry| entry.key_hash == key_hash && entry.version > version;
        let may_have = self.forgotten > version || self.records.range(first..).any(is_match);
        (may_have, self.records.len() - first)
    }
}
