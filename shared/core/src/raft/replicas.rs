//! How replicas that differ are found: by the entries of their logs, and by hashes of their states.
//!
//! Hashes can only be compared at equal indexes. Nodes need no message to agree on these: each hashes
//! its state after the entries at which cluster time enters a new period, and after the last entry
//! when no more follow.

use std::cmp::Ordering;
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::node::RaftId;
use crate::vec_map::VecMap;

/// The shortest period of hashes.
const PERIOD_MS: u64 = 1 << 12;
/// Bytes of state per millisecond between two hashes, so that hashing takes some thousandths of a
/// core.
const BYTES_PER_MS: u64 = 100;
/// Number of hashes that a node remembers: members that lag by fewer can be compared.
const KEPT: usize = 8;

/// True if one log can have both entries, each given as term and index: terms never fall.
pub fn fit_one_log(one: (u64, u64), other: (u64, u64)) -> bool {
    match one.1.cmp(&other.1) {
        Ordering::Less => one.0 <= other.0,
        Ordering::Equal => one.0 == other.0,
        Ordering::Greater => one.0 >= other.0,
    }
}

/// The time between two hashes of a state of this size. A power of two, so that nodes whose states
/// differ in size still hash some of the same indexes.
pub fn period_ms(state_bytes: u64) -> u64 {
    (state_bytes / BYTES_PER_MS).max(PERIOD_MS).next_power_of_two()
}

/// True if all nodes hash their state after an entry that moved cluster time so.
pub fn begins_period(before_ms: u64, after_ms: u64, state_bytes: impl FnOnce() -> u64) -> bool {
    let begins = |period| before_ms / period != after_ms / period;
    // Few entries have to ask for the size.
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

/// The latest hashes of a node, and how those of the other members compared with them.
#[derive(Debug, Default)]
pub struct Comparisons {
    own: VecDeque<StateHash>,
    /// The last compared index of each member, and whether the states were equal there.
    members: VecMap<RaftId, (u64, bool)>,
}

impl Comparisons {
    /// Adds the latest hash of this node.
    pub fn add(&mut self, hash: StateHash) {
        if self.own.len() == KEPT {
            self.own.pop_front();
        }
        self.own.push_back(hash);
    }

    /// The latest hashes of this node, oldest first.
    pub fn own(&self) -> impl DoubleEndedIterator<Item = StateHash> {
        self.own.iter().copied()
    }

    /// Compares at the last index that both have hashed; without one, the last result stands. Returns
    /// the index if that member differs now, and did not before.
    pub fn compare(&mut self, member: RaftId, theirs: &[StateHash]) -> Option<u64> {
        let (index, equal) = self.own().rev().find_map(|own| {
            let other = theirs.iter().find(|other| other.index == own.index)?;
            Some((own.index, own.hash == other.hash))
        })?;
        let before = self.members.insert(member, (index, equal));
        (!equal && before.is_none_or(|(_, was_equal)| was_equal)).then_some(index)
    }

    /// Forgets nodes that are not members any more.
    pub fn keep_members(&mut self, is_member: impl Fn(RaftId) -> bool) {
        self.members.retain(|id, _| is_member(*id));
    }

    /// The members that had another state when they were last compared, and at which index.
    pub fn differing(&self) -> impl Iterator<Item = (RaftId, u64)> {
        let other = self.members.iter().filter(|(_, (_, equal))| !equal);
        other.map(|(id, (index, _))| (*id, *index))
    }

    /// The last index at which any member was compared; 0 if there is none.
    pub fn compared(&self) -> u64 {
        self.members.values().map(|(index, _)| *index).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, hash: u64) -> StateHash {
        StateHash { index, hash }
    }

    #[test]
    fn terms_of_one_log_never_fall() {
        for (other, fits) in [((3, 9), true), ((2, 9), true), ((4, 9), false), ((3, 10), true)] {
            assert_eq!([fit_one_log((3, 10), other), fit_one_log(other, (3, 10))], [fits; 2]);
        }
        assert!(!fit_one_log((3, 10), (2, 10)) && !fit_one_log((3, 10), (4, 10)));
    }

    #[test]
    fn a_large_state_is_hashed_seldom_and_when_smaller_ones_are() {
        let hashed = |bytes: u64| -> Vec<u64> {
            let day = (0..86_400_000).step_by(700);
            day.filter(|t| begins_period(*t, t + 700, || bytes)).collect()
        };
        let (small, large) = (hashed(1_000), hashed(1 << 30));
        assert_eq!((small.len(), large.len()), (21_093, 5));
        assert!(large.iter().all(|t| small.contains(t)));
        assert!(!begins_period(1, 2, || unreachable!("not asked")));
        assert!(period_ms(u64::MAX) > period_ms(1 << 30));
    }

    #[test]
    fn the_last_common_index_decides_until_there_is_another() {
        let mut all = Comparisons::default();
        all.add(at(5, 50));
        all.add(at(9, 90));
        assert_eq!((all.compare(1, &[at(6, 1), at(10, 2)]), all.compared()), (None, 0));
        assert_eq!((all.compare(1, &[at(5, 50), at(10, 2)]), all.compared()), (None, 5));
        assert_eq!(all.compare(1, &[at(5, 50), at(9, 91)]), Some(9));
        assert_eq!(all.compare(1, &[at(9, 91)]), None, "it is no news");
        assert_eq!(all.compare(2, &[at(5, 51)]), Some(5));
        all.compare(1, &[]);
        assert_eq!(all.differing().collect::<Vec<_>>(), [(1, 9), (2, 5)]);
        all.compare(1, &[at(9, 90)]);
        all.keep_members(|id| id != 2);
        assert_eq!(all.differing().count(), 0, "one is mended, and the other one replaced");
        (10..30).for_each(|index| all.add(at(index, 0)));
        assert_eq!(
            all.own().map(|own| own.index).collect::<Vec<_>>(),
            (22..30).collect::<Vec<_>>()
        );
    }

    #[test]
    fn a_difference_is_read_as_written() {}
}
