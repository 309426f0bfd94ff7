//! A set whose members are ordered by score.

use std::ops::Range;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::table::{Table, Value};
use super::{Footprint, Score};
use crate::cache::op::Bytes;
use crate::collections::sequence::{Item, Sequence};
use crate::limits::memory::records_size;

/// From this many members on, a change may build the set anew. That is several times as fast as
/// changing both trees member by member, during which the node answers nobody.
const REBUILD_MIN: usize = 32;

impl Value for Score {
    const BYTES: usize = 8;
    const TREE_BYTES: u64 = 48;
}

/// The derived order, by score and then by member, defines the ranks.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Ranked {
    score: Score,
    member: Bytes,
}

impl Item for Ranked {
    type Key = Self;
    const BYTES: usize = 24;
    const TREE_BYTES: u64 = 42;

    fn key(&self) -> &Self {
        self
    }
}

/// A set whose members are ranked from 0, by score and then by their bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct SortedSet {
    ranked: Sequence<Ranked>,
    /// Shares the allocations of the members with `ranked`.
    #[serde(skip)]
    scores: Table<Score>,
    #[serde(skip)]
    strings: Footprint,
}

fn pair(ranked: &Ranked) -> (&Bytes, Score) {
    (&ranked.member, ranked.score)
}

fn position(ranked: &Sequence<Ranked>, score: Score, member: &[u8]) -> usize {
    ranked.partition_point(|other| (other.score, other.member.as_slice()) < (score, member))
}

impl SortedSet {
    /// Builds a set from members in rank order. Returns `None` if a member is repeated.
    fn from_ranked(ranked: Sequence<Ranked>) -> Option<Self> {
        let entries = ranked.iter().map(|ranked| (ranked.member.clone(), ranked.score));
        let scores = Table::from_unsorted(ranked.len(), entries)?;
        let strings = Footprint::of(ranked.iter().map(|ranked| &ranked.member));
        Some(Self { ranked, scores, strings })
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        self.ranked.len()
    }

    /// Returns whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.ranked.is_empty()
    }

    /// Returns the score of a member.
    pub fn score(&self, member: &[u8]) -> Option<Score> {
        self.scores.get(member).map(|entry| entry.value)
    }

    /// Returns the rank of a member.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(position(&self.ranked, self.score(member)?, member))
    }

    /// Returns the member with a rank, and its score.
    pub fn nth(&self, rank: usize) -> Option<(&Bytes, Score)> {
        self.ranked.get(rank).map(pair)
    }

    /// Returns the members and scores from `rank` to the last.
    pub fn iter_from(&self, rank: usize) -> impl Iterator<Item = (&Bytes, Score)> {
        self.ranked.iter_from(rank).map(pair)
    }

    /// Returns the members and scores from `rank` down to the first. If `rank` is past the end, the
    /// iterator starts with the last member.
    pub fn iter_back_from(&self, rank: usize) -> impl Iterator<Item = (&Bytes, Score)> {
        self.ranked.iter_back_from(rank).map(pair)
    }

    /// Returns the number of members that satisfy `is_before`, which must precede all others.
    ///
    /// If they do not, the result depends on the shape of the tree, which differs between replicas.
    /// A predicate that ignores the score is therefore valid only among members with equal scores.
    pub fn partition_point(&self, mut is_before: impl FnMut(Score, &[u8]) -> bool) -> usize {
        self.ranked.partition_point(|ranked| is_before(ranked.score, ranked.member.as_slice()))
    }

    /// Returns the next cursor, or 0 at the end, and about `count` members with their scores. A
    /// scan starts at cursor 0, and returns each member that exists throughout exactly once.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, Vec<(&Bytes, Score)>) {
        self.scores.scan(cursor, count, |entry| (&entry.name, entry.value))
    }

    pub(super) fn footprint(&self) -> Footprint {
        let data = self.strings.data + records_size(self.len(), 8);
        let nodes = self.ranked.memory_bytes() + self.scores.memory_bytes();
        Footprint { data, ..self.strings }.with_nodes(nodes)
    }

    pub(super) fn set_scores(&mut self, scores: &[(Bytes, Score)]) {
        if self.is_empty() && scores.len() >= REBUILD_MIN {
            let mut all: Vec<_> =
                scores.iter().cloned().map(|(member, score)| Ranked { score, member }).collect();
            all.sort_unstable();
            if let Some(built) = Self::from_ranked(all.into_iter().collect()) {
                *self = built;
                return;
            }
        }
        for &(ref member, score) in scores {
            self.scores.upsert(member, |existing| {
                match existing {
                    Some(entry) if entry.value == score => return None,
                    Some(entry) => {
                        self.ranked.remove(position(&self.ranked, entry.value, member.as_slice()));
                    }
                    None => self.strings.add(member),
                }
                let member = existing.map_or(member, |entry| &entry.name).clone();
                let at = position(&self.ranked, score, member.as_slice());
                self.ranked.insert(at, Ranked { score, member });
                Some(score)
            });
        }
    }

    pub(super) fn remove(&mut self, members: &[Bytes]) {
        for entry in members.iter().filter_map(|member| self.scores.remove(member.as_slice())) {
            self.ranked.remove(position(&self.ranked, entry.value, entry.name.as_slice()));
            self.strings.subtract(&entry.name);
        }
    }

    pub(super) fn remove_range(&mut self, ranks: Range<usize>) {
        let count = ranks.end.min(self.len()).saturating_sub(ranks.start);
        if count >= REBUILD_MIN.max(self.len() / 2) {
            let mut kept = self.ranked.clone();
            kept.remove_range(ranks.clone());
            if let Some(built) = Self::from_ranked(kept) {
                *self = built;
                return;
            }
        }
        for Ranked { member, .. } in self.ranked.iter_from(ranks.start).take(ranks.len()) {
            self.scores.remove(member.as_slice());
            self.strings.subtract(member);
        }
        self.ranked.remove_range(ranks);
    }
}

impl<'de> Deserialize<'de> for SortedSet {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let ranked = Sequence::<Ranked>::deserialize(from)?;
        if !ranked.iter().is_sorted() {
            return Err(D::Error::custom("the members of a sorted set are unsorted"));
        }
        Self::from_ranked(ranked)
            .ok_or_else(|| D::Error::custom("a member of a sorted set is repeated"))
    }
}
