//! A linearizability checker, which searches for a sequential order that explains a history.
//!
//! # Source
//! J. Wing, C. Gong, "Testing and verifying concurrent objects" (1993); G. Lowe, "Testing for
//! linearizability" (2017), whose memoization of visited states keeps the search short.

use std::collections::HashSet;
use std::hash::Hash;

/// The sequential specification of an object.
pub(super) trait Model {
    /// The state of the object.
    type State: Clone + Eq + Hash;
    /// An operation together with its result.
    type Step;

    /// Returns the initial state.
    fn init() -> Self::State;
    /// Returns the state after `step`, or `None` if its result is impossible in `state`.
    fn step(state: &Self::State, step: &Self::Step) -> Option<Self::State>;
}

/// One step with the times between which it took effect.
#[derive(Debug, Clone)]
pub(super) struct Operation<S> {
    pub(super) called: i64,
    pub(super) returned: i64,
    pub(super) step: S,
}

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A sequential order explains the history.
    Explained,
    /// No sequential order explains the history.
    Impossible,
    /// The search reached its step limit.
    Unknown,
}

/// A circular doubly linked list of the events that are not ordered yet, with its head at index 0.
struct Ring {
    next: Vec<usize>,
    before: Vec<usize>,
}

impl Ring {
    fn of(events: usize) -> Self {
        let last = events;
        let next = (1..=last).chain([0]).collect();
        let before = std::iter::once(last).chain(0..last).collect();
        Self { next, before }
    }

    fn unlink(&mut self, at: usize) {
        let next = self.next[at];
        let before = self.before[at];
        self.next[before] = next;
        self.before[next] = before;
    }

    /// Reinserts the event that was removed most recently.
    fn relink(&mut self, at: usize) {
        self.next[self.before[at]] = at;
        self.before[self.next[at]] = at;
    }
}

/// Searches for a sequential order that explains the operations, in at most `most` steps.
pub(super) fn search<M: Model>(operations: &[Operation<M::Step>], most: u64) -> Verdict {
    let call = |(at, op): (usize, &Operation<_>)| [(op.called, false, at), (op.returned, true, at)];
    let mut events: Vec<(i64, bool, usize)> =
        operations.iter().enumerate().flat_map(call).collect();
    // At equal times, calls sort before returns, because the operations may have overlapped.
    events.sort_unstable();
    let mut returns = vec![0; operations.len()];
    for (place, (_, _, op)) in events.iter().enumerate().filter(|(_, event)| event.1) {
        returns[*op] = place + 1;
    }
    let mut ring = Ring::of(events.len());
    let mut ordered = vec![0_u64; operations.len().div_ceil(64)];
    let mut state = M::init();
    let mut taken = Vec::new();
    let mut tried = HashSet::new();
    let mut at = ring.next[0];
    let mut steps = 0;
    while ring.next[0] != 0 {
        steps += 1;
        if steps > most {
            return Verdict::Unknown;
        }
        let (_, is_return, op) = events[at - 1];
        let word = op / 64;
        let bit = 1 << (op % 64);
        if is_return {
            // This operation returned before it was ordered, so the last choice was wrong.
            // Backtrack.
            let Some((call, before)) = taken.pop() else { return Verdict::Impossible };
            let (_, _, op): (_, _, usize) = events[call - 1];
            state = before;
            ordered[op / 64] &= !(1 << (op % 64));
            ring.relink(returns[op]);
            ring.relink(call);
            at = ring.next[call];
            continue;
        }
        if let Some(after) = M::step(&state, &operations[op].step) {
            ordered[word] |= bit;
            if tried.insert((ordered.clone(), after.clone())) {
                taken.push((at, std::mem::replace(&mut state, after)));
                ring.unlink(at);
                ring.unlink(returns[op]);
                at = ring.next[0];
                continue;
            }
            ordered[word] &= !bit;
        }
        at = ring.next[at];
    }
    Verdict::Explained
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// The model of a read-write register.
    struct Register;

    #[derive(Debug, Clone, Copy)]
    enum Step {
        Write(u8),
        Read(u8),
    }

    impl Model for Register {
        type State = u8;
        type Step = Step;

        fn init() -> u8 {
            0
        }

        fn step(state: &u8, step: &Step) -> Option<u8> {
            match step {
                Step::Write(value) => Some(*value),
                Step::Read(value) => (value == state).then_some(*state),
            }
        }
    }

    /// Checks linearizability by trying every order.
    fn brute_force(left: &[Operation<Step>], state: u8) -> bool {
        let first_return = left.iter().map(|op| op.returned).min();
        left.is_empty()
            || (0..left.len()).any(|at| {
                let mut rest = left.to_vec();
                let op = rest.remove(at);
                Some(op.called) <= first_return
                    && Register::step(&state, &op.step)
                        .is_some_and(|after| brute_force(&rest, after))
            })
    }

    #[test]
    fn the_search_agrees_with_brute_force() {
        let mut rng = StdRng::seed_from_u64(7);
        let mut explained = 0;
        for _ in 0..4_000 {
            let operations: Vec<_> = (0..rng.random_range(0..7))
                .map(|_| {
                    let called = rng.random_range(0..12);
                    let value = rng.random_range(0..3);
                    let step = if rng.random() { Step::Write(value) } else { Step::Read(value) };
                    Operation { called, returned: called + rng.random_range(0..6), step }
                })
                .collect();
            let expected = brute_force(&operations, 0);
            explained += u32::from(expected);
            let found = search::<Register>(&operations, u64::MAX);
            let wanted = if expected { Verdict::Explained } else { Verdict::Impossible };
            assert_eq!(found, wanted, "{operations:?}");
        }
        assert!((500..3_500).contains(&explained), "both happen: {explained}");
    }

    #[test]
    fn a_search_that_takes_too_long_gives_no_verdict() {
        let write = Operation { called: 0, returned: 9, step: Step::Write(1) };
        let read = Operation { step: Step::Read(2), ..write };
        let operations = [vec![write; 10], vec![read]].concat();
        assert_eq!(search::<Register>(&operations, 10), Verdict::Unknown);
        assert_eq!(search::<Register>(&operations, 100_000), Verdict::Impossible);
    }
}
