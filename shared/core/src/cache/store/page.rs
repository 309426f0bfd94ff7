//! Listing the entries of a shard.

use super::shard::Shard;
use super::slab::{Segment, to_index};

/// An entry as it appears in a listing of the shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryView<'a, K, V> {
    /// The entry's slot, which never changes.
    pub slot: u32,
    /// The entry's key.
    pub key: &'a K,
    /// The entry's value.
    pub value: &'a V,
    /// The entry's size, including overhead.
    pub weight: u64,
    /// The entry's segment in the eviction policy.
    pub segment: Segment,
    /// Estimated number of recent uses, 0 to 15; 0 with LRU.
    pub frequency: u64,
}

/// One page of a listing of the shard's entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<'a, K, V> {
    /// Entries, sorted by slot.
    pub entries: Vec<EntryView<'a, K, V>>,
    /// The slot at which the next page starts, or `None` if this is the last page.
    pub next: Option<u32>,
}

impl<K, V> Shard<K, V> {
    /// Returns all entries from this slot on.
    pub fn entries_from(&self, slot: u32) -> impl Iterator<Item = EntryView<'_, K, V>> {
        self.slab.slots().iter().skip(to_index(slot)).zip(slot..).filter_map(|(held, slot)| {
            let entry = held.entry.as_ref()?;
            Some(EntryView {
                slot,
                key: &entry.key,
                value: &entry.value,
                weight: held.weight,
                segment: held.segment,
                frequency: self.frequency(slot),
            })
        })
    }

    /// Returns at most `limit` entries from this slot on. The first page starts at slot 0.
    ///
    /// # Consistency
    /// An entry that exists during the whole listing is listed exactly once, whatever happens to
    /// other entries meanwhile.
    pub fn page(&self, from_slot: u32, limit: usize) -> Page<'_, K, V> {
        let mut rest = self.entries_from(from_slot);
        let entries: Vec<_> = rest.by_ref().take(limit).collect();
        Page { entries, next: rest.next().map(|entry| entry.slot) }
    }
}
