//! Finds the slot of a key by its hash.
//!
//! Keys are stored only in the slots. The table has 32 bits of each hash, so that it grows without
//! reading the keys.

use hashbrown::HashTable;

#[derive(Debug, Clone, Copy)]
struct Entry {
    tag: u32,
    slot: u32,
}

#[derive(Debug, Default)]
pub(super) struct Index(HashTable<Entry>);

impl Index {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Finds the slot with this hash for which `is_it` is true.
    pub(super) fn find(&self, hash: u64, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let tag = tag_of(hash);
        self.0.find(spread(tag), |entry| entry.tag == tag && is_it(entry.slot)).map(|e| e.slot)
    }

    /// Adds a slot, which must not be in the table.
    pub(super) fn insert(&mut self, hash: u64, slot: u32) {
        let tag = tag_of(hash);
        self.0.insert_unique(spread(tag), Entry { tag, slot }, |entry| spread(entry.tag));
    }

    /// Removes a slot, if it is in the table.
    pub(super) fn remove(&mut self, hash: u64, slot: u32) {
        if let Ok(entry) = self.0.find_entry(spread(tag_of(hash)), |entry| entry.slot == slot) {
            entry.remove();
        }
    }
}

fn tag_of(hash: u64) -> u32 {
    u32::try_from(hash >> 32).unwrap_or(u32::MAX)
}

/// Copies the tag into both halves of a hash, because the hash table picks a bucket by the lowest
/// bits and compares entries by the highest.
fn spread(tag: u32) -> u64 {
    u64::from(tag) << 32 | u64::from(tag)
}
