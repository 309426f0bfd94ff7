//! The memory that keys take in a node. `tests/bench evict` compares these figures with the
//! resident size.
//!
//! Old logs replay by these figures, so those of strings must not change.

use super::op::{Bytes, Key, Value};
use crate::limits::memory::{SHARED, allocation_size};

/// The maximum length of a number. Shorter values count as this long, so that an increment never
/// needs more room.
const NUMBER: usize = 20;
/// Bytes for a record, its entries in the tree and in the eviction order, and its use counters.
const RECORD: u64 = 300;
/// Bytes for a key's entry in the expiry index.
const EXPIRY: u64 = 70;
/// Bytes for a tag's entries in the tag index and in the key's list of tags.
const TAG: u64 = 90;
/// Bytes for a mark, and for its entries in the tree and in the expiry index.
const MARK: u64 = 260;

/// The approximate memory that a key with a time to live uses besides its name and its value.
pub(super) const ENTRY_OVERHEAD: u64 = RECORD + EXPIRY;

/// Returns the memory used by the text of a key.
pub fn key_bytes(key: &Key) -> u64 {
    allocation_size(SHARED + key.as_str().len())
}

/// Returns the memory used by the bytes and the tags of a value.
pub fn value_bytes(value: &Value) -> u64 {
    let tags = value.tags.iter().map(|tag| TAG + allocation_size(SHARED + tag.as_str().len()));
    allocation_size(SHARED + value.bytes.as_slice().len().max(NUMBER)) + tags.sum::<u64>()
}

/// Returns the memory used by the whole name of a shortened key.
pub(super) fn name_bytes(name: &Bytes) -> u64 {
    allocation_size(2 * SHARED) + allocation_size(SHARED + name.as_slice().len())
}

/// Returns the total memory used by a key in the store.
pub(super) fn record_bytes(key: &Key, value: &Value, expires: bool) -> u64 {
    RECORD + key_bytes(key) + value_bytes(value) + if expires { EXPIRY } else { 0 }
}

/// Returns the memory used by a key's mark, which holds its fence and its load.
pub(super) fn mark_bytes(key: &Key) -> u64 {
    MARK + key_bytes(key)
}
