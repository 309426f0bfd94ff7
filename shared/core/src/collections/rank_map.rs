//! An ordered map with fast access to its n-th key. In an ordinary map, a page at a large offset
//! needs a scan of all keys before it.

use std::collections::VecDeque;
use std::fmt;

/// Maximum keys per block: at this size, shifting them takes no longer than the search.
const BLOCK: usize = 512;
/// A block with fewer keys is merged with a neighbour, if both fit into one.
const NARROW: usize = BLOCK / 4;

type Block<K, V> = VecDeque<(K, V)>;

/// The map: its keys in order, cut into blocks of which none is empty.
#[derive(Clone)]
pub(crate) struct RankMap<K, V> {
    blocks: VecDeque<Block<K, V>>,
    len: usize,
}

impl<K, V> RankMap<K, V> {
    /// Number of keys.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// There is nothing in it.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The lowest key.
    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.blocks.front()?.front().map(pair)
    }

    /// The highest key.
    pub(crate) fn last(&self) -> Option<(&K, &V)> {
        self.blocks.back()?.back().map(pair)
    }

    /// All keys, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.blocks.iter().flatten().map(pair)
    }

    /// The keys after the first `skip`, in order.
    pub(crate) fn ranks_from(&self, mut skip: usize) -> impl Iterator<Item = (&K, &V)> {
        let full = |block: &&Block<K, V>| {
            let passed = block.len() <= skip;
            skip -= if passed { block.len() } else { 0 };
            passed
        };
        let blocks = self.blocks.iter().take_while(full).count();
        self.blocks.range(blocks..).flatten().skip(skip).map(pair)
    }

    /// Of those at the beginning for which `is_before` holds, and for none behind them: how many.
    pub(crate) fn count_while(&self, is_before: impl Fn(&K) -> bool) -> usize {
        self.count_between(|_| false, is_before)
    }

    /// Counts the keys for which `is_before_end` is true but `is_before_first` is false.
    pub(crate) fn count_between(
        &self,
        is_before_first: impl Fn(&K) -> bool,
        is_before_end: impl Fn(&K) -> bool,
    ) -> usize {
        let (from, passed) = self.end_of(is_before_first);
        let (block, at) = self.end_of(is_before_end);
        self.blocks.range(from..block).map(VecDeque::len).sum::<usize>() + at - passed
    }

    /// The keys after those, in order.
    pub(crate) fn ranks_past(
        &self,
        is_before: impl Fn(&K) -> bool,
    ) -> impl Iterator<Item = (&K, &V)> {
        let (block, at) = self.end_of(is_before);
        self.blocks.range(block..).flatten().skip(at).map(pair)
    }

    /// The index of the first key for which the predicate is false, which is in that block or
    /// begins the next one.
    fn end_of(&self, is_before: impl Fn(&K) -> bool) -> (usize, usize) {
        let begins = |block: &Block<K, V>| block.front().is_some_and(|(key, _)| is_before(key));
        let block = self.blocks.partition_point(begins).saturating_sub(1);
        let at = self.blocks.get(block).map_or(0, |all| all.partition_point(|(k, _)| is_before(k)));
        (block, at)
    }
}

impl<K: Ord, V> RankMap<K, V> {
    /// The block that the key belongs to, and its index or insertion point there.
    fn find(&self, key: &K) -> (usize, Result<usize, usize>) {
        // Most keys enter at the end, and leave at the beginning.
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

    /// The value of a key.
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let (place, at) = self.find(key);
        self.blocks.get(place)?.get(at.ok()?).map(|(_, value)| value)
    }

    /// The key is there.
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
            // Keys often come in order, at either end: then the others stay in a full block.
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

    /// Takes a key out; gives its value.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (place, at) = self.find(key);
        let block = self.blocks.get_mut(place)?;
        let (_, value) = block.remove(at.ok()?)?;
        self.len -= 1;
        let left = block.len();
        if left == 0 {
            self.blocks.remove(place);
        } else if left < NARROW && !self.join(place) && place > 0 {
            self.join(place - 1);
        }
        Some(value)
    }

    /// Puts a block and the next one together, if they fit into one.
    fn join(&mut self, place: usize) -> bool {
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

fn pair<K, V>((key, value): &(K, V)) -> (&K, &V) {
    (key, value)
}

impl<K, V> Default for RankMap<K, V> {
    fn default() -> Self {
        Self { blocks: VecDeque::new(), len: 0 }
    }
}

/// Wherever they are cut.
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

    /// What is looked at to find a place: all blocks, and one of them.
    fn steps(map: &RankMap<u64, u64>) -> usize {
        assert!(map.blocks.iter().all(|block| (1..=BLOCK).contains(&block.len())));
        map.blocks.len() + BLOCK
    }

    #[test]
    fn it_is_a_map_and_knows_the_rank_of_each_key() {
        let mut map = RankMap::default();
        let mut plain = BTreeMap::new();
        let mut random = 7_u64;
        for step in 0..60_000_u64 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let key = (random >> 33) % 20_000;
            // First it grows, then it shrinks.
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
                assert!(map.ranks_past(|one| *one < key).eq(plain.range(key..)));
                let skip = usize::try_from(key).unwrap() % (plain.len() + 2);
                assert!(map.ranks_from(skip).eq(plain.iter().skip(skip)));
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
    fn a_place_far_behind_is_found_in_few_steps() {
        const KEYS: u64 = 300_000;
        let mut map = RankMap::default();
        (0..KEYS).for_each(|key| map.insert(key, key));
        (1..=KEYS).for_each(|key| map.insert(u64::MAX - key, key));
        assert!(steps(&map) < 2_500, "{}", steps(&map));
        assert_eq!(map.ranks_from(299_999).next(), Some((&299_999, &299_999)));
        // What is left of many does not lie in a block each.
        let gone = (0..KEYS).filter(|key| key % 500 > 0).chain((1..=KEYS).map(|n| u64::MAX - n));
        gone.for_each(|key| assert!(map.remove(&key).is_some()));
        assert_eq!(map.len(), 600);
        assert!(map.blocks.len() < 20, "{}", map.blocks.len());
    }
}
