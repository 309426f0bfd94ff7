//! Counts how often this node's clients use each key.

use dsync_core::cache::op::Key;
use dsync_core::cache::uses::{Sketch, hash_of};
use parking_lot::Mutex;

/// The number of sketches. Each has its own lock, so that the threads of clients rarely meet.
const SHARDS: u64 = 16;

/// Estimates of the recent uses of keys.
#[derive(Debug)]
pub(crate) struct UseCounts {
    shards: Box<[Mutex<Sketch>]>,
    seed: u64,
}

impl UseCounts {
    /// `seed` keeps clients from choosing keys whose hashes collide.
    pub(super) fn new(seed: u64) -> Self {
        Self { shards: (0..SHARDS).map(|_| Mutex::default()).collect(), seed }
    }

    /// Grows the sketches to fit this many keys.
    pub(super) fn ensure_capacity(&self, keys: u64) {
        self.shards.iter().for_each(|shard| shard.lock().ensure_capacity(keys / SHARDS));
    }

    pub(crate) fn record(&self, key: &str) {
        self.with_sketch(key, Sketch::add);
    }

    pub(crate) fn counts(&self, keys: &[Key]) -> Vec<u8> {
        let count = |key: &Key| self.with_sketch(key.as_str(), |sketch, hash| sketch.count(hash));
        keys.iter().map(|key| u8::try_from(count(key).unwrap_or(0)).unwrap_or(u8::MAX)).collect()
    }

    fn with_sketch<T>(&self, key: &str, act: impl FnOnce(&mut Sketch, u64) -> T) -> Option<T> {
        let hash = hash_of(self.seed, key);
        // A sketch does not use the highest bits of the hash.
        let shard = self.shards.get(usize::try_from(hash >> 60).ok()?)?;
        Some(act(&mut shard.lock(), hash))
    }
}
