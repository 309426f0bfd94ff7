//! The nodes of a B-tree, in which all leaves are at the same depth.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;

/// Maximum number of keys in a leaf, and of children in an inner node. While a copy exists, a
/// change clones one node per level.
const WIDTH: usize = 32;
/// A node with fewer entries is merged with a neighbour if both fit in one.
const NARROW: usize = WIDTH / 4;
/// Maximum number of slots by which a leaf grows at a time. Doubling the capacity, as `Vec` does,
/// would leave many slots unused.
const GROWTH: usize = 8;
/// Number of keys that a search skips in one step.
const STRIDE: usize = 5;

/// A node with its first key.
pub(super) type Sibling<K, V> = (K, Arc<Node<K, V>>);

pub(super) enum Node<K, V> {
    /// Values, sorted by key.
    Leaf(Vec<(K, V)>),
    /// `first` has the smallest keys; each node in `rest` has the keys from its own key on.
    Inner { first: Arc<Self>, rest: Vec<Sibling<K, V>> },
}

impl<K: Clone, V: Clone> Clone for Node<K, V> {
    fn clone(&self) -> Self {
        match self {
            Self::Leaf(items) => Self::Leaf(items.clone()),
            Self::Inner { first, rest } => {
                Self::Inner { first: Arc::clone(first), rest: rest.clone() }
            }
        }
    }
}

/// Returns the child at this position, from 0.
pub(super) fn child<'a, K, V>(
    first: &'a Arc<Node<K, V>>,
    rest: &'a [Sibling<K, V>],
    place: usize,
) -> &'a Arc<Node<K, V>> {
    place.checked_sub(1).and_then(|place| rest.get(place)).map_or(first, |(_, node)| node)
}

fn child_mut<'a, K, V>(
    first: &'a mut Arc<Node<K, V>>,
    rest: &'a mut [Sibling<K, V>],
    place: usize,
) -> &'a mut Arc<Node<K, V>> {
    place.checked_sub(1).and_then(|place| rest.get_mut(place)).map_or(first, |(_, node)| node)
}

/// Returns the position of the child that contains a key.
pub(super) fn child_index<K: Borrow<Q>, V, Q: Ord + ?Sized>(
    rest: &[Sibling<K, V>],
    key: &Q,
) -> usize {
    find(rest, key).map_or_else(|at| at, |at| at + 1)
}

/// Returns the position of a key, or the position where it would be inserted.
///
/// The search goes through the node in strides. That takes about as many comparisons as a binary
/// search, but lets the processor prefetch the keys. A search in a large tree mostly waits for
/// memory.
fn find<K: Borrow<Q>, V, Q: Ord + ?Sized>(items: &[(K, V)], key: &Q) -> Result<usize, usize> {
    let mut at = 0;
    for stride in [STRIDE, 1] {
        while let Some((known, _)) = items.get(at + stride - 1) {
            match Borrow::<Q>::borrow(known).cmp(key) {
                Ordering::Less => at += stride,
                Ordering::Equal => return Ok(at + stride - 1),
                Ordering::Greater => break,
            }
        }
    }
    Err(at)
}

impl<K, V> Node<K, V> {
    fn width(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Inner { rest, .. } => rest.len() + 1,
        }
    }

    /// Returns the child of a node that has only one.
    pub(super) fn only_child(&self) -> Option<Arc<Self>> {
        match self {
            Self::Inner { first, rest } if rest.is_empty() => Some(Arc::clone(first)),
            Self::Inner { .. } | Self::Leaf(_) => None,
        }
    }

    pub(super) fn last(&self) -> Option<(&K, &V)> {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(items) => return items.last().map(|(key, value)| (key, value)),
                Self::Inner { first, rest } => node = child(first, rest, rest.len()),
            }
        }
    }
}

impl<K: Ord, V> Node<K, V> {
    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(items) => {
                    let at = find(items, key).ok()?;
                    return items.get(at).map(|(key, value)| (key, value));
                }
                Self::Inner { first, rest } => node = child(first, rest, child_index(rest, key)),
            }
        }
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    pub(super) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(&K, &mut V)>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(items) => {
                let at = find(items, key).ok()?;
                items.get_mut(at).map(|(key, value)| (&*key, value))
            }
            Self::Inner { first, rest } => {
                let place = child_index(rest, key);
                Arc::make_mut(child_mut(first, rest, place)).get_mut(key)
            }
        }
    }

    /// Inserts a value. Returns the previous value, and a new right neighbour if the node had to be
    /// split.
    pub(super) fn insert(&mut self, key: K, value: V) -> (Option<V>, Option<Sibling<K, V>>) {
        match self {
            Self::Leaf(items) => match find(items, &key) {
                Ok(at) => {
                    let known = items.get_mut(at);
                    (known.map(|(_, known)| std::mem::replace(known, value)), None)
                }
                Err(at) => {
                    if items.len() == items.capacity() {
                        let left = (WIDTH + 1).saturating_sub(items.len());
                        items.reserve_exact(items.len().min(GROWTH).min(left).max(1));
                    }
                    items.insert(at, (key, value));
                    (None, split_leaf(items, at))
                }
            },
            Self::Inner { first, rest } => {
                let place = child_index(rest, &key);
                let child = Arc::make_mut(child_mut(first, rest, place));
                let (before, beside) = child.insert(key, value);
                let beside = beside.and_then(|beside| {
                    rest.insert(place, beside);
                    split_inner(rest, place)
                });
                (before, beside)
            }
        }
    }

    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(items) => {
                let at = find(items, key).ok()?;
                Some(items.remove(at).1)
            }
            Self::Inner { first, rest } => {
                let place = child_index(rest, key);
                let child = Arc::make_mut(child_mut(first, rest, place));
                let gone = child.remove(key)?;
                if child.width() < NARROW {
                    merge_small_child(first, rest, place);
                }
                Some(gone)
            }
        }
    }

    pub(super) fn collect_entries_mut<'a>(&'a mut self, all: &mut Vec<(&'a K, &'a mut V)>) {
        match self {
            Self::Leaf(items) => {
                all.extend(items.iter_mut().map(|(key, value)| (&*key, value)));
            }
            Self::Inner { first, rest } => {
                Arc::make_mut(first).collect_entries_mut(all);
                for (_, node) in rest {
                    Arc::make_mut(node).collect_entries_mut(all);
                }
            }
        }
    }

    /// Appends the right neighbour to this node.
    fn append(&mut self, (begin, node): Sibling<K, V>) {
        match (self, Arc::unwrap_or_clone(node)) {
            (Self::Leaf(items), Self::Leaf(more)) => items.extend(more),
            (Self::Inner { rest, .. }, Self::Inner { first, rest: more }) => {
                rest.push((begin, first));
                rest.extend(more);
            }
            (Self::Leaf(_), Self::Inner { .. }) | (Self::Inner { .. }, Self::Leaf(_)) => {
                debug_assert!(false, "neighbours are equally deep");
            }
        }
    }
}

/// Splits a leaf with too many keys, after one was inserted at `at`. Keys often arrive in order:
/// then the left part stays full.
fn split_leaf<K: Clone, V>(items: &mut Vec<(K, V)>, at: usize) -> Option<Sibling<K, V>> {
    if items.len() <= WIDTH {
        return None;
    }
    let cut = if at + 1 == items.len() { at } else { items.len() / 2 };
    let behind = items.split_off(cut);
    items.shrink_to_fit();
    let begin = behind.first()?.0.clone();
    Some((begin, Arc::new(Node::Leaf(behind))))
}

/// Splits an inner node with too many children. Both halves get at least two children.
fn split_inner<K, V>(rest: &mut Vec<Sibling<K, V>>, at: usize) -> Option<Sibling<K, V>> {
    if rest.len() < WIDTH {
        return None;
    }
    let cut = if at + 1 == rest.len() { at - 1 } else { rest.len() / 2 };
    let mut behind = rest.split_off(cut).into_iter();
    let (begin, first) = behind.next()?;
    Some((begin, Arc::new(Node::Inner { first, rest: behind.collect() })))
}

/// Merges a small child with a neighbour if they fit in one node. A nearly empty one is always
/// merged, so that no node is ever empty.
fn merge_small_child<K: Ord + Clone, V: Clone>(
    first: &mut Arc<Node<K, V>>,
    rest: &mut Vec<Sibling<K, V>>,
    place: usize,
) {
    let left = place.saturating_sub(1);
    let widths = [left, left + 1].map(|place| child(first, rest, place).width());
    let fits = widths.iter().sum::<usize>() <= WIDTH || widths.iter().any(|width| *width < 2);
    if left < rest.len() && fits {
        let behind = rest.remove(left);
        Arc::make_mut(child_mut(first, rest, left)).append(behind);
    }
}
