//! A persistent ordered map with cheap copies: a copy shares all unchanged parts. So a copy of the
//! state can be written to disk while the original changes.

use std::borrow::Borrow;
use std::fmt;
use std::iter::Map;
use std::marker::PhantomData;
use std::ops::Bound;
use std::sync::Arc;

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

mod iter;
mod node;
#[cfg(test)]
mod tests;

use iter::{IntoIter, Iter};
use node::Node;

/// A persistent ordered map. A change first clones the parts that are shared with a copy: one
/// value, and a few dozen keys next to it.
pub(crate) struct Tree<K, V, S = Arc<V>> {
    root: Option<Arc<Node<K, S>>>,
    len: usize,
    values: PhantomData<V>,
}

/// The storage for a value in a leaf: either a shared pointer, or the value itself if it is about
/// as small as a pointer.
pub(crate) trait Slot<V>: Borrow<V> + From<V> + Clone {
    /// Returns a mutable reference to the value, cloning it first if another map shares it.
    fn make_mut(&mut self) -> &mut V;
    fn into_value(self) -> V;
}

impl<V: Clone> Slot<V> for Arc<V> {
    fn make_mut(&mut self) -> &mut V {
        Self::make_mut(self)
    }

    fn into_value(self) -> V {
        Self::unwrap_or_clone(self)
    }
}

/// An iterator over key-value pairs, in key order.
pub(crate) type Pairs<'a, K, V, S> = Map<Iter<'a, K, S>, fn((&'a K, &'a S)) -> (&'a K, &'a V)>;

fn borrow_entry<'a, K, V, S: Borrow<V>>((key, slot): (&'a K, &'a S)) -> (&'a K, &'a V) {
    (key, slot.borrow())
}

impl<K, V, S: Borrow<V>> Tree<K, V, S> {
    /// Returns the number of keys.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no keys.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns all entries in key order.
    pub(crate) fn iter(&self) -> Pairs<'_, K, V, S> {
        Iter::new(self.root.as_deref()).map(borrow_entry)
    }

    /// Returns all keys in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Returns all values in key order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the entry with the highest key.
    pub(crate) fn last_key_value(&self) -> Option<(&K, &V)> {
        self.root.as_deref().and_then(Node::last).map(borrow_entry)
    }

    /// Returns whether neither map has changed since one was copied from the other.
    #[cfg(test)]
    pub(crate) fn is_shared_with(&self, other: &Self) -> bool {
        match (&self.root, &other.root) {
            (Some(here), Some(there)) => Arc::ptr_eq(here, there),
            (None, None) => true,
            _ => false,
        }
    }
}

impl<K: Ord, V, S: Borrow<V>> Tree<K, V, S> {
    /// Returns the value of a key.
    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Returns the stored key with its value.
    pub(crate) fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.root.as_deref()?.get(key).map(borrow_entry)
    }

    /// Returns whether the key exists.
    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Returns the entries from the bound `from` on, in key order.
    pub(crate) fn range_from<Q: Ord + ?Sized>(&self, from: Bound<&Q>) -> Pairs<'_, K, V, S>
    where
        K: Borrow<Q>,
    {
        Iter::from(self.root.as_deref(), from).map(borrow_entry)
    }
}

impl<K: Ord + Clone, V, S: Slot<V>> Tree<K, V, S> {
    /// Returns the mutable value of a key.
    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value_mut(key).map(|(_, value)| value)
    }

    /// Like [`Self::get_mut`], but also returns the stored key.
    pub(crate) fn get_key_value_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(&K, &mut V)>
    where
        K: Borrow<Q>,
    {
        Arc::make_mut(self.root.as_mut()?).get_mut(key).map(|(key, slot)| (key, slot.make_mut()))
    }

    /// Changes the value of a key, starting with the default if it does not exist.
    pub(crate) fn update_or_default<T>(&mut self, key: K, change: impl FnOnce(&mut V) -> T) -> T
    where
        V: Default,
    {
        if let Some(value) = self.get_mut(&key) {
            return change(value);
        }
        let mut value = V::default();
        let result = change(&mut value);
        self.insert(key, value);
        result
    }

    /// Inserts a value, and returns the previous one.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let root = self.root.get_or_insert_with(|| Arc::new(Node::Leaf(Vec::new())));
        let (before, beside) = Arc::make_mut(root).insert(key, S::from(value));
        if let Some(beside) = beside {
            *root = Arc::new(Node::Inner { first: Arc::clone(root), rest: vec![beside] });
        }
        if before.is_none() {
            self.len += 1;
        }
        before.map(S::into_value)
    }

    /// Removes a key, and returns its value.
    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let root = self.root.as_mut()?;
        let gone = Arc::make_mut(root).remove(key)?;
        self.len -= 1;
        if self.len == 0 {
            self.root = None;
        } else if let Some(only) = root.only_child() {
            *root = only;
        }
        Some(gone.into_value())
    }

    /// Returns all keys with mutable references to their values.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let mut all = Vec::with_capacity(self.len);
        if let Some(root) = &mut self.root {
            Arc::make_mut(root).collect_entries_mut(&mut all);
        }
        all.into_iter().map(|(key, slot)| (key, slot.make_mut()))
    }

    /// Returns mutable references to all values.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }
}

impl<K, V, S> Clone for Tree<K, V, S> {
    fn clone(&self) -> Self {
        Self { root: self.root.clone(), ..*self }
    }
}

impl<K, V, S> Default for Tree<K, V, S> {
    fn default() -> Self {
        Self { root: None, len: 0, values: PhantomData }
    }
}

impl<K: PartialEq, V: PartialEq, S: Borrow<V>> PartialEq for Tree<K, V, S> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq, S: Borrow<V>> Eq for Tree<K, V, S> {}

impl<K: fmt::Debug, V: fmt::Debug, S: Borrow<V>> fmt::Debug for Tree<K, V, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Tree<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(all: I) -> Self {
        let mut tree = Self::default();
        for (key, value) in all {
            tree.insert(key, value);
        }
        tree
    }
}

impl<'a, K, V, S: Borrow<V>> IntoIterator for &'a Tree<K, V, S> {
    type Item = (&'a K, &'a V);
    type IntoIter = Pairs<'a, K, V, S>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Clone, V: Clone> IntoIterator for Tree<K, V> {
    type Item = (K, V);
    type IntoIter = Map<IntoIter<K, Arc<V>>, fn((K, Arc<V>)) -> (K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        IntoIter::new(self.root).map(|(key, slot)| (key, slot.into_value()))
    }
}

/// Serialises to the same bytes as a `BTreeMap`.
impl<K: Serialize, V: Serialize, S: Borrow<V>> Serialize for Tree<K, V, S> {
    fn serialize<T: Serializer>(&self, to: T) -> Result<T::Ok, T::Error> {
        let mut map = to.serialize_map(Some(self.len))?;
        for (key, value) in self {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, K, V, S: Slot<V>> Deserialize<'de> for Tree<K, V, S>
where
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Entries(PhantomData))
    }
}

struct Entries<K, V, S>(PhantomData<(K, V, S)>);

impl<'de, K, V, S: Slot<V>> Visitor<'de> for Entries<K, V, S>
where
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de>,
{
    type Value = Tree<K, V, S>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut tree = Tree::default();
        while let Some((key, value)) = map.next_entry()? {
            tree.insert(key, value);
        }
        Ok(tree)
    }
}
