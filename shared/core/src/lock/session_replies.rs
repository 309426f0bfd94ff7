//! Saved outcomes of a session, so that repeated requests have no second effect (L8).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Grant, Outcome};
use crate::compat::format::Format;
use crate::limits::tunable_limit::TunableLimit;
use crate::migrate::Replay;

/// Maximum number of saved outcomes of a session whose client does not acknowledge them. When there
/// are more, the older half is deleted. Current clients acknowledge after a few hundred.
pub static SAVED_MAX: TunableLimit = TunableLimit::new("lock: saved outcomes", 64, 65_536);
/// Maximum number of saved outcomes of a session under the rules of format 1.
const SAVED_MAX_FIRST: usize = 1_024;

/// The decision order that marks a placeholder. A placeholder stands for a request below the floor
/// that the client still awaits, but that has not arrived yet.
const OPEN: u64 = 0;

/// The saved outcomes of one session's requests, indexed by sequence number.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct SessionReplies {
    /// Each outcome, with the order in which it was decided, starting at 1.
    outcomes: Arc<BTreeMap<u64, (u64, Outcome)>>,
    decided: u64,
    /// Requests below this sequence number are stale, unless they are saved or waiting.
    floor: u64,
}

impl SessionReplies {
    /// Raises the floor after the client has reported that it awaits nothing below
    /// `first_outstanding`.
    pub(super) fn raise_floor(&mut self, first_outstanding: u64) {
        if first_outstanding > self.floor {
            self.discard_below(first_outstanding);
        }
    }

    /// Deletes everything below `first_outstanding`, including entries kept by an acknowledgement.
    pub(super) fn discard_below(&mut self, first_outstanding: u64) {
        self.floor = self.floor.max(first_outstanding);
        while self.outcomes.first_key_value().is_some_and(|(seq, _)| *seq < first_outstanding) {
            Arc::make_mut(&mut self.outcomes).pop_first();
        }
    }

    /// Handles an acknowledgement: the client has all answers below `seq`, except for those it
    /// still waits for.
    pub(super) fn acknowledge(&mut self, seq: u64, awaited: &[u64]) {
        if seq <= self.floor {
            return;
        }
        let outcomes = Arc::make_mut(&mut self.outcomes);
        let mut kept = outcomes.split_off(&seq);
        for one in awaited.iter().filter(|one| **one < seq) {
            // An acknowledgement must not revive a request that is already stale.
            let known = outcomes.remove(one);
            if let Some(known) = known.or_else(|| (*one >= self.floor).then(open_placeholder)) {
                kept.entry(*one).or_insert(known);
            }
        }
        *outcomes = kept;
        self.floor = seq;
    }

    /// Saves an outcome.
    pub(super) fn store(&mut self, seq: u64, outcome: Outcome) {
        self.decided = self.decided.saturating_add(1);
        Arc::make_mut(&mut self.outcomes).insert(seq, (self.decided, outcome));
    }

    /// Deletes the older half of the outcomes if the capacity is exceeded.
    pub(super) fn trim_to_capacity(&mut self, format: Format) {
        if format.has(Replay::LateSessionRequests) {
            let most = SAVED_MAX.get();
            self.keep_at_most(most, most / 4);
        } else {
            // Format 1 also treats requests that have not arrived yet as stale, and that must not
            // change.
            self.keep_at_most(SAVED_MAX_FIRST, 0);
        }
    }

    /// Deletes the older half if there are more than `most` outcomes. Up to `unseen` of the highest
    /// missing sequence numbers in the deleted range stay open for late requests.
    fn keep_at_most(&mut self, most: usize, unseen: usize) {
        if self.outcomes.len() <= most {
            return;
        }
        let order = self.outcomes.values().map(|(order, _)| *order).filter(|order| *order != OPEN);
        let mut order: Vec<u64> = order.collect();
        order.sort_unstable();
        let Some(middle) = order.get(order.len() / 2).copied() else { return };
        let is_older = |order: u64| order != OPEN && order < middle;
        let older = self.outcomes.iter().rev().find(|(_, (order, _))| is_older(*order));
        let Some(last) = older.map(|(seq, _)| *seq) else { return };
        let unseen = self.unseen_below(last, unseen);
        let outcomes = Arc::make_mut(&mut self.outcomes);
        outcomes.retain(|_, (order, _)| *order != OPEN && !is_older(*order));
        outcomes.extend(unseen.into_iter().map(|seq| (seq, open_placeholder())));
        self.floor = self.floor.max(last.saturating_add(1));
    }

    /// Returns up to `most` of the highest sequence numbers below `above` whose requests may still
    /// arrive.
    fn unseen_below(&self, mut above: u64, most: usize) -> Vec<u64> {
        let mut found = Vec::new();
        let first = self.floor.max(1);
        for (seq, (order, _)) in self.outcomes.range(..above).rev() {
            let between = seq.saturating_add(1).max(first)..above;
            let open_one = (*order == OPEN).then_some(*seq);
            found.extend(between.rev().chain(open_one).take(most - found.len()));
            if found.len() == most {
                return found;
            }
            above = *seq;
        }
        found.extend((first..above).rev().take(most - found.len()));
        found
    }

    /// Replaces the outcomes of grants that no longer exist, so that a repetition learns this.
    pub(super) fn invalidate_lost_grants(&mut self, is_gone: &impl Fn(&Grant) -> bool) {
        for (_, outcome) in Arc::make_mut(&mut self.outcomes).values_mut() {
            invalidate_lost_grants(outcome, is_gone);
        }
    }

    /// Returns the number of outcomes that were ever saved.
    pub(super) fn decided_count(&self) -> u64 {
        self.decided
    }

    /// Returns the saved outcome of request `seq`, if any.
    pub(super) fn get(&self, seq: u64) -> Option<&Outcome> {
        self.outcomes.get(&seq).filter(|(order, _)| *order != OPEN).map(|(_, outcome)| outcome)
    }

    /// Returns whether a request with that number arrives too late to be executed.
    pub(super) fn is_stale(&self, seq: u64) -> bool {
        seq < self.floor && !self.outcomes.contains_key(&seq)
    }

    /// Returns all saved outcomes with their sequence numbers.
    pub(super) fn into_outcomes(self) -> impl Iterator<Item = (u64, Outcome)> {
        let decided = |(seq, (order, outcome))| (order != OPEN).then_some((seq, outcome));
        Arc::unwrap_or_clone(self.outcomes).into_iter().filter_map(decided)
    }
}

fn open_placeholder() -> (u64, Outcome) {
    (OPEN, Outcome::StaleSeq)
}

/// Replaces the outcome of a grant that no longer exists.
pub(super) fn invalidate_lost_grants(outcome: &mut Outcome, is_gone: &impl Fn(&Grant) -> bool) {
    let grants = if let Outcome::Granted(grants) | Outcome::Taken { grants, .. } = outcome {
        grants.as_slice()
    } else if let Outcome::Converted(grant) = outcome {
        std::slice::from_ref(grant)
    } else {
        &[]
    };
    if grants.iter().any(is_gone) {
        *outcome = Outcome::SessionExpired;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::tunable_limit::override_limits_from_seed;

    fn replies_with_outcomes_for(seqs: impl IntoIterator<Item = u64>) -> SessionReplies {
        let mut saved = SessionReplies::default();
        seqs.into_iter().for_each(|seq| saved.store(seq, Outcome::Timeout));
        saved
    }

    #[test]
    fn raising_the_floor_drops_earlier_outcomes() {
        let mut saved = replies_with_outcomes_for(1..=4);
        saved.raise_floor(3);
        saved.raise_floor(2);
        assert_eq!((saved.get(2), saved.get(3)), (None, Some(&Outcome::Timeout)));
        assert!(saved.is_stale(2) && !saved.is_stale(3));
    }

    #[test]
    fn format_1_keeps_the_latest_outcome_even_with_a_low_sequence_number() {
        let mut saved = replies_with_outcomes_for(2..=1_025);
        saved.store(1, Outcome::Cancelled);
        saved.trim_to_capacity(Format::FIRST);
        assert_eq!(saved.get(1), Some(&Outcome::Cancelled));
        assert_eq!((saved.get(513), saved.get(514)), (None, Some(&Outcome::Timeout)));
        assert!(saved.is_stale(513) && !saved.is_stale(514));
    }

    #[test]
    fn acknowledgement_drops_all_earlier_outcomes_except_awaited_ones() {
        let mut saved = replies_with_outcomes_for((1..100).filter(|seq| *seq != 7));
        // Request 3 has been decided, and request 7 has not arrived yet.
        saved.acknowledge(90, &[3, 7]);
        assert_eq!((saved.get(3), saved.get(4)), (Some(&Outcome::Timeout), None));
        assert!(
            saved.is_stale(4) && saved.is_stale(89) && !saved.is_stale(7) && !saved.is_stale(90)
        );
        assert_eq!((saved.get(7), saved.outcomes.len()), (None, 12));
        saved.store(7, Outcome::Cancelled);
        assert_eq!(saved.get(7), Some(&Outcome::Cancelled));
        // A delayed older acknowledgement does not revive stale requests.
        saved.acknowledge(50, &[4, 7]);
        assert!(saved.is_stale(4));
        saved.acknowledge(101, &[4, 7]);
        assert!(saved.is_stale(4) && saved.get(3).is_none() && saved.get(7).is_some());
        saved.discard_below(8);
        assert!(saved.is_stale(7) && saved.outcomes.is_empty());
    }

    #[test]
    fn recent_unseen_requests_never_become_stale_at_any_capacity() {
        for seed in 1..200 {
            let _drawn = override_limits_from_seed(seed);
            let mut saved = SessionReplies::default();
            for seq in (1..400).filter(|seq| seq % 10 != 0) {
                saved.store(seq, Outcome::Timeout);
                saved.trim_to_capacity(Format::LATEST);
                assert!(saved.get(seq).is_some(), "the last one is always known");
            }
            let recent = 400 - u64::try_from(SAVED_MAX.get()).unwrap().min(390);
            let unseen = (1..400).filter(|seq| seq % 10 == 0 && *seq >= recent);
            assert!(unseen.clone().all(|seq| !saved.is_stale(seq)), "seed {seed}");
            assert!(saved.outcomes.len() <= SAVED_MAX.get());
        }
    }
}
