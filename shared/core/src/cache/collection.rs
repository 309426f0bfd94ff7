//! The collections of Redis: hashes, sets, sorted sets and lists.
//!
//! Collections are replicated state, so everything observable depends only on the changes that
//! were applied, and never on the shape of a tree. A clone takes constant time, and a change after
//! a clone copies one path of each tree.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::cache::op::Bytes;
use crate::limits::memory::{SHARED, allocation_size, records_size};

mod change;
mod hash;
mod list;
mod score;
mod set;
mod sorted_set;
mod table;
#[cfg(test)]
mod tests;

pub use change::Change;
pub use hash::Hash;
pub use list::List;
pub use score::Score;
pub use set::Set;
pub use sorted_set::SortedSet;

/// The memory of an empty [`Collection`] on a 64-bit machine, as measured with mimalloc. Replicas
/// must agree on it, so it is not `size_of`.
const COLLECTION_BYTES: usize = 112;

/// The type of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A [`Hash`](struct@Hash).
    Hash,
    /// A [`Set`].
    Set,
    /// A [`SortedSet`].
    SortedSet,
    /// A [`List`].
    List,
}

impl Kind {
    /// Returns the name that the `TYPE` command reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::List => "list",
        }
    }
}

/// The value of a key that holds a collection. Snapshots store it, so only append variants.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Collection {
    /// Fields with values.
    Hash(Hash),
    /// Unique members.
    Set(Set),
    /// Unique members, ordered by their scores.
    SortedSet(SortedSet),
    /// Items addressed by position.
    List(List),
}

impl Collection {
    /// Creates an empty collection.
    pub fn new(kind: Kind) -> Self {
        match kind {
            Kind::Hash => Self::Hash(Hash::default()),
            Kind::Set => Self::Set(Set::default()),
            Kind::SortedSet => Self::SortedSet(SortedSet::default()),
            Kind::List => Self::List(List::default()),
        }
    }

    /// Returns the type of the collection.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Hash(_) => Kind::Hash,
            Self::Set(_) => Kind::Set,
            Self::SortedSet(_) => Kind::SortedSet,
            Self::List(_) => Kind::List,
        }
    }

    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        match self {
            Self::Hash(hash) => hash.len(),
            Self::Set(set) => set.len(),
            Self::SortedSet(set) => set.len(),
            Self::List(list) => list.len(),
        }
    }

    /// Returns whether there are no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of the names, values and scores, in constant time.
    pub fn data_bytes(&self) -> u64 {
        self.footprint().data
    }

    /// Estimates the resident memory of the collection in an `Arc`, in constant time. Equal
    /// collections have equal estimates.
    pub fn memory_bytes(&self) -> u64 {
        allocation_size(SHARED + COLLECTION_BYTES) + self.footprint().memory
    }

    fn footprint(&self) -> Footprint {
        match self {
            Self::Hash(hash) => hash.footprint(),
            Self::Set(set) => set.footprint(),
            Self::SortedSet(set) => set.footprint(),
            Self::List(list) => list.footprint(),
        }
    }

    /// Returns the hash, or `None` for another kind.
    pub fn as_hash(&self) -> Option<&Hash> {
        if let Self::Hash(hash) = self { Some(hash) } else { None }
    }

    /// Returns the set, or `None` for another kind.
    pub fn as_set(&self) -> Option<&Set> {
        if let Self::Set(set) = self { Some(set) } else { None }
    }

    /// Returns the sorted set, or `None` for another kind.
    pub fn as_sorted_set(&self) -> Option<&SortedSet> {
        if let Self::SortedSet(set) = self { Some(set) } else { None }
    }

    /// Returns the list, or `None` for another kind.
    pub fn as_list(&self) -> Option<&List> {
        if let Self::List(list) = self { Some(list) } else { None }
    }

    /// Applies a change. Returns `false`, and changes nothing, if the change is meant for another
    /// kind of collection. Names and positions that do not exist are not an error.
    pub fn apply(&mut self, change: &Change) -> bool {
        match (self, change) {
            (Self::Hash(hash), Change::SetFields(fields)) => hash.set_fields(fields),
            (Self::Hash(hash), Change::Remove(names)) => hash.remove(names),
            (Self::Set(set), Change::AddMembers(members)) => set.add(members),
            (Self::Set(set), Change::Remove(members)) => set.remove(members),
            (Self::SortedSet(set), Change::SetScores(scores)) => set.set_scores(scores),
            (Self::SortedSet(set), Change::Remove(members)) => set.remove(members),
            (Self::SortedSet(set), Change::RemoveRanks { start, count }) => {
                set.remove_range(to_range(*start, *count));
            }
            (Self::List(list), Change::RemoveRanks { start, count }) => {
                list.remove_range(to_range(*start, *count));
            }
            (Self::List(list), Change::Insert { at, items }) => list.insert(to_usize(*at), items),
            (Self::List(list), Change::Replace { at, item }) => list.replace(to_usize(*at), item),
            (Self::List(list), Change::RemovePositions(all)) => list.remove_positions(all),
            _ => return false,
        }
        true
    }
}

impl fmt::Debug for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} elements", self.kind().as_str(), self.len())
    }
}

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn to_range(start: u64, count: u64) -> Range<usize> {
    to_usize(start)..to_usize(start.saturating_add(count))
}

/// Running totals of the size of a collection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Footprint {
    /// The bytes that the user stored.
    data: u64,
    /// The bytes that are allocated for them.
    memory: u64,
}

impl Footprint {
    fn of<'a>(strings: impl IntoIterator<Item = &'a Bytes>) -> Self {
        let mut total = Self::default();
        for string in strings {
            total.add(string);
        }
        total
    }

    fn add(&mut self, string: &Bytes) {
        let len = string.as_slice().len();
        self.data += records_size(len, 1);
        self.memory += allocation_size(SHARED + len);
    }

    fn subtract(&mut self, string: &Bytes) {
        let len = string.as_slice().len();
        self.data -= records_size(len, 1);
        self.memory -= allocation_size(SHARED + len);
    }

    fn with_nodes(self, bytes: u64) -> Self {
        Self { memory: self.memory + bytes, ..self }
    }
}
