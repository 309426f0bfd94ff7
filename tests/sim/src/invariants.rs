//! Invariants across all nodes, which are checked after every step of a simulation.

use std::collections::BTreeMap;
use std::time::Duration;

use dsd::app::bootstrap::RunningNode;
use dsd::raft::{Engine, Leadership, Progress};
use dsd::roles::lock::LockState;
use dsync::Client;
use dsync::api::RaftStatus;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::hosts::ask_all;
use super::trace::Trace;

/// The number of simulation steps between comparisons of the nodes' whole states. Each comparison
/// has to encode the states.
const HASH_EVERY: u64 = 25;
/// How many times the nodes are polled at the end until they reach the same index, and the pause
/// between polls.
const LAST_LOOKS: (u32, Duration) = (100, Duration::from_millis(70));

/// Asks every node for its Raft status after a run, when all have applied the same entries.
///
/// # Panics
/// If the nodes never reach the same index, or their states differ.
pub(super) async fn ask_and_compare(
    client: &Client,
    nodes: usize,
    trace: &Trace,
    seed: u64,
) -> Vec<RaftStatus> {
    let (mut looks, pause) = LAST_LOOKS;
    loop {
        let said = ask_all(client, nodes, trace).await;
        let states: Vec<_> = said.iter().map(|node| (node.applied, node.state_hash)).collect();
        let mut problems = said.iter().flat_map(|node| &node.problems);
        let found = problems.find(|problem| problem.starts_with("its state differs from"));
        assert!(found.is_none(), "seed {seed}: a node says {found:?}");
        if have_converged(&states, seed) {
            return said;
        }
        looks -= 1;
        assert!(looks > 0, "seed {seed}: the nodes' states cannot be compared: {states:?}");
        tokio::time::sleep(pause).await;
    }
}

/// Returns whether all nodes are at the same index and have reported a state hash.
///
/// # Panics
/// If the indexes are equal but the hashes differ.
fn have_converged(states: &[(u64, u64)], seed: u64) -> bool {
    let Some(first) = states.first() else { return true };
    let compared = states.iter().all(|(index, hash)| *index == first.0 && *hash != 0);
    let equal = states.iter().all(|state| state == first);
    assert!(!compared || equal, "seed {seed}: the nodes' states differ at the end: {states:?}");
    compared
}

/// Handles for observing a running node from outside the simulation.
#[derive(Debug)]
pub(super) struct Watched {
    leadership: watch::Receiver<Leadership>,
    engine: Engine<LockState>,
}

impl Watched {
    pub(super) fn from_node(node: &RunningNode) -> Self {
        let engine = node.service().parts().role.lock().expect("a lock node").engine().clone();
        Self { leadership: node.leadership(), engine }
    }

    fn observe(&self) -> NodeObservation {
        let view = self.leadership.borrow();
        NodeObservation {
            leads: view.mine.then_some(view.term),
            reached: self.engine.log_progress(),
            token: self.engine.peek(|state| state.last_token().0),
        }
    }
}

/// The state of a node after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeObservation {
    /// The term in which the node believes that it is the leader, if any.
    pub leads: Option<u64>,
    /// The node's progress through the log.
    pub reached: Progress,
    /// The largest fencing token in the node's state.
    pub token: u64,
}

/// Counts of the invariant checks that were made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CheckCounts {
    /// Simulation steps that were checked.
    pub steps: u64,
    /// The number of log positions at which more than one node was observed.
    pub positions: u64,
    /// The number of comparisons between the state hashes of two nodes.
    pub states: u64,
}

/// Checks the nodes against everything observed earlier in the run.
///
/// # Panics
/// The methods panic if an invariant is violated. The message names the seed.
#[derive(Debug)]
pub struct Invariants {
    seed: u64,
    looks: CheckCounts,
    /// Maps each term to the index of the node that was its leader.
    leaders: BTreeMap<u64, usize>,
    /// The latest observation of each node since it last started.
    last: Vec<NodeObservation>,
    /// Maps a log index to the entry's term and the largest token after applying the entry.
    positions: BTreeMap<u64, (u64, u64)>,
    /// Maps a log index to the hash of the state after applying that entry.
    states: BTreeMap<u64, u64>,
}

impl Invariants {
    /// Creates a checker for a run that has not started yet.
    pub fn new(seed: u64, nodes: usize) -> Self {
        let last = vec![NodeObservation::default(); nodes];
        let (leaders, positions, states) = <_>::default();
        Self { seed, looks: CheckCounts::default(), leaders, last, positions, states }
    }

    /// Returns the counts of the checks so far.
    pub fn check_counts(&self) -> CheckCounts {
        self.looks
    }

    pub(super) fn check_nodes(&mut self, nodes: &[Option<Watched>]) {
        self.looks.steps += 1;
        for (at, node) in nodes.iter().enumerate() {
            self.node(at, node.as_ref().map(Watched::observe));
        }
        if self.looks.steps.is_multiple_of(HASH_EVERY) {
            for node in nodes.iter().flatten() {
                let index = node.engine.log_progress().applied;
                let same =
                    nodes.iter().flatten().filter(|n| n.engine.log_progress().applied == index);
                // Hash the state only if another node is or was at the same index, because there is
                // nothing to compare otherwise.
                if same.count() > 1 || self.states.contains_key(&index) {
                    let (index, hash) = node.engine.state_hash();
                    self.check_state_hash(index, hash);
                }
            }
        }
    }

    /// Checks one node after a step. `None` means that the node is down.
    pub fn node(&mut self, at: usize, observed: Option<NodeObservation>) {
        let seed = self.seed;
        let Some(last) = self.last.get_mut(at) else { return };
        let Some(observed) = observed else {
            *last = NodeObservation::default();
            return;
        };
        let before = std::mem::replace(last, observed);
        if before == observed {
            return;
        }
        if let Some(term) = observed.leads {
            let leader = *self.leaders.entry(term).or_insert(at);
            assert!(leader == at, "seed {seed}: nodes {leader} and {at} led in term {term}");
        }
        let now = observed.reached;
        let then = before.reached;
        assert!(now.committed >= then.committed, "seed {seed}: node {at}: {now:?} after {then:?}");
        assert!(now.applied >= then.applied, "seed {seed}: node {at}: {now:?} after {then:?}");
        if now.applied > 0 {
            self.check_position(now.applied, (now.term, observed.token));
        }
    }

    /// Checks that all nodes have the same term and largest token at an index, and that neither
    /// decreases along the log.
    fn check_position(&mut self, index: u64, observed: (u64, u64)) {
        let seed = self.seed;
        if let Some(known) = self.positions.insert(index, observed) {
            assert!(known == observed, "seed {seed}: index {index} is {observed:?} and {known:?}");
            self.looks.positions += 1;
            return;
        }
        let rise = |a: (u64, u64), b: (u64, u64)| a.0 <= b.0 && a.1 <= b.1;
        if let Some((earlier, known)) = self.positions.range(..index).next_back() {
            assert!(
                rise(*known, observed),
                "seed {seed}: {known:?} at {earlier}, {observed:?} at {index}"
            );
        }
        if let Some((later, known)) = self.positions.range(index + 1..).next() {
            assert!(
                rise(observed, *known),
                "seed {seed}: {observed:?} at {index}, {known:?} at {later}"
            );
        }
    }

    /// Checks that all nodes have the same state hash at a log index.
    pub fn check_state_hash(&mut self, index: u64, hash: u64) {
        if let Some(known) = self.states.insert(index, hash) {
            assert!(known == hash, "seed {}: two states at index {index}", self.seed);
            self.looks.states += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::unnecessary_wraps, reason = "a node that is down is told as None beside it")]
    fn at(committed: u64, applied: u64, term: u64, token: u64) -> Option<NodeObservation> {
        Some(NodeObservation { leads: None, reached: Progress { committed, applied, term }, token })
    }

    fn violates_invariants(steps: &[(usize, Option<NodeObservation>)]) -> bool {
        let steps = steps.to_vec();
        let run = move || {
            let mut invariants = Invariants::new(1, 3);
            for (node, observed) in steps {
                invariants.node(node, observed);
            }
        };
        std::panic::catch_unwind(run).is_err()
    }

    #[test]
    fn an_index_that_goes_back_is_found_unless_the_node_restarted() {
        assert!(!violates_invariants(&[
            (0, at(5, 5, 1, 9)),
            (0, at(6, 5, 1, 9)),
            (0, at(7, 7, 1, 9))
        ]));
        assert!(violates_invariants(&[(0, at(5, 5, 1, 9)), (0, at(4, 5, 1, 9))]));
        assert!(violates_invariants(&[(0, at(5, 5, 1, 9)), (0, at(5, 4, 1, 9))]));
        assert!(!violates_invariants(&[(0, at(5, 5, 1, 9)), (0, None), (0, at(0, 3, 1, 2))]));
    }

    #[test]
    fn nodes_that_disagree_at_an_index_and_decreasing_tokens_are_found() {
        assert!(!violates_invariants(&[
            (0, at(5, 5, 1, 9)),
            (1, at(5, 5, 1, 9)),
            (2, at(0, 2, 1, 3))
        ]));
        assert!(violates_invariants(&[(0, at(5, 5, 1, 9)), (1, at(5, 5, 2, 9))]), "another entry");
        assert!(violates_invariants(&[(0, at(5, 5, 1, 9)), (1, at(5, 5, 1, 8))]), "another token");
        assert!(violates_invariants(&[(0, at(5, 5, 1, 9)), (1, at(5, 6, 1, 8))]), "falls");
        assert!(
            violates_invariants(&[(0, at(5, 5, 1, 9)), (1, at(5, 4, 1, 10))]),
            "was larger before"
        );
    }

    #[test]
    fn two_leaders_of_one_term_are_found_even_one_after_the_other() {
        let leads =
            |term| Some(NodeObservation { leads: Some(term), ..NodeObservation::default() });
        assert!(!violates_invariants(&[(0, leads(1)), (1, leads(2)), (0, leads(3))]));
        assert!(violates_invariants(&[(0, leads(1)), (0, None), (1, leads(1))]));
    }

    #[test]
    #[should_panic(expected = "states differ at the end")]
    fn different_final_hashes_at_the_same_index_panic() {
        assert!(have_converged(&[(4, 1), (4, 1)], 1));
        assert!(!have_converged(&[(4, 1), (5, 2)], 1) && !have_converged(&[(4, 0), (4, 0)], 1));
        have_converged(&[(4, 1), (4, 1), (4, 2)], 1);
    }

    #[test]
    #[should_panic(expected = "two states at index 4")]
    fn two_states_at_one_index_are_found() {
        let mut invariants = Invariants::new(1, 3);
        invariants.check_state_hash(4, 1);
        invariants.check_state_hash(4, 2);
    }
}
