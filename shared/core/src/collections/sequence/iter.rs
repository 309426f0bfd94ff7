//! Iteration over a sequence from any position, in either direction.

use std::{fmt, slice};

use super::Item;
use super::node::{Child, Node, locate};

/// An iterator over the items of a [`Sequence`](super::Sequence).
pub struct Iter<'a, T: Item> {
    /// The unvisited children of each inner node on the path to the current leaf.
    path: Vec<slice::Iter<'a, Child<T>>>,
    leaf: slice::Iter<'a, T>,
    is_backwards: bool,
}

impl<'a, T: Item> Iter<'a, T> {
    pub(super) fn forwards(root: &'a Node<T>, at: usize) -> Self {
        Self::new(root, at, false)
    }

    pub(super) fn backwards(root: &'a Node<T>, at: usize) -> Self {
        Self::new(root, at, true)
    }

    fn new(root: &'a Node<T>, at: usize, is_backwards: bool) -> Self {
        let mut iter = Self { path: Vec::new(), leaf: [].iter(), is_backwards };
        iter.descend(root, at);
        iter
    }

    fn descend(&mut self, node: &'a Node<T>, at: usize) {
        match node {
            Node::Leaf(items) => self.leaf = self.remaining(items, at),
            Node::Inner(children) => {
                let (index, at) = locate(children, at);
                let mut children = self.remaining(children, index);
                if let Some(child) = step(&mut children, self.is_backwards) {
                    self.path.push(children);
                    self.descend(&child.node, at);
                }
            }
        }
    }

    /// Returns the entry at `at`, and those that follow it in the direction of the iterator.
    fn remaining<E>(&self, entries: &'a [E], at: usize) -> slice::Iter<'a, E> {
        let part = if self.is_backwards { entries.get(..=at) } else { entries.get(at..) };
        part.unwrap_or_default().iter()
    }
}

fn step<'a, E>(entries: &mut slice::Iter<'a, E>, is_backwards: bool) -> Option<&'a E> {
    if is_backwards { entries.next_back() } else { entries.next() }
}

impl<'a, T: Item> Iterator for Iter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        loop {
            if let Some(item) = step(&mut self.leaf, self.is_backwards) {
                return Some(item);
            }
            if let Some(child) = step(self.path.last_mut()?, self.is_backwards) {
                self.descend(&child.node, if self.is_backwards { child.count - 1 } else { 0 });
            } else {
                self.path.pop();
            }
        }
    }
}

impl<T: Item> fmt::Debug for Iter<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter").finish_non_exhaustive()
    }
}
