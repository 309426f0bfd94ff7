//! A list of items, addressed by position.

use std::ops::Range;

use serde::{Deserialize, Deserializer, Serialize};

use super::{Footprint, to_usize};
use crate::cache::op::Bytes;
use crate::collections::sequence::{Item, Sequence};

impl Item for Bytes {
    type Key = ();
    const BYTES: usize = 16;
    const TREE_BYTES: u64 = 28;

    fn key(&self) -> &() {
        &()
    }
}

/// A list of items, whose positions start at 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct List {
    items: Sequence<Bytes>,
    #[serde(skip)]
    strings: Footprint,
}

impl List {
    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns the item at a position.
    pub fn get(&self, at: usize) -> Option<&Bytes> {
        self.items.get(at)
    }

    /// Returns the items from position `at` to the last.
    pub fn iter_from(&self, at: usize) -> impl Iterator<Item = &Bytes> {
        self.items.iter_from(at)
    }

    /// Returns the items from position `at` down to the first. If `at` is past the end, the
    /// iterator starts with the last item.
    pub fn iter_back_from(&self, at: usize) -> impl Iterator<Item = &Bytes> {
        self.items.iter_back_from(at)
    }

    pub(super) fn footprint(&self) -> Footprint {
        self.strings.with_nodes(self.items.memory_bytes())
    }

    pub(super) fn insert(&mut self, at: usize, items: &[Bytes]) {
        for (item, at) in items.iter().zip(at.min(self.len())..) {
            self.strings.add(item);
            self.items.insert(at, item.clone());
        }
    }

    pub(super) fn replace(&mut self, at: usize, item: &Bytes) {
        if let Some(previous) = self.items.replace(at, item.clone()) {
            self.strings.subtract(&previous);
            self.strings.add(item);
        }
    }

    pub(super) fn remove_range(&mut self, range: Range<usize>) {
        for item in self.items.iter_from(range.start).take(range.len()) {
            self.strings.subtract(item);
        }
        self.items.remove_range(range);
    }

    pub(super) fn remove_positions(&mut self, positions: &[u64]) {
        let (mut lowest, mut removed) = (0, 0);
        for at in positions.iter().copied().map(to_usize) {
            if at >= lowest {
                let Some(item) = self.items.remove(at - removed) else { return };
                self.strings.subtract(&item);
                (lowest, removed) = (at + 1, removed + 1);
            }
        }
    }
}

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let items = Sequence::deserialize(from)?;
        Ok(Self { strings: Footprint::of(&items), items })
    }
}
