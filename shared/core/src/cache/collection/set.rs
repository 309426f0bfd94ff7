//! A set of unique members.

use serde::{Deserialize, Deserializer, Serialize};

use super::Footprint;
use super::table::{Table, Value};
use crate::cache::op::Bytes;

/// Up to this size, Redis returns a set of integers in ascending order, and programs rely on that.
const MAX_ORDERED_INTEGERS: usize = 512;

impl Value for () {
    const BYTES: usize = 0;
    const TREE_BYTES: u64 = 39;
}

/// A set of unique members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Set {
    members: Table<()>,
    #[serde(skip)]
    strings: Footprint,
}

impl Set {
    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether a member exists.
    pub fn contains(&self, member: &[u8]) -> bool {
        self.members.get(member).is_some()
    }

    /// Returns the member at a position in scan order.
    pub fn nth(&self, rank: usize) -> Option<&Bytes> {
        self.members.nth(rank).map(|entry| &entry.name)
    }

    /// Returns all members: in ascending order if they are at most 512 canonical integers, and
    /// otherwise in scan order.
    pub fn iter(&self) -> impl Iterator<Item = &Bytes> {
        let integers = self.sorted_integers();
        let others = integers.is_none().then(|| self.members.iter().map(|entry| &entry.name));
        let integers = integers.into_iter().flatten().map(|(_, member)| member);
        integers.chain(others.into_iter().flatten())
    }

    fn sorted_integers(&self) -> Option<Vec<(i64, &Bytes)>> {
        if self.len() > MAX_ORDERED_INTEGERS {
            return None;
        }
        let members = self.members.iter().map(|entry| &entry.name);
        let parsed = members.map(|member| Some((parse_canonical(member.as_slice())?, member)));
        let mut integers: Vec<_> = parsed.collect::<Option<_>>()?;
        integers.sort_unstable_by_key(|(integer, _)| *integer);
        Some(integers)
    }

    /// Returns the next cursor, or 0 at the end, and about `count` members. A scan starts at
    /// cursor 0, and returns each member that exists throughout exactly once.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<&Bytes>) {
        self.members.scan(cursor, count, |entry| &entry.name)
    }

    pub(super) fn footprint(&self) -> Footprint {
        self.strings.with_nodes(self.members.memory_bytes())
    }

    pub(super) fn add(&mut self, members: &[Bytes]) {
        for member in members {
            self.members
                .upsert(member, |existing| existing.is_none().then(|| self.strings.add(member)));
        }
    }

    pub(super) fn remove(&mut self, members: &[Bytes]) {
        for entry in members.iter().filter_map(|member| self.members.remove(member.as_slice())) {
            self.strings.subtract(&entry.name);
        }
    }
}

/// Parses an integer that has no plus sign and no leading zeros, and is not `-0`.
fn parse_canonical(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] if text.len() <= 20 => {
            str::from_utf8(text).ok()?.parse().ok()
        }
        _ => None,
    }
}

impl<'de> Deserialize<'de> for Set {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let members = Table::deserialize(from)?;
        Ok(Self { strings: Footprint::of(members.iter().map(|entry| &entry.name)), members })
    }
}
