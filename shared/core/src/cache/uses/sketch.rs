//! Estimates how often keys were used lately, including absent keys.
//!
//! This is a count-min sketch with four rows of 4-bit counters; an update increments only the
//! smallest of the four counters of a key. All four are in the same CPU cache line. After ten times
//! as many samples as entries, all counters are halved, so that old uses lose their weight.

/// Sixty-four bytes with 128 counters: two words with 32 counters for each of the four rows.
#[derive(Debug, Clone, Copy)]
#[repr(align(64))]
struct Block([u64; 8]);

/// The value at which a counter saturates.
const MAX: u64 = 15;
/// Entries per block: 16 counters per entry.
const ENTRIES_PER_BLOCK: u64 = 8;
/// How many uses are recorded per entry before all counters are halved.
const SAMPLES_PER_ENTRY: u64 = 10;
/// Initial capacity in entries.
const INITIAL_ENTRIES: u64 = 64;
/// The mask that clears the top bit of each counter after a word is shifted right to halve its
/// counters.
const HALVING_MASK: u64 = 0x7777_7777_7777_7777;

/// A count-min sketch of how often keys are used.
#[derive(Debug)]
pub struct Sketch {
    /// The blocks of counters. Their number is a power of two.
    blocks: Vec<Block>,
    /// The highest number of entries so far.
    entries: u64,
    samples: u64,
}

impl Default for Sketch {
    fn default() -> Self {
        let blocks = vec![Block([0; 8]); 8];
        Self { blocks, entries: INITIAL_ENTRIES, samples: 0 }
    }
}

impl Sketch {
    /// Grows the sketch to fit `entries`. Counts are kept: the doubled table repeats the old one,
    /// because the low bits of the hash select the block of a key.
    pub fn ensure_capacity(&mut self, entries: u64) {
        if entries <= self.entries {
            return;
        }
        self.entries = entries;
        while u64::try_from(self.blocks.len()).is_ok_and(|n| n * ENTRIES_PER_BLOCK < entries) {
            self.blocks.extend_from_within(..);
        }
    }

    /// Returns the estimated number of uses, from 0 to 15. The estimate may be too high.
    pub fn count(&self, hash: u64) -> u64 {
        let Some(block) = self.blocks.get(self.block_index(hash)) else { return 0 };
        counters(hash).map(|counter| block.count(counter)).into_iter().min().unwrap_or(0)
    }

    /// Records a use of a key.
    pub fn add(&mut self, hash: u64) {
        let place = self.block_index(hash);
        let Some(block) = self.blocks.get_mut(place) else { return };
        let own = counters(hash);
        let counts = own.map(|counter| block.count(counter));
        let least = counts.into_iter().min().unwrap_or(MAX);
        if least < MAX {
            for (counter, count) in own.into_iter().zip(counts) {
                if count == least {
                    block.increment(counter);
                }
            }
        }
        self.samples += 1;
        if self.samples >= self.entries * SAMPLES_PER_ENTRY {
            self.halve();
        }
    }

    fn halve(&mut self) {
        for word in self.blocks.iter_mut().flat_map(|block| &mut block.0) {
            *word = (*word >> 1) & HALVING_MASK;
        }
        self.samples /= 2;
    }

    fn block_index(&self, hash: u64) -> usize {
        to_index(low_32_bits(hash)) & (self.blocks.len() - 1)
    }
}

impl Block {
    fn count(&self, counter: Counter) -> u64 {
        self.0.get(counter.word).map_or(0, |word| (word >> counter.shift) & MAX)
    }

    fn increment(&mut self, counter: Counter) {
        if let Some(word) = self.0.get_mut(counter.word) {
            *word += 1 << counter.shift;
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Counter {
    word: usize,
    shift: u32,
}

/// Selects a counter per row with five bits of the upper half of the hash; the lower half has
/// selected the block.
fn counters(hash: u64) -> [Counter; 4] {
    let bits = low_32_bits(hash >> 32);
    [0, 1, 2, 3].map(|row: u32| {
        let own = bits >> (row * 5 + 4) & 31;
        Counter { word: to_index(row * 2 + (own >> 4)), shift: (own & 15) * 4 }
    })
}

fn to_index(number: u32) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn low_32_bits(hash: u64) -> u32 {
    u32::try_from(hash & u64::from(u32::MAX)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(key: u64) -> u64 {
        super::super::hash_of(3, &key)
    }

    #[test]
    fn counts_saturate_at_15_and_are_never_too_low() {
        let mut sketch = Sketch::default();
        sketch.ensure_capacity(1_000);
        for key in 0..200 {
            for _ in 0..key % 20 {
                sketch.add(hash(key));
            }
        }
        let over: u64 = (0..200)
            .map(|key| sketch.count(hash(key)).checked_sub((key % 20).min(15)).unwrap())
            .sum();
        assert!(over <= 5, "{over} too many");
    }

    #[test]
    fn growth_keeps_counts() {
        let mut sketch = Sketch::default();
        for _ in 0..9 {
            sketch.add(hash(1));
        }
        for entries in [65, 1_000, 100_000] {
            sketch.ensure_capacity(entries);
            assert_eq!(sketch.count(hash(1)), 9);
        }
        assert_eq!(sketch.blocks.len(), 16_384, "8 bytes an entry, up to a power of two");
    }

    #[test]
    fn counts_are_halved_after_ten_samples_per_entry() {
        let mut sketch = Sketch::default();
        for _ in 0..13 {
            sketch.add(hash(1));
        }
        for key in 0..626 {
            sketch.add(hash(1_000 + key));
        }
        assert_eq!((sketch.count(hash(1)), sketch.samples), (13, 639));
        sketch.add(hash(9_999));
        assert_eq!((sketch.count(hash(1)), sketch.samples), (6, 320));
    }
}
