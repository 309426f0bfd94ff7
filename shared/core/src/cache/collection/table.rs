//! The index by name that hashes, sets and sorted sets have in common.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

use crate::cache::op::Bytes;
use crate::collections::sequence::{Item, Iter, Sequence};

/// A hash is also the cursor of a scan, which some clients store in a double.
const HASH_BITS: u32 = 53;

/// Snapshots are sorted by this function, so changing it requires a new format.
fn hash_name(name: &[u8]) -> u64 {
    xxh3_64(name) >> (u64::BITS - HASH_BITS)
}

/// What a table stores with each name.
pub(super) trait Value: Clone {
    /// The size of the value on a 64-bit machine.
    const BYTES: usize;
    /// The [`Item::TREE_BYTES`] of an entry with this value.
    const TREE_BYTES: u64;
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Entry<V> {
    hash: u64,
    pub(super) name: Bytes,
    pub(super) value: V,
}

impl<V> Entry<V> {
    fn new(name: Bytes, value: V) -> Self {
        Self { hash: hash_name(name.as_slice()), name, value }
    }

    fn order(&self) -> (u64, &[u8]) {
        (self.hash, self.name.as_slice())
    }
}

impl<V: Value> Item for Entry<V> {
    type Key = u64;
    const BYTES: usize = 24 + V::BYTES;
    const TREE_BYTES: u64 = V::TREE_BYTES;

    fn key(&self) -> &u64 {
        &self.hash
    }
}

/// A map whose entries are ordered by the hash of their name, and then by name.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(super) struct Table<V: Value>(Sequence<Entry<V>>);

impl<V: Value> Table<V> {
    /// Builds a table from `len` entries in any order. Returns `None` if a name is repeated.
    pub(super) fn from_unsorted(len: usize, all: impl Iterator<Item = (Bytes, V)>) -> Option<Self> {
        // Hashes are uniform, so a bucket sort takes linear time. Each bucket is also freed as soon
        // as its entries are in the tree.
        let bits = (len / 1024 + 1).ilog2();
        let mut buckets = vec![Vec::new(); 1 << bits];
        for (name, value) in all {
            let entry = Entry::new(name, value);
            buckets.get_mut(super::to_usize(entry.hash >> (HASH_BITS - bits)))?.push(entry);
        }
        let sorted = buckets.into_iter().flat_map(|mut bucket| {
            bucket.sort_unstable_by(|a, b| a.order().cmp(&b.order()));
            bucket
        });
        Self::from_sorted(sorted.collect())
    }

    fn from_sorted(entries: Sequence<Entry<V>>) -> Option<Self> {
        entries.iter().is_sorted_by(|a, b| a.order() < b.order()).then_some(Self(entries))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.0.memory_bytes()
    }

    pub(super) fn nth(&self, rank: usize) -> Option<&Entry<V>> {
        self.0.get(rank)
    }

    pub(super) fn iter(&self) -> Iter<'_, Entry<V>> {
        self.0.iter()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Entry<V>> {
        self.find(hash_name(name), name).1
    }

    /// Returns the position that a name has or would get, and its entry if it exists.
    fn find(&self, hash: u64, name: &[u8]) -> (usize, Option<&Entry<V>>) {
        let mut low = self.0.partition_point(|other| *other < hash);
        let first = self.0.get(low).filter(|entry| entry.hash == hash);
        if first.is_none_or(|entry| entry.name.as_slice() == name) {
            return (low, first);
        }
        // The hash function is public, so many names can collide, and a linear search will not do.
        let mut high = self.0.partition_point(|other| *other <= hash);
        while low < high {
            let middle = low.midpoint(high);
            if self.0.get(middle).is_some_and(|entry| entry.name.as_slice() < name) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        (low, self.0.get(low).filter(|entry| entry.order() == (hash, name)))
    }

    /// Passes the entry of a name to `decide`, and stores the value that it returns, if any. An
    /// existing entry keeps the allocation of its name.
    pub(super) fn upsert(
        &mut self,
        name: &Bytes,
        decide: impl FnOnce(Option<&Entry<V>>) -> Option<V>,
    ) {
        let hash = hash_name(name.as_slice());
        let (at, existing) = self.find(hash, name.as_slice());
        let Some(value) = decide(existing) else { return };
        if let Some(existing) = existing {
            self.0.replace(at, Entry { hash, name: existing.name.clone(), value });
        } else {
            self.0.insert(at, Entry { hash, name: name.clone(), value });
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Entry<V>> {
        let (at, existing) = self.find(hash_name(name), name);
        existing?;
        self.0.remove(at)
    }

    /// Returns the next cursor, or 0 at the end, and a page of entries from the hash `cursor` on.
    /// The page exceeds `count` only to hold one entry, or all that share its last hash.
    pub(super) fn scan<'a, T>(
        &'a self,
        cursor: u64,
        count: usize,
        project: impl Fn(&'a Entry<V>) -> T,
    ) -> (u64, Vec<T>) {
        let (mut page, mut last_hash) = (Vec::new(), None);
        for entry in self.0.iter_from(self.0.partition_point(|hash| *hash < cursor)) {
            if page.len() >= count && last_hash.is_some_and(|last| last < entry.hash) {
                return (entry.hash, page);
            }
            last_hash = Some(entry.hash);
            page.push(project(entry));
        }
        (0, page)
    }
}

impl<V: Value> Default for Table<V> {
    fn default() -> Self {
        Self(Sequence::default())
    }
}

impl<V: Value> fmt::Debug for Table<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<V: Serialize> Serialize for Entry<V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (&self.name, &self.value).serialize(to)
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Entry<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Deserialize::deserialize(from).map(|(name, value)| Self::new(name, value))
    }
}

impl<'de, V: Value + Deserialize<'de>> Deserialize<'de> for Table<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::from_sorted(Sequence::deserialize(from)?)
            .ok_or_else(|| D::Error::custom("the names of a collection are unsorted or repeated"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a table in which 40 even names share each of the hashes 0, 1 and 2.
    fn colliding() -> Table<()> {
        let entry = |hash, name: u8| Entry { hash, name: vec![name * 2].into(), value: () };
        Table((0..3).flat_map(|hash| (0..40).map(move |name| entry(hash, name))).collect())
    }

    #[test]
    fn names_with_equal_hashes_are_told_apart() {
        let table = colliding();
        for name in 0..=80_u8 {
            let (at, entry) = table.find(1, &[name]);
            assert_eq!(at, 40 + usize::from(name.div_ceil(2)));
            assert_eq!(entry.is_some(), name < 80 && name % 2 == 0);
        }
    }

    #[test]
    fn a_page_never_splits_equal_hashes() {
        let table = colliding();
        assert_eq!(table.scan(0, 0, |entry| entry.hash), (1, vec![0; 40]));
        assert_eq!(table.scan(1, 40, |entry| entry.hash), (2, vec![1; 40]));
        assert_eq!(table.scan(2, 1, |entry| entry.hash), (0, vec![2; 40]));
    }

    #[test]
    fn the_hash_function_is_fixed() {
        assert_eq!(hash_name(b""), 0x2d06_8005_38d3_94c2 >> 11);
    }
}
