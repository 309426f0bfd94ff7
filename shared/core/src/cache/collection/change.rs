//! The changes of collections, as the log stores them.

use serde::{Deserialize, Serialize};

use super::{Kind, Score, to_usize};
use crate::cache::op::Bytes;

/// A change of one collection. The log stores it, so only append variants.
///
/// Elements are applied in order, so the last value of a repeated name wins.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Sets fields of a hash.
    SetFields(Vec<(Bytes, Bytes)>),
    /// Adds members to a set.
    AddMembers(Vec<Bytes>),
    /// Adds members to a sorted set, or changes their scores.
    SetScores(Vec<(Bytes, Score)>),
    /// Removes fields of a hash, or members of a set or sorted set.
    Remove(Vec<Bytes>),
    /// Removes consecutive elements of a list or sorted set.
    RemoveRanks {
        /// The position of the first element, from 0.
        start: u64,
        /// The maximum number of elements.
        count: u64,
    },
    /// Inserts items into a list.
    Insert {
        /// The position that the first item gets. A position past the end appends.
        at: u64,
        /// The items, in the order that they get in the list.
        items: Vec<Bytes>,
    },
    /// Replaces an item of a list, if it exists.
    Replace {
        /// The position of the item.
        at: u64,
        /// The new item.
        item: Bytes,
    },
    /// Removes items of a list. The positions are ascending, and refer to the unchanged list. A
    /// position that does not exceed all earlier ones is ignored.
    RemovePositions(Vec<u64>),
}

impl Change {
    /// Returns the kind of collection that the change creates if its key is missing.
    pub fn creates(&self) -> Option<Kind> {
        match self {
            Self::SetFields(_) => Some(Kind::Hash),
            Self::AddMembers(_) => Some(Kind::Set),
            Self::SetScores(_) => Some(Kind::SortedSet),
            Self::Insert { .. } => Some(Kind::List),
            Self::Remove(_)
            | Self::RemoveRanks { .. }
            | Self::Replace { .. }
            | Self::RemovePositions(_) => None,
        }
    }

    /// Returns whether the change can make a collection larger.
    pub fn adds_data(&self) -> bool {
        self.creates().is_some() || matches!(self, Self::Replace { .. })
    }

    /// Returns the maximum number of elements that the change affects.
    pub fn element_count(&self) -> usize {
        match self {
            Self::SetFields(fields) => fields.len(),
            Self::SetScores(scores) => scores.len(),
            Self::AddMembers(items) | Self::Remove(items) | Self::Insert { items, .. } => {
                items.len()
            }
            Self::RemoveRanks { count, .. } => to_usize(*count),
            Self::Replace { .. } => 1,
            Self::RemovePositions(positions) => positions.len(),
        }
    }

    /// Returns the approximate size of the change in the log, in bytes.
    pub fn size(&self) -> usize {
        // Typical sizes of the variable-length parts of the encoding.
        const HEADER: usize = 8;
        const LENGTH: usize = 2;
        const POSITION: usize = 3;
        let size = |string: &Bytes| LENGTH + string.as_slice().len();
        let elements = match self {
            Self::SetFields(fields) => {
                fields.iter().map(|(name, value)| size(name) + size(value)).sum()
            }
            Self::SetScores(scores) => {
                scores.iter().map(|(member, _)| size(member) + size_of::<Score>()).sum()
            }
            Self::AddMembers(items) | Self::Remove(items) | Self::Insert { items, .. } => {
                items.iter().map(size).sum()
            }
            Self::RemoveRanks { .. } => 0,
            Self::Replace { item, .. } => size(item),
            Self::RemovePositions(positions) => positions.len() * POSITION,
        };
        HEADER + elements
    }
}
