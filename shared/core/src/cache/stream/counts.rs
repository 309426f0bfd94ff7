//! Counts the steps of a transaction by outcome, for the request metrics.

use super::{Transaction, WriteResult};
use crate::resp::step::{SetReply, Step, When};
use crate::resp::step_result::StepResult;

/// What the metrics need to know about a transaction after it has been sent.
#[derive(Debug, Default)]
pub struct StepCounts {
    /// The number of steps that only read.
    pub reads: u64,
    /// The number of steps that may change their key.
    pub changes: u64,
    /// The position of each step that can conflict with the state of its key.
    conditional: Vec<(usize, Conflict)>,
}

/// The reply with which a step reports a conflict.
#[derive(Debug, Clone, Copy)]
enum Conflict {
    Nil,
    Zero,
    Error,
}

impl Conflict {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other steps never count as conflicts")]
    const fn for_step(step: &Step) -> Option<Self> {
        match step {
            // An unconditional write gives neither reply, and is too common to be recorded.
            Step::Set(_, When::Always, ..) => None,
            Step::Set(.., SetReply::Status) => Some(Self::Nil),
            Step::Set(.., SetReply::Number) | Step::Expire(..) => Some(Self::Zero),
            Step::Add(_) => Some(Self::Error),
            _ => None,
        }
    }

    const fn is_reported_by(self, result: &StepResult) -> bool {
        matches!(
            (self, result),
            (Self::Nil, StepResult::Value(None))
                | (Self::Zero, StepResult::Integer(0))
                | (Self::Error, StepResult::Error(_))
        )
    }
}

impl StepCounts {
    /// Counts the steps of `transaction`.
    pub fn new(transaction: &Transaction) -> Self {
        let mut counts = Self::default();
        for (position, (_, step)) in transaction.steps.iter().enumerate() {
            if step.is_read() {
                counts.reads += 1;
            } else {
                counts.changes += 1;
                counts.conditional.extend(Conflict::for_step(step).map(|it| (position, it)));
            }
        }
        counts
    }

    /// Returns how many changes had no effect because of the state of their key, such as a
    /// `SET NX` of a key that exists.
    pub fn conflicts(&self, result: &WriteResult) -> u64 {
        let WriteResult::Steps(results) = result else { return 0 };
        let conflicts = self.conditional.iter().map(|(position, conflict)| {
            u64::from(results.get(*position).is_some_and(|it| conflict.is_reported_by(it)))
        });
        conflicts.sum()
    }
}
