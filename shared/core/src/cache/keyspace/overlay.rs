//! The entries of the keys that the writes of one run have looked up or changed.

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Entry;
use crate::cache::op::Key;

/// An entry is `None` if its key has no record.
#[derive(Debug)]
pub(super) struct Overlay {
    /// In the order of the first lookups, so that nothing depends on the hashes.
    entries: Vec<(Key, Option<Entry>)>,
    /// The hash and the position of each entry.
    positions: HashTable<(u64, usize)>,
    /// The position of the last lookup, because a write looks at its key many times.
    last: usize,
    /// Keeps clients from choosing keys whose hashes collide.
    seed: u64,
}

impl Overlay {
    pub(super) const fn new(seed: u64) -> Self {
        Self { entries: Vec::new(), positions: HashTable::new(), last: 0, seed }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &Option<Entry>)> {
        self.entries.iter().map(|(key, entry)| (key, entry))
    }

    /// Returns the position of a key, or else its hash.
    fn find(&self, key: &Key) -> Result<usize, u64> {
        let is_at = |at: usize| self.entries.get(at).is_some_and(|(known, _)| known == key);
        if is_at(self.last) {
            return Ok(self.last);
        }
        let hash = xxh3_64_with_seed(key.as_str().as_bytes(), self.seed);
        let found = self.positions.find(hash, |(known, at)| *known == hash && is_at(*at));
        found.map(|(_, at)| *at).ok_or(hash)
    }

    pub(super) fn contains_key(&self, key: &Key) -> bool {
        self.find(key).is_ok()
    }

    /// Returns the entry of a key that was looked up and has a record.
    pub(super) fn get(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(self.find(key).ok()?)?.1.as_ref()
    }

    #[expect(clippy::indexing_slicing, reason = "no entry is ever removed")]
    pub(super) fn get_or_insert_with(
        &mut self,
        key: &Key,
        load: impl FnOnce() -> Option<Entry>,
    ) -> &mut Option<Entry> {
        self.last = self.find(key).unwrap_or_else(|hash| {
            self.positions.insert_unique(hash, (hash, self.entries.len()), |(hash, _)| *hash);
            self.entries.push((key.clone(), load()));
            self.entries.len() - 1
        });
        &mut self.entries[self.last].1
    }
}
