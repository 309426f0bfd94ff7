//! Commands with an unknown outcome, and whether they may be repeated.

use std::time::Duration;

use crate::protocol::error::CausedFault;
use crate::protocol::fault::Effect;

/// A retry must be answered this long before the stored reply expires: it may still be in transit
/// briefly after its sender has given up.
const MARGIN: Duration = Duration::from_secs(2);

/// Tracks whether a command may have been executed, and how long it can be retried safely. Times
/// are relative to the first attempt.
#[derive(Debug)]
pub struct UnknownOutcome {
    known_for: Duration,
    /// The first attempt that may have been executed: its time and its error.
    first: Option<(Duration, CausedFault)>,
}

impl UnknownOutcome {
    /// Creates a tracker for a command whose reply is kept for at least `known_for` after its
    /// execution.
    pub const fn new(known_for: Duration) -> Self {
        Self { known_for: known_for.saturating_sub(MARGIN), first: None }
    }

    /// Records a failed attempt.
    pub fn record_failed_attempt(&mut self, sent: Duration, fault: &CausedFault) {
        if fault.effect == Effect::Unknown {
            self.first.get_or_insert_with(|| (sent, fault.clone()));
        }
    }

    /// True if an attempt may have been executed.
    pub const fn may_have_executed(&self) -> bool {
        self.first.is_some()
    }

    /// Returns the deadline for further attempts, which is at most `wanted`. It is not enough that
    /// a retry starts in time: the receiving node may wait for a leader or a store until the
    /// deadline.
    pub fn deadline(&self, wanted: Duration) -> Duration {
        let forgotten = self.first.as_ref().map(|(sent, _)| sent.saturating_add(self.known_for));
        forgotten.map_or(wanted, |forgotten| forgotten.min(wanted))
    }

    /// Returns whether the command can still be retried at `now` without taking effect twice.
    pub fn may_repeat(&self, now: Duration) -> bool {
        now < self.deadline(Duration::MAX)
    }

    /// Returns the error to report. That is `last`, unless it claims that the command had no effect
    /// although an earlier attempt may have been executed.
    pub fn most_informative_error(self, last: CausedFault) -> CausedFault {
        match self.first {
            Some((_, doubt)) if last.effect == Effect::None => doubt,
            _ => last,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncertain_command_is_retried_only_while_its_reply_is_stored() {
        let unknown = CausedFault::unknown("no answer");
        let away = CausedFault::unavailable("it is away");
        let at = Duration::from_secs;
        let mut doubt = UnknownOutcome::new(at(5) + MARGIN);
        doubt.record_failed_attempt(at(1), &away);
        assert!(doubt.may_repeat(at(100)), "nothing was done");
        doubt.record_failed_attempt(at(100), &unknown);
        doubt.record_failed_attempt(at(102), &unknown);
        assert!(doubt.may_repeat(at(104)) && !doubt.may_repeat(at(105)));
        assert_eq!([103, 200].map(|wanted| doubt.deadline(at(wanted))), [at(103), at(105)]);
        assert_eq!(doubt.most_informative_error(away), unknown, "it may have been done");
        let mut never = UnknownOutcome::new(Duration::ZERO);
        never.record_failed_attempt(at(1), &unknown);
        assert!(!never.may_repeat(at(1)));
    }
}
