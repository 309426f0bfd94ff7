//! Validation of terms, indexes and times from other nodes.
//!
//! openraft increments terms and indexes without overflow checks, and stores a vote before anything
//! else is known about its sender. A number near the maximum would crash every node that receives
//! it, and again after each restart. So any number in the lower half of the range is accepted, but
//! a number in the upper half only if it is close to this node's own. A single call can then never
//! exhaust the range, and a cluster that reaches the midpoint keeps working.

use dsync::peer::{Entry, LogId, LogRange, Payload, RaftCall, Vote};

/// Terms and indexes up to this are always accepted.
const NUMBER: u64 = u64::MAX / 2;
/// Cluster times up to this value, about nine thousand years, are always accepted.
const TIME_MS: u64 = 1 << 48;
/// Beyond those limits, a number may exceed this node's own by at most this much. Exhausting the
/// range in such steps would take two billion calls, each of which waits for a disk.
const REACH: u64 = 1 << 32;

/// This node's term, log index and time, against which a peer's numbers are validated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OwnNumbers {
    /// The term of this node's vote.
    pub(crate) term: u64,
    /// Index of the last entry in this node's log.
    pub(crate) index: u64,
    /// The largest known cluster time.
    pub(crate) t_ms: u64,
}

/// Why a call contains invalid numbers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadNumber {
    /// A number is too large.
    #[error("{what} {number} is too far ahead: this node is at {own}")]
    Far { what: &'static str, number: u64, own: u64 },
    /// Entries are not consecutive.
    #[error("found entry {index}, expected entry {expected}")]
    Gap { index: u64, expected: u64 },
    /// An entry or a snapshot has a later term than the leader that sent it.
    #[error("{what} has term {term}, but its leader has term {leader}")]
    LaterTerm { what: &'static str, term: u64, leader: u64 },
}

/// Checks all numbers of a call before it is processed. `own` is only called if a number is
/// unusually large.
pub(crate) fn check(call: &RaftCall, own: impl Fn() -> OwnNumbers) -> Result<(), BadNumber> {
    let judge = Validator { own };
    match call {
        RaftCall::Append { vote, prev, commit, entries, t_ms } => {
            judge.check_vote(vote)?;
            judge.check_log_id("the previous entry", *prev)?;
            judge.check_log_id("the commit index", *commit)?;
            judge.check_time(*t_ms)?;
            judge.check_entries(vote, *prev, entries)
        }
        RaftCall::Vote { vote, last, .. } => {
            judge.check_vote(vote)?;
            judge.check_log_id("the last entry", *last)
        }
        RaftCall::Snapshot { vote, last, membership_at, .. } => {
            judge.check_vote(vote)?;
            judge.check_log_id("the last entry", *last)?;
            judge.check_log_id("the membership", *membership_at)?;
            check_term_not_after_leader("a snapshot", *last, vote)
        }
        RaftCall::Transfer { from, last, .. } => {
            judge.check_vote(from)?;
            judge.check_log_id("the last entry", *last)
        }
        RaftCall::Standing { has, kept, .. } => {
            let place = |of: &LogRange| Some(LogId { term: of.term, index: of.index });
            judge.check_log_id("the end of its log", place(has))?;
            judge.check_log_id("the last committed entry on its disk", place(kept))
        }
        RaftCall::Committed(last) => {
            judge.check_log_id("the last committed entry", last.map(|last| last.id))
        }
        RaftCall::Compare(_) | RaftCall::Memory | RaftCall::Clock | RaftCall::Roster(_) => Ok(()),
    }
}

/// Validates the vote in a reply against this node's term `own`.
pub(crate) fn check_reply_vote(vote: &Vote, own: u64) -> Result<(), BadNumber> {
    check_plausible("term", vote.term, NUMBER, || own)
}

fn check_plausible(
    what: &'static str,
    number: u64,
    limit: u64,
    own: impl Fn() -> u64,
) -> Result<(), BadNumber> {
    if number <= limit {
        return Ok(());
    }
    let own = own();
    let reach = own.saturating_add(REACH).min(u64::MAX - REACH);
    if number <= reach { Ok(()) } else { Err(BadNumber::Far { what, number, own }) }
}

fn check_term_not_after_leader(
    what: &'static str,
    id: Option<LogId>,
    vote: &Vote,
) -> Result<(), BadNumber> {
    match id {
        Some(id) if id.term > vote.term => {
            Err(BadNumber::LaterTerm { what, term: id.term, leader: vote.term })
        }
        Some(_) | None => Ok(()),
    }
}

struct Validator<F> {
    own: F,
}

impl<F: Fn() -> OwnNumbers> Validator<F> {
    fn check_vote(&self, vote: &Vote) -> Result<(), BadNumber> {
        check_plausible("term", vote.term, NUMBER, || (self.own)().term)
    }

    fn check_log_id(&self, what: &'static str, id: Option<LogId>) -> Result<(), BadNumber> {
        let Some(id) = id else { return Ok(()) };
        check_plausible(what, id.term, NUMBER, || (self.own)().term)?;
        check_plausible(what, id.index, NUMBER, || (self.own)().index)
    }

    fn check_time(&self, t_ms: u64) -> Result<(), BadNumber> {
        check_plausible("cluster time", t_ms, TIME_MS, || (self.own)().t_ms)
    }

    /// Checks that entries follow `prev` without a gap, which openraft assumes.
    fn check_entries(
        &self,
        vote: &Vote,
        prev: Option<LogId>,
        entries: &[Entry],
    ) -> Result<(), BadNumber> {
        let first = prev.map_or(0, |prev| prev.index.saturating_add(1));
        for (expected, entry) in (first..).zip(entries) {
            if entry.id.index != expected {
                return Err(BadNumber::Gap { index: entry.id.index, expected });
            }
            self.check_log_id("an entry", Some(entry.id))?;
            check_term_not_after_leader("an entry", Some(entry.id), vote)?;
            if let Payload::Normal { t_ms, .. } = &entry.payload {
                self.check_time(*t_ms)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF: u64 = u64::MAX / 2;

    fn vote(term: u64) -> Vote {
        Vote { term, node: Some(1), committed: true }
    }

    fn at(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    fn new_node_numbers() -> OwnNumbers {
        OwnNumbers { term: 3, index: 10, t_ms: 5_000 }
    }

    fn append(prev: Option<LogId>, entries: &[(u64, u64)], t_ms: u64) -> RaftCall {
        let entry =
            |(term, index): &(u64, u64)| Entry { id: at(*term, *index), payload: Payload::Blank };
        let entries = entries.iter().map(entry).collect();
        RaftCall::Append { vote: vote(3), prev, commit: None, entries, t_ms }
    }

    fn vote_call(term: u64, last: Option<LogId>) -> RaftCall {
        RaftCall::Vote { vote: vote(term), last, pre: false, transfer: true }
    }

    #[test]
    fn lower_half_of_the_range_is_accepted_and_upper_half_is_refused() {
        for term in [0, 4, u64::MAX / 4, HALF] {
            assert_eq!(
                check(&vote_call(term, Some(at(1, HALF))), new_node_numbers),
                Ok(()),
                "{term}"
            );
        }
        for term in [HALF + 1, u64::MAX - 1, u64::MAX] {
            assert!(check(&vote_call(term, None), new_node_numbers).is_err(), "{term}");
            assert!(check(&vote_call(3, Some(at(term, 1))), new_node_numbers).is_err(), "{term}");
            assert!(check(&vote_call(3, Some(at(1, term))), new_node_numbers).is_err(), "{term}");
            let from = RaftCall::Transfer { from: vote(term), to: 1, last: None };
            assert!(check(&from, new_node_numbers).is_err(), "{term}");
        }
    }

    /// Otherwise one call with the largest unchecked number would stop the cluster permanently.
    #[test]
    fn cluster_at_the_midpoint_can_advance_but_never_reach_the_maximum() {
        let there = || OwnNumbers { term: HALF, index: HALF, t_ms: TIME_MS };
        assert_eq!(check(&vote_call(HALF + 1, Some(at(HALF + 1, HALF + 1))), there), Ok(()));
        assert_eq!(check(&append(None, &[], TIME_MS + 100), there), Ok(()));
        assert!(check(&vote_call(HALF + REACH + 1, None), there).is_err());
        let end = || OwnNumbers { term: u64::MAX, index: u64::MAX, t_ms: u64::MAX };
        assert!(check(&vote_call(u64::MAX, None), end).is_err());
        assert_eq!(check_reply_vote(&vote(HALF + 1), HALF), Ok(()));
        assert!(check_reply_vote(&vote(u64::MAX), 3).is_err());
    }

    #[test]
    fn entries_with_gaps_or_later_terms_are_refused() {
        assert_eq!(check(&append(None, &[(1, 0), (3, 1)], 0), new_node_numbers), Ok(()));
        assert_eq!(check(&append(Some(at(1, 4)), &[(1, 5), (1, 6)], 0), new_node_numbers), Ok(()));
        for entries in [&[(1, 1)][..], &[(1, 0), (1, 2)], &[(1, u64::MAX)], &[(4, 0)]] {
            assert!(check(&append(None, entries, 0), new_node_numbers).is_err(), "{entries:?}");
        }
        let last = Some(at(1, u64::MAX));
        assert!(check(&append(last, &[(1, u64::MAX)], 0), new_node_numbers).is_err());
    }

    #[test]
    fn implausible_times_and_snapshot_positions_are_refused() {
        assert_eq!(check(&append(None, &[], TIME_MS), new_node_numbers), Ok(()));
        assert!(check(&append(None, &[], u64::MAX), new_node_numbers).is_err());
        let snapshot = |term, index| RaftCall::Snapshot {
            vote: vote(3),
            id: 1,
            last: Some(at(term, index)),
            membership_at: Some(at(1, 0)),
            membership: dsync::peer::Membership::default(),
            offset: 0,
            data: bytes::Bytes::new(),
            done: true,
        };
        assert_eq!(check(&snapshot(3, 100), new_node_numbers), Ok(()));
        assert!(
            check(&snapshot(4, 100), new_node_numbers).is_err(),
            "of a later term than its leader"
        );
        assert!(check(&snapshot(3, u64::MAX), new_node_numbers).is_err());
    }
}
