//! An ordered map with fast access to its n-th key. In an ordinary map, a page at a large offset
//! needs a scan of all keys before it.

use std::collections::VecDeque;
use std::fmt;

/// Maximum keys per block: at this size, shifting them takes no longer than the search.
const BLOCK: usize = 512;
/// A block with fewer keys is merged with a neighbour, if both fit into one.
const NARROW: usize = BLOCK / 4;

type Block<K, V> = VecDeque<(K, V)>;

/// An ordered map that stores its entries in a sequence of non-empty blocks.
#[derive(Clone)]
pub(crate) struct RankMap<K, V> {
    blocks: VecDeque<Block<K, V>>,
    len: usize,
}

impl<K, V> RankMap<K, V> {
    /// Returns the number of keys.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the entry with the lowest key.
    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.blocks.front()?.front().map(borrow_entry)
    }

    /// Returns the entry with the highest key.
    pub(crate) fn last(&self) -> Option<(&K, &V)> {
        self.blocks.back()?.back().map(borrow_entry)
    }

    /// Returns all entries in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.blocks.iter().flatten().map(borrow_entry)
    }

    /// Returns the entries after the first `skip`, in key order.
    pub(crate) fn iter_from_rank(&self, mut skip: usize) -> impl Iterator<Item = (&K, &V)> {
        let full = |block: &&Block<K, V>| {
            let passed = block.len() <= skip;
            skip -= if passed { block.len() } else { 0 };
            passed
        };
        let blocks = self.blocks.iter().take_while(full).count();
        self.blocks.range(blocks..).flatten().skip(skip).map(borrow_entry)
    }

    /// Counts the leading keys for which `is_before` is true. It must be false for all later keys.
    pub(crate) fn count_while(&self, is_before: impl Fn(&K) -> bool) -> usize {
        self.count_between(|_| false, is_before)
    }

    /// Counts the keys for which `is_before_end` is true but `is_before_first` is false.
    pub(crate) fn count_between(
        &self,
        is_before_first: impl Fn(&K) -> bool,
        is_before_end: impl Fn(&K) -> bool,
    ) -> usize {
        let (from, passed) = self.partition_position(is_before_first);
        let (block, at) = self.partition_position(is_before_end);
        self.blocks.range(from..block).map(VecDeque::len).sum::<usize>() + at - passed
    }

    /// Returns the entries that follow the leading keys for which `is_before` is true, in key
    /// order.
    pub(crate) fn iter_skip_while(
        &self,
        is_before: impl Fn(&K) -> bool,
    ) -> impl Iterator<Item = (&K, &V)> {
        let (block, at) = self.partition_position(is_before);
        self.blocks.range(block..).flatten().skip(at).map(borrow_entry)
    }

    /// Returns the block and the offset of the first key for which `is_before` is false. The offset
    /// is the block's length if that key is not in the block.
    fn partition_position(&self, is_before: impl Fn(&K) -> bool) -> (usize, usize) {
        let begins = |block: &Block<K, V>| block.front().is_some_and(|(key, _)| is_before(key));
        let block = self.blocks.partition_point(begins).saturating_sub(1);
        let at = self.blocks.get(block).map_or(0, |all| all.partition_point(|(k, _)| is_before(k)));
        (block, at)
    }
}

impl<K: Ord, V> RankMap<K, V> {
    /// Returns the block that the key belongs to, and its index or insertion point there.
    fn find(&self, key: &K) -> (usize, Result<usize, usize>) {
        // Most insertions are at the end and most removals at the beginning, so check both ends
        // first.
        if self.first().is_some_and(|(first, _)| first == key) {
            return (0, Ok(0));
        }
        if let Some(block) = self.blocks.back()
            && block.back().is_some_and(|(last, _)| last < key)
        {
            return (self.blocks.len() - 1, Err(block.len()));
        }
        let begins = |block: &Block<K, V>| block.front().is_some_and(|(first, _)| first <= key);
        let place = self.blocks.partition_point(begins).saturating_sub(1);
        let at = self
            .blocks
            .get(place)
            .map_or(Err(0), |block| block.binary_search_by(|(known, _)| known.cmp(key)));
        (place, at)
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let (place, at) = self.find(key);
        self.blocks.get(place)?.get(at.ok()?).map(|(_, value)| value)
    }

    /// Returns whether the map contains `key`.
    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Inserts a value, or replaces the existing one.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        let (place, at) = self.find(&key);
        let Some(block) = self.blocks.get_mut(place) else {
            self.blocks.push_back([(key, value)].into());
            self.len = 1;
            return;
        };
        let at = match at {
            Ok(at) => {
                if let Some(known) = block.get_mut(at) {
                    known.1 = value;
                }
                return;
            }
            Err(at) => at,
        };
        if block.len() == block.capacity() {
            // Grow in small steps. Doubling the capacity would leave half of a large map unused.
            block.reserve_exact(block.len().min(NARROW));
        }
        block.insert(at, (key, value));
        self.len += 1;
        if block.len() > BLOCK {
            // Keys often arrive in order, at either end. Splitting off only the new key then leaves
            // a full block.
            let cut = match at {
                0 => 1,
                BLOCK => BLOCK,
                _ => BLOCK / 2,
            };
            let behind = block.split_off(cut);
            block.shrink_to_fit();
            self.blocks.insert(place + 1, behind);
        }
    }

    /// Removes a key, and returns its value.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (place, at) = self.find(key);
        let block = self.blocks.get_mut(place)?;
        let (_, value) = block.remove(at.ok()?)?;
        self.len -= 1;
        let left = block.len();
        if left == 0 {
            self.blocks.remove(place);
        } else if left < NARROW && !self.merge_with_next(place) && place > 0 {
            self.merge_with_next(place - 1);
        }
        Some(value)
    }

    /// Merges a block with the next one if they fit into one block. Returns whether it did.
    fn merge_with_next(&mut self, place: usize) -> bool {
        let width = |place| self.blocks.get(place).map_or(BLOCK, VecDeque::len);
        if width(place) + width(place + 1) > BLOCK {
            return false;
        }
        if let Some(mut next) = self.blocks.remove(place + 1)
            && let Some(block) = self.blocks.get_mut(place)
        {
            block.append(&mut next);
        }
        true
    }
}

fn borrow_entry<K, V>((key, value): &(K, V)) -> (&K, &V) {
    (key, value)
}

impl<K, V> Default for RankMap<K, V> {
    fn default() -> Self {
        Self { blocks: VecDeque::new(), len: 0 }
    }
}

/// Compares the entries, regardless of how they are split into blocks.
impl<K: PartialEq, V: PartialEq> PartialEq for RankMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for RankMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for RankMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Returns an upper bound on the steps needed to find a rank: one per block, and one per key of
    /// a full block.
    fn max_lookup_steps(map: &RankMap<u64, u64>) -> usize {
        assert!(map.blocks.iter().all(|block| (1..=BLOCK).contains(&block.len())));
        map.blocks.len() + BLOCK
    }

    #[test]
    fn lookups_and_ranks_match_a_btree_map() {
        let mut map = RankMap::default();
        let mut plain = BTreeMap::new();
        let mut random = 7_u64;
        for step in 0..60_000_u64 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let key = (random >> 33) % 20_000;
            // The map grows in the first half of the test, and shrinks in the second.
            if random >> 60 < if step < 30_000 { 12 } else { 4 } {
                map.insert(key, step);
                plain.insert(key, step);
            } else {
                assert_eq!(map.remove(&key), plain.remove(&key));
            }
            if step % 1_000 == 0 {
                assert!(map.iter().eq(&plain));
                assert_eq!((map.len(), map.is_empty()), (plain.len(), plain.is_empty()));
                assert_eq!(
                    (map.first(), map.last()),
                    (plain.first_key_value(), plain.last_key_value())
                );
                assert_eq!(map.get(&key), plain.get(&key));
                assert_eq!(map.count_while(|one| *one < key), plain.range(..key).count());
                assert!(map.iter_skip_while(|one| *one < key).eq(plain.range(key..)));
                let skip = usize::try_from(key).unwrap() % (plain.len() + 2);
                assert!(map.iter_from_rank(skip).eq(plain.iter().skip(skip)));
            }
        }
        let same: RankMap<u64, u64> = {
            let mut other = RankMap::default();
            for (key, value) in &plain {
                other.insert(*key, *value);
            }
            other
        };
        assert_eq!(map, same, "wherever it is cut");
    }

    #[test]
    fn high_rank_is_found_in_few_steps() {
        const KEYS: u64 = 300_000;
        let mut map = RankMap::default();
        (0..KEYS).for_each(|key| map.insert(key, key));
        (1..=KEYS).for_each(|key| map.insert(u64::MAX - key, key));
        assert!(max_lookup_steps(&map) < 2_500, "{}", max_lookup_steps(&map));
        assert_eq!(map.iter_from_rank(299_999).next(), Some((&299_999, &299_999)));
        // After most keys are removed, the sparse blocks must have been merged.
        let gone = (0..KEYS).filter(|key| key % 500 > 0).chain((1..=KEYS).map(|n| u64::MAX - n));
        gone.for_each(|key| assert!(map.remove(&key).is_some()));
        assert_eq!(map.len(), 600);
        assert!(map.blocks.len() < 20, "{}", map.blocks.len());
    }
}
