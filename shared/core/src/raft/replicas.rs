//! Detects diverged replicas by comparing their log entries and the hashes of their states.
//!
//! Hashes can only be compared at equal indexes. Nodes need no message to agree on these: each
//! hashes its state after the entries at which cluster time enters a new period, and after the last
//! entry when no more follow.

use std::cmp::Ordering;
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::collections::vec_map::VecMap;
use crate::node::RaftId;

/// The minimum interval between two state hashes.
const PERIOD_MS: u64 = 1 << 12;
/// The interval between two hashes is at least one millisecond for this many bytes of state, so
/// that hashing uses well under one percent of a core.
const BYTES_PER_MS: u64 = 100;
/// The number of recent hashes that a node keeps. A member that lags by fewer hashes can still be
/// compared.
const HASHES_KEPT: usize = 8;

/// Returns whether both entries, each given as `(term, index)`, can be in the same log. Terms never
/// decrease within a log.
pub fn can_be_in_same_log(one: (u64, u64), other: (u64, u64)) -> bool {
    match one.1.cmp(&other.1) {
        Ordering::Less => one.0 <= other.0,
        Ordering::Equal => one.0 == other.0,
        Ordering::Greater => one.0 >= other.0,
    }
}

/// The first and last entry that a node has seen committed in each of its latest terms, as
/// `(term, index)`. These positions survive log compaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Terms(pub Vec<(u64, u64)>);

impl Terms {
    const MAX: usize = 128;

    /// Records the latest committed entry.
    pub fn record_committed(&mut self, entry: (u64, u64)) {
        match &mut self.0[..] {
            [.., last] if entry.1 <= last.1 => {}
            [.., first, last] if first.0 == entry.0 => *last = entry,
            _ => self.0.push(entry),
        }
        self.0.drain(..self.0.len().saturating_sub(Self::MAX));
    }

    /// Returns a recorded entry that cannot be in the same log as `entry`, if there is one.
    pub fn find_conflict(&self, entry: (u64, u64)) -> Option<(u64, u64)> {
        self.0.iter().copied().find(|own| !can_be_in_same_log(*own, entry))
    }
}

/// Returns the interval between two hashes of a state of this size. It is a power of two, so that
/// nodes whose states differ in size still hash some of the same indexes.
pub fn period_ms(state_bytes: u64) -> u64 {
    (state_bytes / BYTES_PER_MS).max(PERIOD_MS).next_power_of_two()
}

/// Returns whether an entry that advances cluster time from `before_ms` to `after_ms` starts a new
/// period, so that all nodes hash their state after it.
pub fn begins_period(before_ms: u64, after_ms: u64, state_bytes: impl FnOnce() -> u64) -> bool {
    let begins = |period| before_ms / period != after_ms / period;
    // Check the shortest period first, so that the state size is rarely computed.
    begins(PERIOD_MS) && begins(period_ms(state_bytes()))
}

/// The hash of the state after a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    /// Index of the entry.
    pub index: u64,
    /// The hash.
    pub hash: u64,
}

/// A node's latest state hashes, and the results of comparing them with the hashes of the other
/// members.
#[derive(Debug, Default)]
pub struct Comparisons {
    own: VecDeque<StateHash>,
    /// The last compared hash of each member, and whether this node had the same.
    members: VecMap<RaftId, (StateHash, bool)>,
}

impl Comparisons {
    /// Adds the latest hash of this node.
    pub fn add(&mut self, hash: StateHash) {
        if self.own.len() == HASHES_KEPT {
            self.own.pop_front();
        }
        self.own.push_back(hash);
    }

    /// Returns the latest hashes of this node, oldest first.
    pub fn own(&self) -> impl DoubleEndedIterator<Item = StateHash> {
        self.own.iter().copied()
    }

    /// Compares this node with `member` at the last index that both have hashed. Without such an
    /// index, the previous result is kept. Returns the index if the member has newly diverged.
    pub fn compare(&mut self, member: RaftId, theirs: &[StateHash]) -> Option<u64> {
        let (other, equal) = self.own().rev().find_map(|own| {
            let other = theirs.iter().find(|other| other.index == own.index)?;
            Some((*other, own.hash == other.hash))
        })?;
        let before = self.members.insert(member, (other, equal));
        (!equal && before.is_none_or(|(_, was_equal)| was_equal)).then_some(other.index)
    }

    /// Forgets nodes that are not members any more.
    pub fn keep_members(&mut self, is_member: impl Fn(RaftId) -> bool) {
        self.members.retain(|id, _| is_member(*id));
    }

    /// Returns the members whose state differed from this node's at the last comparison, each with
    /// the log index that was compared.
    pub fn diverged_members(&self) -> impl Iterator<Item = (RaftId, u64)> {
        let other = self.members.iter().filter(|(_, (_, equal))| !equal);
        other.map(|(id, (theirs, _))| (*id, theirs.index))
    }

    /// Returns the log index at which a majority of `voters` agrees on a state hash that differs
    /// from this node's, if any. At a given index, only a minority of the voters can be outvoted.
    pub fn index_differing_from_majority(&self, voters: &[RaftId]) -> Option<u64> {
        let differing =
            self.members.iter().filter(|(id, (_, equal))| !equal && voters.contains(id));
        let hashes = differing.map(|(_, (theirs, _))| *theirs).collect::<Vec<_>>();
        let agreeing = |one: &StateHash| hashes.iter().filter(|other| *other == one).count();
        hashes.iter().find(|one| 2 * agreeing(one) > voters.len()).map(|one| one.index)
    }

    /// Returns the last index at which any member was compared; 0 if there is none.
    pub fn last_compared_index(&self) -> u64 {
        self.members.values().map(|(theirs, _)| theirs.index).max().unwrap_or(0)
    }
}

/// The members whose logs conflict with this node's committed entries. This node neither follows
/// them nor votes for them.
///
/// Both sides of a conflict may once have had a majority, so the logs cannot decide which side must
/// stop. However, cluster time only advances with a quorum. If a leader's clock keeps advancing
/// while this node refuses it, that leader has a majority without this node.
#[derive(Debug, Default)]
pub struct Contradictions(VecMap<RaftId, Contradiction>);

#[derive(Debug)]
struct Contradiction {
    evidence: String,
    /// The member's latest term, and the cluster time of its first refused call in that term.
    since: Option<(u64, u64)>,
}

impl Contradictions {
    /// Records a refused call with its term and, if present, its cluster time. Returns how many
    /// milliseconds the sender has been leading without this node.
    pub fn record_refusal(
        &mut self,
        from: RaftId,
        evidence: String,
        term: u64,
        t_ms: Option<u64>,
    ) -> u64 {
        let known = self.0.get_or_insert_with(from, || Contradiction { evidence, since: None });
        let Some(t_ms) = t_ms else { return 0 };
        known.since.take_if(|(of, _)| *of != term);
        t_ms.saturating_sub(known.since.get_or_insert((term, t_ms)).1)
    }

    /// Returns the description of the log conflict with member `id`, if there is one.
    pub fn conflict_description(&self, id: RaftId) -> Option<String> {
        self.0.get(&id).map(|known| known.evidence.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn term_boundaries_reveal_a_conflicting_log() {
        let mut terms = Terms::default();
        for entry in [(1, 2), (1, 50), (1, 100), (1, 90), (5, 101), (5, 200)] {
            terms.record_committed(entry);
        }
        assert_eq!(terms.0, [(1, 2), (1, 100), (5, 101), (5, 200)]);
        assert_eq!(
            [(1, 34), (2, 34), (6, 300)].map(|it| terms.find_conflict(it)),
            [None, Some((1, 100)), None]
        );
    }

    #[test]
    fn time_led_by_a_refused_leader_is_measured_within_one_term() {
        let mut refused = Contradictions::default();
        let mut call =
            |term, t_ms| refused.record_refusal(7, format!("in term {term}"), term, t_ms);
        assert_eq!([call(2, Some(900)), call(2, None), call(2, Some(2_400))], [0, 0, 1_500]);
        assert_eq!([call(3, Some(9_000)), call(3, Some(9_100))], [0, 100]);
        assert_eq!(
            [7, 8].map(|id| refused.conflict_description(id)),
            [Some("in term 2".to_owned()), None]
        );
    }

    #[test]
    fn only_a_majority_that_agrees_outvotes_a_node() {
        let outvoted = |theirs: &[u64], voters: &[RaftId]| {
            let mut compared = Comparisons::default();
            compared.add(hash_at(5, 1));
            for (id, hash) in (2..).zip(theirs) {
                compared.compare(id, &[hash_at(5, *hash)]);
            }
            compared.index_differing_from_majority(voters)
        };
        assert_eq!(outvoted(&[9, 9], &[1, 2, 3]), Some(5));
        for (theirs, voters) in [
            (&[9, 8][..], &[1, 2, 3][..]),
            (&[9, 1], &[1, 2, 3]),
            (&[9], &[1, 2]),
            (&[9, 9], &[1, 2, 4]),
        ] {
            assert_eq!(outvoted(theirs, voters), None, "{theirs:?} {voters:?}");
        }
    }

    fn hash_at(index: u64, hash: u64) -> StateHash {
        StateHash { index, hash }
    }

    #[test]
    fn entries_fit_one_log_only_if_terms_do_not_decrease() {
        for (other, fits) in [((3, 9), true), ((2, 9), true), ((4, 9), false), ((3, 10), true)] {
            assert_eq!(
                [can_be_in_same_log((3, 10), other), can_be_in_same_log(other, (3, 10))],
                [fits; 2]
            );
        }
        assert!(!can_be_in_same_log((3, 10), (2, 10)) && !can_be_in_same_log((3, 10), (4, 10)));
    }

    #[test]
    fn large_state_is_hashed_rarely_and_at_times_shared_with_small_states() {
        let hashed = |bytes: u64| -> Vec<u64> {
            let day = (0..86_400_000).step_by(700);
            day.filter(|t| begins_period(*t, t + 700, || bytes)).collect()
        };
        let small = hashed(1_000);
        let large = hashed(1 << 30);
        assert_eq!((small.len(), large.len()), (21_093, 5));
        assert!(large.iter().all(|t| small.contains(t)));
        assert!(!begins_period(1, 2, || unreachable!("not asked")));
        assert!(period_ms(u64::MAX) > period_ms(1 << 30));
    }

    #[test]
    fn replicas_are_compared_at_their_latest_common_index() {
        let mut all = Comparisons::default();
        all.add(hash_at(5, 50));
        all.add(hash_at(9, 90));
        assert_eq!(
            (all.compare(1, &[hash_at(6, 1), hash_at(10, 2)]), all.last_compared_index()),
            (None, 0)
        );
        assert_eq!(
            (all.compare(1, &[hash_at(5, 50), hash_at(10, 2)]), all.last_compared_index()),
            (None, 5)
        );
        assert_eq!(all.compare(1, &[hash_at(5, 50), hash_at(9, 91)]), Some(9));
        assert_eq!(all.compare(1, &[hash_at(9, 91)]), None, "it is no news");
        assert_eq!(all.compare(2, &[hash_at(5, 51)]), Some(5));
        all.compare(1, &[]);
        assert_eq!(all.diverged_members().collect::<Vec<_>>(), [(1, 9), (2, 5)]);
        all.compare(1, &[hash_at(9, 90)]);
        all.keep_members(|id| id != 2);
        assert_eq!(
            all.diverged_members().count(),
            0,
            "one is repaired, and the other one replaced"
        );
        (10..30).for_each(|index| all.add(hash_at(index, 0)));
        assert_eq!(
            all.own().map(|own| own.index).collect::<Vec<_>>(),
            (22..30).collect::<Vec<_>>()
        );
    }
}
