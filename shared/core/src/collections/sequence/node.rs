//! The nodes of a counted B-tree. All leaves are at the same depth, and every node except the root
//! has between [`MIN_WIDTH`] and [`WIDTH`] entries.

use std::ops::Range;
use std::sync::Arc;
use std::{iter, mem};

use super::Item;

/// Maximum number of items in a leaf, and of children in an inner node. Copying a node updates a
/// reference count for each entry, usually with a cache miss, so nodes are narrow.
pub(super) const WIDTH: usize = 16;
/// Less than half of [`WIDTH`], so that alternating insertions and removals do not split and merge
/// the same node repeatedly.
pub(super) const MIN_WIDTH: usize = WIDTH * 3 / 8;
/// Maximum number of unused slots in a node. Doubling the capacity would leave many more.
const SPARE: usize = 3;

#[derive(Clone)]
pub(super) enum Node<T: Item> {
    Leaf(Vec<T>),
    Inner(Vec<Child<T>>),
}

#[derive(Clone)]
pub(super) struct Child<T: Item> {
    /// The number of items in the subtree.
    pub(super) count: usize,
    /// The key of the first item in the subtree.
    pub(super) key: T::Key,
    pub(super) node: Arc<Node<T>>,
}

impl<T: Item> Child<T> {
    /// Returns `None` if the node is empty.
    fn new(node: Node<T>) -> Option<Self> {
        Some(Self { count: node.count(), key: node.first_key()?.clone(), node: Arc::new(node) })
    }

    fn refresh_key(&mut self) {
        if let Some(key) = self.node.first_key() {
            self.key = key.clone();
        }
    }

    fn is_underfull(&self) -> bool {
        self.node.width() < MIN_WIDTH
    }

    /// Moves the second half of an overfull node to a new sibling.
    fn split(&mut self) -> Option<Self> {
        if self.node.width() <= WIDTH {
            return None;
        }
        let sibling = Self::new(match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => Node::Leaf(split_in_half(items)),
            Node::Inner(children) => Node::Inner(split_in_half(children)),
        })?;
        self.count -= sibling.count;
        Some(sibling)
    }

    /// Appends the entries of the next sibling, which can leave the node overfull.
    fn merge(&mut self, next: Self) {
        self.count += next.count;
        match (Arc::make_mut(&mut self.node), Arc::unwrap_or_clone(next.node)) {
            (Node::Leaf(items), Node::Leaf(more)) => append(items, more),
            (Node::Inner(children), Node::Inner(more)) => {
                append(children, more);
                // An only child may be underfull, and now has siblings to merge with.
                rebalance(children);
            }
            (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => {
                unreachable!("siblings have the same height")
            }
        }
    }
}

impl<T: Item> Default for Node<T> {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl<T: Item> Node<T> {
    /// Builds a tree from the bottom up, in linear time, and returns its root.
    pub(super) fn build(items: impl Iterator<Item = T>) -> Self {
        let mut level = build_level(items, Self::Leaf);
        while level.len() > 1 {
            level = build_level(level.into_iter(), Self::Inner);
        }
        level.pop().map_or_default(|root| Arc::unwrap_or_clone(root.node))
    }

    pub(super) fn width(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Inner(children) => children.len(),
        }
    }

    pub(super) fn count(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Inner(children) => total(children),
        }
    }

    pub(super) fn first_key(&self) -> Option<&T::Key> {
        match self {
            Self::Leaf(items) => items.first().map(T::key),
            Self::Inner(children) => children.first().map(|child| &child.key),
        }
    }

    pub(super) fn get(&self, at: usize) -> Option<&T> {
        match self {
            Self::Leaf(items) => items.get(at),
            Self::Inner(children) => {
                let (index, at) = locate(children, at);
                children.get(index)?.node.get(at)
            }
        }
    }

    pub(super) fn partition_point(&self, mut is_before: impl FnMut(&T::Key) -> bool) -> usize {
        match self {
            Self::Leaf(items) => items.partition_point(|item| is_before(item.key())),
            Self::Inner(children) => {
                let end = children.partition_point(|child| is_before(&child.key));
                let Some([earlier @ .., last]) = children.get(..end) else { return 0 };
                total(earlier) + last.node.partition_point(is_before)
            }
        }
    }

    pub(super) fn replace(&mut self, at: usize, item: T) -> Option<T> {
        match self {
            Self::Leaf(items) => Some(mem::replace(items.get_mut(at)?, item)),
            Self::Inner(children) => {
                let (index, at) = locate(children, at);
                let child = children.get_mut(index)?;
                let previous = Arc::make_mut(&mut child.node).replace(at, item);
                if at == 0 {
                    child.refresh_key();
                }
                previous
            }
        }
    }

    /// Inserts an item at a position up to the count. The caller splits the node if it is overfull.
    pub(super) fn insert(&mut self, at: usize, item: T) {
        match self {
            Self::Leaf(items) => insert_entry(items, at, item),
            Self::Inner(children) => {
                let (index, at) = locate(children, at);
                let Some(child) = children.get_mut(index) else { return };
                Arc::make_mut(&mut child.node).insert(at, item);
                child.count += 1;
                if at == 0 {
                    child.refresh_key();
                }
                if let Some(sibling) = child.split() {
                    insert_entry(children, index + 1, sibling);
                }
            }
        }
    }

    /// Removes a range of existing items. The caller merges the node if it is underfull.
    pub(super) fn remove_range(&mut self, range: Range<usize>) {
        match self {
            Self::Leaf(items) => {
                items.drain(range);
                release_spare(items);
            }
            Self::Inner(children) => {
                let (mut offset, mut has_underfull) = (0, false);
                children.retain_mut(|child| {
                    let start = range.start.saturating_sub(offset);
                    let part = start..range.end.saturating_sub(offset).min(child.count);
                    offset += child.count;
                    child.count -= part.len();
                    if child.count > 0 && !part.is_empty() {
                        Arc::make_mut(&mut child.node).remove_range(part);
                        if start == 0 {
                            child.refresh_key();
                        }
                        has_underfull |= child.is_underfull();
                    }
                    child.count > 0
                });
                if has_underfull {
                    rebalance(children);
                }
                release_spare(children);
            }
        }
    }

    /// Adds a level to the tree if this root is overfull.
    pub(super) fn grow(&mut self) {
        if self.width() > WIDTH
            && let Some(mut first) = Child::new(mem::take(self))
        {
            let second = first.split();
            *self = Self::Inner(iter::once(first).chain(second).collect());
        }
    }

    /// Removes levels from the tree while this root has fewer than two children.
    pub(super) fn shrink(&mut self) {
        while let Self::Inner(children) = self
            && children.len() < 2
        {
            *self = children.pop().map_or_default(|only| Arc::unwrap_or_clone(only.node));
        }
    }
}

/// Returns the index of the child that holds a position, and the position within that child.
/// Positions past the end belong to the last child.
pub(super) fn locate<T: Item>(children: &[Child<T>], mut at: usize) -> (usize, usize) {
    let last = children.len().saturating_sub(1);
    for (index, child) in children.iter().take(last).enumerate() {
        if at < child.count {
            return (index, at);
        }
        at -= child.count;
    }
    (last, at)
}

fn total<T: Item>(children: &[Child<T>]) -> usize {
    children.iter().map(|child| child.count).sum()
}

/// Merges each underfull child with a sibling. Only an only child can remain underfull.
fn rebalance<T: Item>(children: &mut Vec<Child<T>>) {
    while children.len() > 1
        && let Some(underfull) = children.iter().rposition(Child::is_underfull)
    {
        let index = underfull.saturating_sub(1);
        let next = children.remove(index + 1);
        let Some(child) = children.get_mut(index) else { return };
        child.merge(next);
        if let Some(sibling) = child.split() {
            children.insert(index + 1, sibling);
        }
    }
}

/// Packs entries into nodes that are full, except for the last two.
fn build_level<E, T: Item>(
    entries: impl Iterator<Item = E>,
    new_node: fn(Vec<E>) -> Node<T>,
) -> Vec<Child<T>> {
    let mut entries = entries.fuse();
    let next_child = || {
        let mut chunk: Vec<E> = entries.by_ref().take(WIDTH).collect();
        chunk.shrink_to_fit();
        Child::new(new_node(chunk))
    };
    let mut level = iter::from_fn(next_child).collect();
    rebalance(&mut level);
    level
}

fn insert_entry<E>(entries: &mut Vec<E>, at: usize, entry: E) {
    if entries.len() == entries.capacity() {
        entries.reserve_exact((entries.len() / 2).clamp(1, SPARE + 1));
    }
    entries.insert(at, entry);
}

fn append<E>(entries: &mut Vec<E>, more: Vec<E>) {
    entries.reserve_exact(more.len());
    entries.extend(more);
}

fn split_in_half<E>(entries: &mut Vec<E>) -> Vec<E> {
    let second = entries.split_off(entries.len() / 2);
    release_spare(entries);
    second
}

/// Moves the entries to a new allocation, because mimalloc does not shrink one by less than half.
fn release_spare<E>(entries: &mut Vec<E>) {
    if entries.capacity() > entries.len() + SPARE {
        let mut exact = Vec::with_capacity(entries.len());
        exact.append(entries);
        *entries = exact;
    }
}
