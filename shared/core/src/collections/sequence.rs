//! A persistent sequence: a B-tree whose inner nodes count the items below them, so that an item
//! is found by its position in O(log n). A clone shares all nodes except the root.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Range;

use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::limits::memory::{allocation_size, records_size};

mod iter;
mod node;
#[cfg(test)]
mod tests;

pub(crate) use iter::Iter;
use node::{Node, WIDTH};

/// An item of a [`Sequence`].
pub trait Item: Clone {
    /// The part of an item that [`Sequence::partition_point`] examines. Inner nodes keep a copy for
    /// each child, so it should be cheap to clone. Unsorted sequences use `()`.
    type Key: Clone;

    /// The memory per item in a large sequence, including spare capacity and inner nodes, as
    /// measured with mimalloc.
    const TREE_BYTES: u64;
    /// The size of an item on a 64-bit machine. Replicas must agree on it, so it is not `size_of`.
    const BYTES: usize;

    /// Returns the key of the item.
    fn key(&self) -> &Self::Key;
}

/// A persistent sequence. A change first copies the nodes on its path that a clone shares.
#[derive(Clone)]
pub struct Sequence<T: Item> {
    /// Stored inline, so that a short sequence takes a single allocation.
    root: Node<T>,
    len: usize,
}

impl<T: Item> Sequence<T> {
    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Estimates the memory of the nodes from the length alone, so that equal sequences agree.
    pub fn memory_bytes(&self) -> u64 {
        match self.len {
            0 => 0,
            // A single leaf, with its typical spare capacity.
            1..=WIDTH => allocation_size((self.len + self.len / 5).min(WIDTH) * T::BYTES),
            _ => records_size(self.len, T::TREE_BYTES),
        }
    }

    /// Returns the item at a position.
    pub fn get(&self, at: usize) -> Option<&T> {
        self.root.get(at)
    }

    /// Returns all items in order.
    pub fn iter(&self) -> Iter<'_, T> {
        self.iter_from(0)
    }

    /// Returns the items from position `at` to the last.
    pub fn iter_from(&self, at: usize) -> Iter<'_, T> {
        Iter::forwards(&self.root, at)
    }

    /// Returns the items from position `at` down to the first. If `at` is past the end, the
    /// iterator starts with the last item.
    pub fn iter_back_from(&self, at: usize) -> Iter<'_, T> {
        Iter::backwards(&self.root, at.min(self.len.saturating_sub(1)))
    }

    /// Returns the number of items whose key satisfies `is_before`. Those items must precede all
    /// others.
    pub fn partition_point(&self, is_before: impl FnMut(&T::Key) -> bool) -> usize {
        self.root.partition_point(is_before)
    }

    /// Inserts an item at a position, or appends it if the position is past the end.
    pub fn insert(&mut self, at: usize, item: T) {
        self.root.insert(at.min(self.len), item);
        self.root.grow();
        self.len += 1;
    }

    /// Inserts an item before all others.
    pub fn push_front(&mut self, item: T) {
        self.insert(0, item);
    }

    /// Appends an item.
    pub fn push_back(&mut self, item: T) {
        self.insert(self.len, item);
    }

    /// Replaces the item at a position and returns it. Does nothing if there is no such item.
    pub fn replace(&mut self, at: usize, item: T) -> Option<T> {
        self.root.replace(at, item)
    }

    /// Removes the item at a position and returns it.
    pub fn remove(&mut self, at: usize) -> Option<T> {
        let item = self.get(at)?.clone();
        self.remove_range(at..at + 1);
        Some(item)
    }

    /// Removes the items that exist in `range`. Takes O(log n), plus the time to free them.
    pub fn remove_range(&mut self, range: Range<usize>) {
        let range = range.start..range.end.min(self.len);
        if !range.is_empty() {
            self.len -= range.len();
            self.root.remove_range(range);
            self.root.shrink();
        }
    }
}

impl<T: Item> Default for Sequence<T> {
    fn default() -> Self {
        Self { root: Node::default(), len: 0 }
    }
}

impl<'a, T: Item> IntoIterator for &'a Sequence<T> {
    type Item = &'a T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}

impl<T: Item> FromIterator<T> for Sequence<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let root = Node::build(items.into_iter());
        Self { len: root.count(), root }
    }
}

impl<T: Item + PartialEq> PartialEq for Sequence<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<T: Item + Eq> Eq for Sequence<T> {}

impl<T: Item> fmt::Debug for Sequence<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} items", self.len)
    }
}

impl<T: Item + Serialize> Serialize for Sequence<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut items = to.serialize_seq(Some(self.len))?;
        self.iter().try_for_each(|item| items.serialize_element(item))?;
        items.end()
    }
}

impl<'de, T: Item + Deserialize<'de>> Deserialize<'de> for Sequence<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(ItemsVisitor(PhantomData))
    }
}

struct ItemsVisitor<T>(PhantomData<T>);

impl<'de, T: Item + Deserialize<'de>> Visitor<'de> for ItemsVisitor<T> {
    type Value = Sequence<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Sequence<T>, A::Error> {
        // The announced length is not trusted: memory is allocated only for items that arrive.
        std::iter::from_fn(|| items.next_element().transpose()).collect()
    }
}
