//! Decides which Redis databases are *exempt* from eviction.
//!
//! A collection without a time to live may be a job queue or an index of tags, and its owner may
//! keep the jobs in strings beside it. So nothing is evicted from a database that holds one.

use super::op::Key;
use crate::resp::keys::{self, DATABASES};

/// The number of databases.
pub(super) const COUNT: usize = 16;
const _: () = assert!(DATABASES == 16);

/// Exempt databases cannot grow once they and the pins use this percentage of the limit. The rest
/// is left for draining them, and for the other databases.
pub const EXEMPT_PERCENT: u64 = 90;
/// The higher share for transactions that write only hashes, sets and sorted sets. A worker records
/// there the job that it has just popped, and loses the job if that is refused. The share is above
/// the level at which a full cache evicts, so that an `HSET` can precede its `EXPIRE`.
pub(super) const RESERVE_PERCENT: u64 = 98;
/// The share for all writes while the `EXPIRE` of every collection may still follow. It is above the
/// level at which a full cache evicts, and leaves a part of the reserve to workers.
pub(super) const NEWLY_EXEMPT_PERCENT: u64 = 96;
/// For how long after the creation of a collection its `EXPIRE` is expected.
pub(super) const NEW_COLLECTION_MS: u64 = 1_000;

/// Returns the database that a key counts for.
pub(super) fn database_of(key: &Key) -> usize {
    keys::database_of(key.as_str()).map_or(0, usize::from)
}

/// A set of exempt databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Exempt(pub(super) u16);

impl Exempt {
    pub(super) const NONE: Self = Self(0);

    pub(super) const fn contains(self, db: usize) -> bool {
        self.0 >> db & 1 == 1
    }
}

/// What each database holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Tallies {
    /// The memory used by keys that are not pinned.
    pub(super) unpinned: [u64; COUNT],
    /// The number of collections without a time to live.
    pub(super) lasting: [u64; COUNT],
}

impl Tallies {
    pub(super) fn exempt(&self) -> Exempt {
        Exempt(self.lasting.iter().rev().fold(0, |set, count| set << 1 | u16::from(*count > 0)))
    }

    /// Returns the memory used by the keys of some databases that are not pinned.
    pub(super) fn bytes_of(&self, exempt: Exempt) -> u64 {
        self.unpinned.iter().enumerate().filter(|(db, _)| exempt.contains(*db)).map(|it| it.1).sum()
    }
}

/// The beginning of every [`full_message`].
pub const DATABASE_IS_FULL: &str = "the cache is full, and evicts nothing from this Redis database";

/// Explains why a database cannot grow, given the collection that makes it exempt.
pub fn full_message(collection: Option<&Key>) -> String {
    let name =
        collection.map_or_else(|| "a collection".to_owned(), |key| format!("the collection {key}"));
    format!(
        "{DATABASE_IS_FULL}, because {name} has no time to live: keep cached values in another \
         database than queues, or raise CACHE_MEMORY_BYTES"
    )
}
