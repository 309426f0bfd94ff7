//! The memory that keys take in a node. `tests/bench evict` compares these figures with the
//! resident size.
//!
//! They decide which writes fit, so all nodes must use the same ones: a change needs a new format.

use super::op::{Key, Value};
use crate::limits::memory::{SHARED, allocated};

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
pub fn of_key(key: &Key) -> u64 {
    allocated(SHARED + key.as_str().len())
}

/// Returns the memory used by the bytes and the tags of a value.
pub fn of_value(value: &Value) -> u64 {
    let tags = value.tags.iter().map(|tag| TAG + allocated(SHARED + tag.as_str().len()));
    allocated(SHARED + value.bytes.as_slice().len().max(NUMBER)) + tags.sum::<u64>()
}

/// Returns the total memory used by a key in the backing store.
pub(super) fn of_record(key: &Key, value: &Value, expires: bool) -> u64 {
    RECORD + of_key(key) + of_value(value) + if expires { EXPIRY } else { 0 }
}

/// Returns the memory used by a key's mark, which holds its fence and its load.
pub(super) fn of_mark(key: &Key) -> u64 {
    MARK + of_key(key)
}
