//! Replays a recorded log, and compares the results with the recorded ones.

use std::fmt;

use dsync_core::Fault;
use dsync_core::compat::format::Format;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::machine::Machine;
use super::recording::{Entry, Input, Part, Recording};

/// A difference between a replay and the results that the release recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The name of the state machine.
    pub machine: &'static str,
    /// The indexes of the first and last log entry of the part that differs.
    pub entries: (u64, u64),
    /// A description of the difference.
    pub what: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { machine, entries: (first, last), what } = self;
        write!(
            f,
            "the {machine} machine, log entries {first} to {last}: {what}. A rule of a \
             released format changed, and nodes of two releases would not agree any more: put it behind \
             the version gate (docs/contribute/formats.md)"
        )
    }
}

/// Accumulates the hashes that a recording stores for each part.
#[derive(Default)]
pub(super) struct Outcome {
    answers: Xxh3,
}

impl Outcome {
    /// Adds the answers of one entry to the hash.
    pub(super) fn hash_answers(&mut self, answers: &[u8]) {
        self.answers.update(answers);
    }

    /// Returns the hash of the state, and the hash of the answers since the last call.
    pub(super) fn take_hashes<M: Machine>(&mut self, machine: &M) -> (u64, u64) {
        let answers = std::mem::take(&mut self.answers).digest();
        (xxh3_64(&machine.snapshot()), answers)
    }
}

/// Returns the machine, switched to the format that the log was recorded with.
pub(super) fn with_format<M: Machine>(mut machine: M, format: u16) -> M {
    let format = Format(format).check().expect("this program knows the format");
    machine.set_format(format);
    machine
}

/// Applies a whole log, and compares the results after each part. If `restored` is set, the machine
/// is then restored from its own snapshot, as in a restart.
///
/// # Errors
/// Returns the first difference.
pub fn replay<M: Machine>(log: &Recording, restored: bool) -> Result<(), Difference> {
    let mut machine = with_format(M::default(), log.format);
    let mut outcome = Outcome::default();
    for part in &log.parts {
        let differs = |what: &str| Difference {
            machine: M::NAME,
            entries: index_range(part),
            what: what.to_owned(),
        };
        for entry in &part.entries {
            apply(&mut machine, entry, log.format, &mut outcome)
                .map_err(|why| differs(&format!("entry {}: {why}", entry.index)))?;
        }
        let (state, answers) = outcome.take_hashes(&machine);
        if answers != part.answers {
            return Err(differs("the answers are not those that the release gave"));
        }
        if state != part.state {
            return Err(differs("the state is not the one that the release came to"));
        }
        if restored {
            let again = M::restore(&machine.snapshot());
            let again = again.map_err(|fault| differs(&format!("its own snapshot: {fault}")))?;
            machine = with_format(again, log.format);
        }
    }
    Ok(())
}

fn apply<M: Machine>(
    machine: &mut M,
    entry: &Entry,
    format: u16,
    outcome: &mut Outcome,
) -> Result<(), String> {
    match &entry.asked {
        Input::Batch(bytes) => {
            let batch = postcard::from_bytes(bytes).map_err(|e| format!("cannot be read: {e}"))?;
            outcome.hash_answers(&M::answers(&machine.apply(entry.at(), &batch)));
        }
        Input::Backup { floor, state } => {
            let restored = machine.restore_backup(*floor, state);
            let restored = restored.map_err(|fault: Fault| format!("a backup: {fault}"))?;
            *machine = with_format(restored, format);
        }
        Input::Origin(origin) => machine.begin(*origin),
    }
    Ok(())
}

fn index_range(part: &Part) -> (u64, u64) {
    let index = |entry: Option<&Entry>| entry.map_or(0, |entry| entry.index);
    (index(part.entries.first()), index(part.entries.last()))
}
