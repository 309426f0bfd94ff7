//! The memory that keys take in a node. `tests/bench evict` compares these figures with the resident size.
//!
//! They decide which writes fit, so all nodes must use the same ones: a change needs a new format.

use super::op::{Key, Value};
use crate::limits::memory::{SHARED, allocated};

/// Numbers are counted with their largest size, so that an increment needs no room.
const NUMBER: usize = 20;
/// A record, its places in the tree and in the order of eviction, and the counters of its uses.
const RECORD: u64 = 300;
/// The entry in the order of expiry.
const EXPIRY: u64 = 70;
/// The entry in the index of tags, and the place in the list of the key.
const TAG: u64 = 90;
/// A mark, and its places in the tree and in the order of expiry.
const MARK: u64 = 260;

/// About the memory that a key with a time to live takes besides its name and its value.
pub(super) const ENTRY_OVERHEAD: u64 = RECORD + EXPIRY;

/// The memory of the text of a key.
pub fn of_key(key: &Key) -> u64 {
    allocated(SHARED + key.as_str().len())
}

/// The memory of the bytes and the tags of a value.
pub fn of_value(value: &Value) -> u64 {
    let tags = value.tags.iter().map(|tag| TAG + allocated(SHARED + tag.as_str().len()));
    allocated(SHARED + value.bytes.as_slice().len().max(NUMBER)) + tags.sum::<u64>()
}

/// The memory of a key in the backing store.
pub(super) fn of_record(key: &Key, value: &Value, expires: bool) -> u64 {
    RECORD + of_key(key) + of_value(value) + if expires { EXPIRY } else { 0 }
}

/// The memory of the mark of a key.
pub(super) fn of_mark(key: &Key) -> u64 {
    MARK + of_key(key)
}
