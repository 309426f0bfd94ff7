//! Emulates the scripts that rate limiters use to increment a counter with a TTL.
//!
//! A [`Counter`] is stored in the log, so its enums are append only.

use serde::{Deserialize, Serialize};

use super::{Run, Word};
use crate::migrate::cache::ordered::number::{parse_strict_integer, saturating_i64};
use crate::migrate::cache::ordered::parse::parse_step;
use crate::resp::reply::Reply;

/// A script that increments its key and sets a TTL on it, called the *window*.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Counter {
    pub(crate) by: Operand,
    /// The command that starts the window.
    pub(crate) expire: Word,
    pub(crate) window: Operand,
    pub(crate) start: Start,
    pub(crate) answer: Answer,
}

/// A numeric operand of a script: a literal, or an index into `ARGV`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Operand {
    Literal(u32),
    Argument(u8),
}

/// The condition under which a counter script starts a new window by setting the TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Start {
    Always,
    /// The counter is 1 after the increment.
    AtOne,
    /// The counter equals the amount that was just added.
    AtAmount,
    /// The key was missing.
    IfMissing,
    /// The key has no TTL.
    IfNoTtl,
    /// The key has no TTL, or the script's first argument is 1.
    IfNoTtlOrRequested,
    /// Like `IfNoTtlOrRequested`, but a key without a TTL is also reset to 0 first.
    ResetIfNoTtlOrRequested,
}

/// The return value of a counter script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Answer {
    Nil,
    Sum,
    /// The new count, and the remaining TTL in milliseconds.
    SumAndTime,
}

impl Answer {
    fn into_reply(self, sum: Reply, ttl: Reply) -> Reply {
        match self {
            Self::Nil => Reply::Nil,
            Self::Sum => sum,
            Self::SumAndTime => Reply::Array(vec![sum, ttl]),
        }
    }
}

impl Run<'_> {
    /// Evaluates a counter script exactly, command by command.
    pub(super) fn run_counter(&mut self, counter: Counter) -> Result<Reply, Reply> {
        let by = self.operand(counter.by)?;
        let window = self.operand(counter.window)?;
        let is_missing = self.slot.value.is_none();
        let has_no_ttl = self.slot.ttl_ms.is_none();
        if counter.start == Start::ResetIfNoTtlOrRequested && has_no_ttl {
            self.call("set", &[b"0", b"px", &window])?;
        } else if matches!(counter.start, Start::IfMissing | Start::IfNoTtl) {
            // These scripts begin with `SET NX EX`. Only validate that command, because executing
            // it would make the cache treat the counter as a lock.
            parse_step("set", &[b"0", b"ex", &window], self.slot.now_ms)?;
        }
        let sum = self.call("incrby", &[&by])?;
        let starts = match counter.start {
            Start::Always => true,
            Start::AtOne => self.slot.bytes() == b"1",
            Start::AtAmount => self.slot.bytes() == by,
            Start::IfMissing => is_missing,
            Start::IfNoTtl => has_no_ttl,
            Start::IfNoTtlOrRequested | Start::ResetIfNoTtlOrRequested => {
                has_no_ttl || self.is_ttl_reset_requested()
            }
        };
        if starts {
            self.call(counter.expire.as_str(), &[&window])?;
        }
        // A window of zero or less has deleted the key. Return that window unchanged as the TTL.
        let given = parse_strict_integer(&window).filter(|_| self.slot.value.is_none());
        let ttl = given.or(self.slot.ttl_ms.map(saturating_i64)).unwrap_or(-1);
        Ok(counter.answer.into_reply(sum, Reply::Integer(ttl)))
    }

    fn operand(&self, operand: Operand) -> Result<Vec<u8>, Reply> {
        match operand {
            Operand::Literal(number) => Ok(number.to_string().into_bytes()),
            Operand::Argument(number) => self.argument(number.into()).map(<[u8]>::to_vec),
        }
    }

    fn is_ttl_reset_requested(&self) -> bool {
        self.argument_equals(1, b"1")
    }
}
