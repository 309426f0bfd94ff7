//! The records by key: a persistent map that finds a key by its hash, and lists keys by name.
//!
//! A search by name would follow a pointer for each comparison, and mostly wait for memory. So the
//! records are ordered by hash, and only listings use the tree of names.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Bound;

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::xxh3_64;

use super::Record;
use crate::cache::op::Key;
use crate::collections::tree::{Slot, Tree};

/// The order of the records in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Order {
    /// Up to format 6.
    #[default]
    Name,
    /// By the XXH3 of the name and then by name, which needs no search for each record.
    Hash,
}

/// The records as a snapshot stores them: a map in the given order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Stored {
    pub(crate) map: RecordMap,
    /// The encoding does not tell the order, so the reader must set it.
    pub(crate) order: Order,
}

/// A copy is cheap, because it shares all unchanged parts.
#[derive(Clone, Default)]
pub(crate) struct RecordMap {
    names: Tree<Key, (), ()>,
    by_hash: Tree<u64, (Key, Record)>,
    /// The records that a later key with the same hash has displaced.
    collided: Tree<Key, Record>,
}

impl Slot<Self> for () {
    fn make_mut(&mut self) -> &mut Self {
        self
    }

    fn into_value(self) {}
}

fn hash(key: &str) -> u64 {
    // Unit tests have few hashes, so that they also cover collisions.
    xxh3_64(key.as_bytes()) >> if cfg!(test) { 56 } else { 0 }
}

/// Returns where a key comes in [`Order::Hash`].
fn position_by_hash(key: &Key) -> (u64, &Key) {
    (xxh3_64(key.as_str().as_bytes()), key)
}

impl RecordMap {
    pub(crate) fn len(&self) -> usize {
        self.names.len()
    }

    pub(crate) fn get<Q: Borrow<str> + ?Sized>(&self, key: &Q) -> Option<&Record> {
        self.get_key_value(key).map(|(_, record)| record)
    }

    /// Returns the stored key with its record.
    pub(crate) fn get_key_value<Q: Borrow<str> + ?Sized>(
        &self,
        key: &Q,
    ) -> Option<(&Key, &Record)> {
        let key = key.borrow();
        match self.by_hash.get(&hash(key)) {
            Some((known, record)) if known.as_str() == key => Some((known, record)),
            Some(_) | None => self.collided.get_key_value(key),
        }
    }

    /// Like [`Self::get_key_value`], but first clones the record if a copy shares it.
    pub(crate) fn get_key_value_mut(&mut self, key: &Key) -> Option<(&Key, &mut Record)> {
        match self.by_hash.get_mut(&hash(key.as_str())) {
            Some((known, record)) if known == key => Some((known, record)),
            Some(_) | None => self.collided.get_key_value_mut(key),
        }
    }

    /// Inserts or replaces a record.
    pub(crate) fn insert(&mut self, key: Key, record: Record) {
        if let Some((_, known)) = self.get_key_value_mut(&key) {
            *known = record;
            return;
        }
        self.names.insert(key.clone(), ());
        if let Some((other, record)) = self.by_hash.insert(hash(key.as_str()), (key, record)) {
            self.collided.insert(other, record);
        }
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<Record> {
        self.names.remove(key)?;
        self.collided.remove(key).or_else(|| Some(self.by_hash.remove(&hash(key.as_str()))?.1))
    }

    /// Returns the keys from a bound on, in order.
    pub(crate) fn keys_from(&self, from: Bound<&str>) -> impl Iterator<Item = &Key> + use<'_> {
        self.names.range_from::<str>(from).map(|(key, ())| key)
    }

    /// Returns the entries from a bound on, in key order.
    pub(crate) fn range_from(
        &self,
        from: Bound<&str>,
    ) -> impl Iterator<Item = (&Key, &Record)> + use<'_> {
        self.keys_from(from).filter_map(|key| self.get_key_value(key))
    }

    /// Returns all entries in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.range_from(Bound::Unbounded)
    }

    /// Returns all entries in no particular order, which is faster than [`Self::iter`].
    pub(crate) fn unordered(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.by_hash.values().map(|(key, record)| (key, record)).chain(&self.collided)
    }

    /// Like [`Self::unordered`], but first clones the records that a copy shares.
    pub(crate) fn unordered_mut(&mut self) -> impl Iterator<Item = (&Key, &mut Record)> {
        let by_hash = self.by_hash.values_mut().map(|(key, record)| (&*key, record));
        by_hash.chain(self.collided.iter_mut())
    }

    /// Returns whether neither map has changed since one was copied from the other.
    #[cfg(test)]
    pub(crate) fn is_shared_with(&self, other: &Self) -> bool {
        self.by_hash.is_shared_with(&other.by_hash) && self.collided.is_shared_with(&other.collided)
    }
}

impl PartialEq for RecordMap {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for RecordMap {}

impl fmt::Debug for RecordMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Stored {
    pub(crate) fn entries(&self) -> Box<dyn Iterator<Item = (&Key, &Record)> + '_> {
        match self.order {
            Order::Name => Box::new(self.map.iter()),
            Order::Hash if self.map.collided.is_empty() => Box::new(self.map.unordered()),
            Order::Hash => {
                let mut all: Vec<_> = self.map.unordered().collect();
                all.sort_by_cached_key(|(key, _)| position_by_hash(key));
                Box::new(all.into_iter())
            }
        }
    }

    /// Returns the records in the same order as [`Self::entries`].
    pub(crate) fn records_mut(&mut self) -> impl Iterator<Item = &mut Record> {
        let hashed = self.map.by_hash.values_mut().map(|(key, record)| (&*key, record));
        let mut all: Vec<_> = hashed.chain(self.map.collided.iter_mut()).collect();
        match self.order {
            Order::Name => all.sort_unstable_by_key(|(key, _)| *key),
            Order::Hash => all.sort_by_cached_key(|(key, _)| position_by_hash(key)),
        }
        all.into_iter().map(|(_, record)| record)
    }
}

impl Serialize for Stored {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(Some(self.map.len()))?;
        self.entries().try_for_each(|(key, record)| map.serialize_entry(key, record))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for Stored {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Entries;
        impl<'de> Visitor<'de> for Entries {
            type Value = RecordMap;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<RecordMap, A::Error> {
                let mut map = RecordMap::default();
                while let Some((key, record)) = entries.next_entry()? {
                    map.insert(key, record);
                }
                Ok(map)
            }
        }
        from.deserialize_map(Entries).map(|map| Self { map, order: Order::default() })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn colliding_keys_behave_as_in_a_sorted_map(
            steps in proptest::collection::vec((0..300_u32, proptest::option::of(0..9_u64)), 0..900)
        ) {
            let (mut map, mut model) = (RecordMap::default(), BTreeMap::new());
            for (number, version) in steps {
                let key = Key::parse("key", &number.to_string()).unwrap();
                if let Some(version) = version {
                    map.insert(key.clone(), Record { version, ..Record::default() });
                    model.insert(key.clone(), Record { version, ..Record::default() });
                } else {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                }
                prop_assert_eq!(map.get(&key), model.get(&key));
            }
            prop_assert!(map.iter().eq(&model) && map.unordered().count() == model.len());
            let mut by_hash: Vec<_> = model.clone().into_iter().collect();
            by_hash.sort_by(|(a, _), (b, _)| position_by_hash(a).cmp(&position_by_hash(b)));
            for (order, mut expected) in [(Order::Name, Vec::from_iter(model)), (Order::Hash, by_hash)] {
                let mut stored = Stored { map: map.clone(), order };
                let bytes = postcard::to_stdvec(&expected).unwrap();
                prop_assert_eq!(&postcard::to_stdvec(&stored).unwrap(), &bytes);
                prop_assert_eq!(&postcard::from_bytes::<Stored>(&bytes).unwrap().map, &map);
                prop_assert!(stored.records_mut().eq(expected.iter_mut().map(|(_, it)| it)));
            }
        }
    }
}
