//! Steps of Redis commands that take effect together.

use serde::{Deserialize, Serialize};

use super::message::{WRITE_OVERHEAD, WriteResult};
use crate::cache::op::{Condition, Key, VALUE_MAX};
use crate::resp::plan::{self, Held};
use crate::resp::step::{End, Step};
use crate::resp::step_result::StepResult;
use crate::{Code, Fault};

/// Maximum [size](Transaction::size) of an atomic transaction, and of the transactions of a
/// request.
pub const TRANSACTION_BYTES: usize = 768 * 1024;
/// Maximum number of steps of an atomic transaction. A command has one step for each of its keys.
pub const TRANSACTION_STEPS: usize = 4_096;

/// A Redis command, or the commands between `MULTI` and `EXEC`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Transaction {
    /// The steps, in order.
    pub steps: Vec<(Key, Step)>,
    /// The key under `WATCH`, with the condition that it is unchanged.
    pub watched: Option<(Key, Condition)>,
}

impl Transaction {
    /// Creates a transaction that watches no key.
    pub const fn new(steps: Vec<(Key, Step)>) -> Self {
        Self { steps, watched: None }
    }

    /// Returns the size that one step counts for.
    pub fn step_size((key, step): &(Key, Step)) -> usize {
        WRITE_OVERHEAD + key.as_str().len() + step.argument_bytes()
    }

    /// Returns the approximate size in a log entry.
    pub fn size(&self) -> usize {
        let watched = self.watched.as_ref().map_or(0, |(key, _)| key.as_str().len());
        self.steps.iter().map(Self::step_size).sum::<usize>().max(WRITE_OVERHEAD) + watched
    }

    /// Returns whether the transaction is small enough for one log entry.
    pub fn fits(&self) -> bool {
        self.steps.len() <= TRANSACTION_STEPS && self.size() <= TRANSACTION_BYTES
    }

    /// Returns all keys that the transaction reads, changes or watches.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.steps.iter().map(|(key, _)| key).chain(self.watched.iter().map(|(key, _)| key))
    }

    /// Returns whether no step can change a key.
    pub fn is_read_only(&self) -> bool {
        self.steps.iter().all(|(_, step)| step.is_read())
    }

    /// Returns whether a step removes a value unconditionally.
    pub fn removes_value(&self) -> bool {
        self.steps.iter().any(|(_, step)| step.is_removal())
    }

    /// Evaluates a read-only transaction, given the state of each of its [keys](Self::keys).
    /// `now_ms` is the Unix time.
    pub fn evaluate_reads(&self, held: &[Held], now_ms: i64) -> WriteResult {
        if let Some((_, unchanged)) = &self.watched
            && held.last().is_none_or(|watched| watched.unchanged_condition() != *unchanged)
        {
            return WriteResult::WatchFailed;
        }
        let evaluate = |((_, step), held): (&(Key, Step), &Held)| {
            let mut done = plan::in_store(std::slice::from_ref(step), held.clone(), now_ms)?;
            done.replies.pop().map(StepResult::from)
        };
        let results: Option<_> = self.steps.iter().zip(held).map(evaluate).collect();
        results.map_or(WriteResult::TooLarge, WriteResult::Steps)
    }

    /// Checks the transactions of a request that came over the network.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the request or one of its values is too large.
    pub fn check_all(transactions: &[Self]) -> Result<(), Fault> {
        let is_valid = |transaction: &Self| {
            transaction.fits()
                && transaction.steps.iter().all(|(_, step)| {
                    !matches!(step, Step::Set(value, ..) if value.as_slice().len() > VALUE_MAX)
                })
        };
        let size: usize = transactions.iter().map(Self::size).sum();
        if (1..=TRANSACTION_BYTES).contains(&size) && transactions.iter().all(is_valid) {
            return Ok(());
        }
        let text = format!(
            "a request must have Redis commands of 1 to {TRANSACTION_BYTES} bytes, with at most \
             {TRANSACTION_STEPS} keys per transaction and {VALUE_MAX} bytes per value"
        );
        Err(Fault::new(Code::InvalidArgument, text))
    }

    /// Returns the keys whose values the client expects to be replaced or removed.
    pub(in crate::cache) fn outdated_keys(&self) -> impl Iterator<Item = &Key> {
        self.steps.iter().filter(|(_, step)| step.replaces_or_removes_value()).map(|(key, _)| key)
    }

    pub(super) fn may_add_data(&self) -> bool {
        self.steps.iter().any(|(_, step)| step.may_store_value())
    }

    pub(super) fn uses_wall_clock(&self) -> bool {
        self.steps.iter().any(|(_, step)| {
            matches!(
                step,
                Step::EndTime(_)
                    | Step::Set(_, _, End::At(_), _)
                    | Step::Expire(End::At(_), _)
                    | Step::GetAndExpire(End::At(_))
            )
        })
    }

    /// Replaces all steps by evictions of the keys that they outdate, unless none stores a value.
    pub(super) fn discard_values(&mut self) {
        if !self.may_add_data() {
            return;
        }
        self.steps.retain(|(_, step)| step.replaces_or_removes_value());
        for (_, step) in self.steps.iter_mut().filter(|(_, step)| !step.is_removal()) {
            *step = Step::TooLong(0);
        }
    }
}
