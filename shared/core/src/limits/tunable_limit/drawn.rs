//! Limits that are derived from a seed, for the tests on one thread.

use std::cell::Cell;
use std::marker::PhantomData;

use super::TunableLimit;

thread_local! {
    /// The active seed of this thread; 0: none.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

impl TunableLimit {
    /// Returns the normal value of the limit, unless a test has overridden it on this thread.
    pub fn get(&self) -> usize {
        match SEED.get() {
            0 => self.usual,
            seed => self.value_for_seed(seed),
        }
    }

    /// Derives the value of this limit from `seed`. A third of all limits keep their normal value,
    /// half are less than 8 above their minimum, and the rest less than 64.
    fn value_for_seed(&self, seed: u64) -> usize {
        let bits = xxhash_rust::xxh3::xxh3_64_with_seed(self.name.as_bytes(), seed);
        let most = match bits % 6 {
            0 | 1 => return self.usual,
            2 => 64,
            _ => 8,
        };
        let above = usize::try_from((bits >> 8) % most).unwrap_or(0);
        (self.least + above).min(self.usual)
    }
}

/// Derives all limits on this thread from a seed, until the returned guard is dropped.
#[must_use]
pub fn override_limits_from_seed(seed: u64) -> LimitOverride {
    let before = SEED.replace(seed.max(1));
    LimitOverride { before, on_this_thread: PhantomData }
}

/// Keeps the derived limits active; dropping it restores the normal values.
#[derive(Debug)]
pub struct LimitOverride {
    before: u64,
    on_this_thread: PhantomData<*const ()>,
}

impl Drop for LimitOverride {
    fn drop(&mut self) {
        SEED.set(self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_lowers_limits_until_the_guard_is_dropped() {
        let bound = TunableLimit::new("test", 2, 1_000);
        let drawn: Vec<usize> = (1..200)
            .map(|seed| {
                let _drawn = override_limits_from_seed(seed);
                bound.get()
            })
            .collect();
        assert!(drawn.iter().all(|value| (2..=1_000).contains(value)));
        assert!(drawn.iter().filter(|value| **value < 10).count() > 60, "{drawn:?}");
        assert!(drawn.contains(&1_000) && drawn.contains(&2), "{drawn:?}");
        assert_eq!(bound.get(), 1_000);
    }
}
