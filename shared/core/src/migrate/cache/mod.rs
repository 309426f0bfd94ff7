//! Reads what the cache of formats 1 to 6 stored, in a Raft log or in Redis.

mod commands;
mod directory;
pub mod ordered;
pub mod redis;
mod write;

pub(crate) use self::directory::merged_write_ends_with;
pub use self::directory::{
    Directory, Member, Merged, ORDERED_RUN, Session, View, WritePayload, Writer, partition_of,
};
pub(crate) use self::write::LOCK_BYTES_MAX;
