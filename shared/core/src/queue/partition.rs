//! The partition of a queue, which determines the node in charge.

use crate::protocol::name::Name;

/// Number of partitions of all queues. It can never change, because the names of Redis keys contain
/// the partition.
pub const PARTITIONS: u16 = 256;

/// Returns the partition of a queue: the low 8 bits of the xxh3 hash of its name.
pub fn partition_of(queue: &Name) -> u8 {
    let [.., low] = xxhash_rust::xxh3::xxh3_64(queue.as_str().as_bytes()).to_be_bytes();
    low
}
