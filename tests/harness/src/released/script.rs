//! Records scripted log entries, for rules whose thresholds random commands do not reliably reach.

use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::raft::LogPosition;

use super::machine::Machine;
use super::recording::{Entry, Input, Part};
use super::replay::Outcome;

/// Applies entries to a state machine and collects them into one part of a log.
#[derive(Debug)]
pub struct Script<'a, M> {
    machine: &'a mut M,
    at: &'a mut LogPosition,
    entries: Vec<Entry>,
    answers: Vec<u8>,
    missing: Vec<&'static str>,
}

impl<'a, M: Machine> Script<'a, M> {
    pub(super) fn new(machine: &'a mut M, at: &'a mut LogPosition) -> Self {
        Self { machine, at, entries: Vec::new(), answers: Vec::new(), missing: Vec::new() }
    }

    pub(super) fn machine(&self) -> &M {
        self.machine
    }

    /// Returns the position of the last entry.
    pub(super) fn position(&self) -> LogPosition {
        *self.at
    }

    pub(super) fn advance_time(&mut self, ms: u64) {
        self.at.t_ms += ms;
    }

    pub(super) fn apply(&mut self, batch: &M::Batch) -> M::Applied {
        self.append(Input::Batch(postcard::to_stdvec(batch).expect("a batch can be encoded")));
        let applied = self.machine.apply(*self.at, batch);
        self.answers.extend(M::answers(&applied));
        applied
    }

    /// Starts a term whose leader advances the counters to `origin`.
    pub(super) fn start_term(&mut self, origin: Origin) {
        self.at.term += 1;
        self.append(Input::Origin(origin));
        let before = self.machine.snapshot();
        self.machine.begin(origin);
        self.require("a new leader advances the counters", self.machine.snapshot() != before);
    }

    /// Makes the recording fail unless the script has observed `behavior`.
    pub(super) fn require(&mut self, behavior: &'static str, was_observed: bool) {
        if !was_observed {
            self.missing.push(behavior);
        }
    }

    /// Returns the recorded part, or the required behaviors that were not observed.
    pub(super) fn finish(self) -> Result<Part, Vec<&'static str>> {
        if !self.missing.is_empty() {
            return Err(self.missing);
        }
        let mut outcome = Outcome::default();
        outcome.hash_answers(&self.answers);
        let (state, answers) = outcome.take_hashes(self.machine());
        Ok(Part { entries: self.entries, state, answers })
    }

    fn append(&mut self, asked: Input) {
        self.at.index += 1;
        let LogPosition { index, term, t_ms } = *self.at;
        self.entries.push(Entry { index, term, t_ms, asked });
    }
}
