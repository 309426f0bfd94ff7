//! A map from fields to values.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::Footprint;
use super::table::{Entry, Table, Value};
use crate::cache::op::Bytes;

/// Up to this size, Redis returns fields in insertion order, and programs rely on that.
const MAX_ORDERED_FIELDS: usize = 128;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Field {
    bytes: Bytes,
    /// The position in insertion order. Overwriting the value does not change it.
    number: u64,
}

impl Value for Field {
    const BYTES: usize = 24;
    const TREE_BYTES: u64 = 68;
}

/// A map from fields to values. Equal hashes also have the same history of insertions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Hash {
    fields: Table<Field>,
    next_number: u64,
    #[serde(skip)]
    strings: Footprint,
}

fn pair(entry: &Entry<Field>) -> (&Bytes, &Bytes) {
    (&entry.name, &entry.value.bytes)
}

impl Hash {
    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Returns whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value of a field.
    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.fields.get(name).map(|entry| &entry.value.bytes)
    }

    /// Returns whether a field exists.
    pub fn contains(&self, name: &[u8]) -> bool {
        self.fields.get(name).is_some()
    }

    /// Returns the field at a position in scan order, with its value.
    pub fn nth(&self, rank: usize) -> Option<(&Bytes, &Bytes)> {
        self.fields.nth(rank).map(pair)
    }

    /// Returns all fields with their values: in insertion order if there are at most 128, and
    /// otherwise in scan order.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let mut rest = self.fields.iter();
        let mut ordered = Vec::new();
        if self.len() <= MAX_ORDERED_FIELDS {
            ordered.reserve_exact(self.len());
            ordered.extend(&mut rest);
            ordered.sort_by_key(|entry| entry.value.number);
        }
        ordered.into_iter().chain(rest).map(pair)
    }

    /// Returns the next cursor, or 0 at the end, and about `count` fields with their values. A scan
    /// starts at cursor 0, and returns each field that exists throughout exactly once.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<(&Bytes, &Bytes)>) {
        self.fields.scan(cursor, count, pair)
    }

    pub(super) fn footprint(&self) -> Footprint {
        self.strings.with_nodes(self.fields.memory_bytes())
    }

    pub(super) fn set_fields(&mut self, fields: &[(Bytes, Bytes)]) {
        for (name, value) in fields {
            self.strings.add(value);
            self.fields.upsert(name, |existing| {
                let number = existing.map_or(self.next_number, |entry| entry.value.number);
                if let Some(entry) = existing {
                    self.strings.subtract(&entry.value.bytes);
                } else {
                    self.strings.add(name);
                    self.next_number = number.saturating_add(1);
                }
                Some(Field { bytes: value.clone(), number })
            });
        }
    }

    pub(super) fn remove(&mut self, names: &[Bytes]) {
        for entry in names.iter().filter_map(|name| self.fields.remove(name.as_slice())) {
            self.strings.subtract(&entry.name);
            self.strings.subtract(&entry.value.bytes);
        }
    }
}

impl<'de> Deserialize<'de> for Hash {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(rename = "Hash")]
        struct Stored {
            fields: Table<Field>,
            next_number: u64,
        }
        let Stored { fields, next_number } = Stored::deserialize(from)?;
        if fields.iter().any(|entry| entry.value.number > next_number) {
            return Err(D::Error::custom("the sequence number of a field is out of range"));
        }
        let strings = fields.iter().flat_map(|entry| [&entry.name, &entry.value.bytes]);
        Ok(Self { strings: Footprint::of(strings), fields, next_number })
    }
}
