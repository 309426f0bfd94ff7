//! Hashes of keys.

use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Returns the hash of a key. To distribute keys over shards, use a different seed than in the
/// shards; otherwise the keys of a shard would have similar hashes.
pub fn hash_of<Q: Hash + ?Sized>(seed: u64, key: &Q) -> u64 {
    let mut hasher = Chained(seed);
    key.hash(&mut hasher);
    hasher.0
}

/// Hashes each part with xxh3, using the hash of the previous parts as the seed. The streaming
/// xxh3 of the same crate first initialises half a kilobyte of state, which costs more than hashing
/// a key.
struct Chained(u64);

impl Hasher for Chained {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn borrowed_and_owned_keys_hash_equally() {
        assert_eq!(hash_of(7, "key"), hash_of(7, &String::from("key")));
        assert_eq!(hash_of(7, b"key".as_slice()), hash_of(7, &b"key".to_vec()));
        assert_ne!(hash_of(7, "key"), hash_of(8, "key"));
        assert_ne!(hash_of(7, &("a", "bc")), hash_of(7, &("ab", "c")));
    }
}
