//! Iterators over a tree.

use std::borrow::Borrow;
use std::ops::Bound;
use std::sync::Arc;
use std::{slice, vec};

use super::node::{Node, Sibling, child, child_index};

/// Iterates over keys and values, sorted.
pub(crate) struct Iter<'a, K, V> {
    /// The remaining nodes after the current leaf, for each level.
    above: Vec<slice::Iter<'a, Sibling<K, V>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iter<'a, K, V> {
    pub(super) fn new(root: Option<&'a Node<K, V>>) -> Self {
        let mut iter = Self { above: Vec::new(), leaf: [].iter() };
        if let Some(root) = root {
            iter.descend_to_first_leaf(root);
        }
        iter
    }

    fn descend_to_first_leaf(&mut self, mut node: &'a Node<K, V>) {
        loop {
            match node {
                Node::Leaf(items) => {
                    self.leaf = items.iter();
                    return;
                }
                Node::Inner { first, rest } => {
                    self.above.push(rest.iter());
                    node = first;
                }
            }
        }
    }

    pub(super) fn from<Q: Ord + ?Sized>(root: Option<&'a Node<K, V>>, from: Bound<&Q>) -> Self
    where
        K: Borrow<Q>,
    {
        let (Bound::Included(key) | Bound::Excluded(key)) = from else { return Self::new(root) };
        let mut iter = Self::new(None);
        let Some(mut node) = root else { return iter };
        loop {
            match node {
                Node::Leaf(items) => {
                    let excluded = matches!(from, Bound::Excluded(_));
                    let begin = items.partition_point(|(known, _)| {
                        let order = Borrow::<Q>::borrow(known).cmp(key);
                        order.is_lt() || (excluded && order.is_eq())
                    });
                    iter.leaf = items.get(begin..).unwrap_or_default().iter();
                    return iter;
                }
                Node::Inner { first, rest } => {
                    let place = child_index(rest, key);
                    iter.above.push(rest.get(place..).unwrap_or_default().iter());
                    node = child(first, rest, place);
                }
            }
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            match self.above.last_mut()?.next() {
                Some((_, node)) => self.descend_to_first_leaf(node),
                None => drop(self.above.pop()),
            }
        }
    }
}

/// Iterates over the keys and values of an owned tree, in key order.
pub(crate) struct IntoIter<K, V> {
    above: Vec<vec::IntoIter<Sibling<K, V>>>,
    leaf: vec::IntoIter<(K, V)>,
}

impl<K: Clone, V: Clone> IntoIter<K, V> {
    pub(super) fn new(root: Option<Arc<Node<K, V>>>) -> Self {
        let mut iter = Self { above: Vec::new(), leaf: Vec::new().into_iter() };
        if let Some(root) = root {
            iter.descend_to_first_leaf(root);
        }
        iter
    }

    fn descend_to_first_leaf(&mut self, mut node: Arc<Node<K, V>>) {
        loop {
            match Arc::unwrap_or_clone(node) {
                Node::Leaf(items) => {
                    self.leaf = items.into_iter();
                    return;
                }
                Node::Inner { first, rest } => {
                    self.above.push(rest.into_iter());
                    node = first;
                }
            }
        }
    }
}

impl<K: Clone, V: Clone> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        loop {
            if let Some(item) = self.leaf.next() {
                return Some(item);
            }
            match self.above.last_mut()?.next() {
                Some((_, node)) => self.descend_to_first_leaf(node),
                None => drop(self.above.pop()),
            }
        }
    }
}
