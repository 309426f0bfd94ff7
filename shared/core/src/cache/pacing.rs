//! Decides how fast a node sends commands to a backing store that is slow.
//!
//! Commands share their connection with the heartbeats. If commands or their retries fill that
//! connection, the node loses its lease. And if each retry had the same timeout as the attempt
//! before, none would be answered in time again.

use crate::Effect;
use crate::protocol::error::CausedFault;

/// The timeout of the first attempt.
const FIRST_TIMEOUT_MS: u64 = 1_000;
/// The maximum timeout of an attempt.
const TIMEOUT_MAX_MS: u64 = 8_000;
/// How long a command is retried without backing off. This is long enough to cover an election.
const QUICK_RETRY_PERIOD_MS: u64 = 2_000;
/// Maximum number of calls in flight.
const CALLS_MAX: usize = 8;
/// A call that takes this much longer than the fastest call counts as delayed by queueing.
const QUEUEING_DELAY_MS: u64 = 250;

/// The retry state of one command.
#[derive(Debug, Clone, Copy)]
pub struct Attempts {
    /// The timeout of the next attempt.
    pub patience_ms: u64,
    /// Whether an earlier attempt may have been executed, or may still be.
    pub is_uncertain: bool,
}

/// What to do after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Stop retrying. The command had no effect.
    GiveUp,
    /// Retry after a pause.
    Repeat,
    /// Retry after a pause, but not while the store leaves heartbeats unanswered.
    RepeatAfterHeartbeat,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { patience_ms: FIRST_TIMEOUT_MS, is_uncertain: false }
    }
}

impl Attempts {
    /// Records a failure `elapsed_ms` after the first attempt began, and returns what to do next.
    pub fn record_failure(&mut self, fault: &CausedFault, elapsed_ms: u64) -> Next {
        let is_unanswered = fault.effect == Effect::Unknown;
        self.is_uncertain |= is_unanswered;
        let is_over = elapsed_ms > QUICK_RETRY_PERIOD_MS || !fault.retryable;
        if is_over && !self.is_uncertain {
            Next::GiveUp
        } else if is_unanswered && elapsed_ms > QUICK_RETRY_PERIOD_MS {
            self.patience_ms = (self.patience_ms * 2).min(TIMEOUT_MAX_MS);
            Next::RepeatAfterHeartbeat
        } else {
            Next::Repeat
        }
    }
}

/// The limit on concurrent calls to Redis with batched writes. Concurrency helps only if the round
/// trip is long.
#[derive(Debug, Clone, Copy)]
pub struct CallWindow {
    size: usize,
    fastest_ms: u64,
}

impl Default for CallWindow {
    fn default() -> Self {
        Self { size: CALLS_MAX, fastest_ms: u64::MAX }
    }
}

impl CallWindow {
    /// Returns how many calls may be in flight, which is at least 1.
    pub fn size(self) -> usize {
        self.size
    }

    /// Adjusts the window to the duration of a call. The window is halved if the call was delayed
    /// by queueing, and grows by one if the delay was below half of that threshold.
    pub fn record_call_duration(&mut self, ms: u64) {
        self.fastest_ms = self.fastest_ms.min(ms);
        let delay = ms - self.fastest_ms;
        if delay > QUEUEING_DELAY_MS {
            self.size = self.size.div_ceil(2);
        } else if delay < QUEUEING_DELAY_MS / 2 {
            self.size = (self.size + 1).min(CALLS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Next::{GiveUp, Repeat, RepeatAfterHeartbeat};
    use super::*;

    #[test]
    fn an_unanswered_command_gets_more_time_and_yields_to_heartbeats() {
        let mut attempts = Attempts::default();
        let lost = CausedFault::unknown("no answer");
        let seen = [1_000, 2_010, 4_000, 8_000, 16_000]
            .map(|elapsed| (attempts.record_failure(&lost, elapsed), attempts.patience_ms));
        let later = |patience| (RepeatAfterHeartbeat, patience);
        assert_eq!(seen, [(Repeat, 1_000), later(2_000), later(4_000), later(8_000), later(8_000)]);
    }

    #[test]
    fn a_refused_command_is_given_up_only_if_no_copy_can_arrive() {
        let mut attempts = Attempts::default();
        let refused = CausedFault::unavailable("no leader");
        assert_eq!(
            [10, 2_010].map(|elapsed| attempts.record_failure(&refused, elapsed)),
            [Repeat, GiveUp]
        );
        let mut attempts = Attempts::default();
        attempts.record_failure(&CausedFault::unknown("no answer"), 1_000);
        assert_eq!(
            (attempts.record_failure(&refused, 9_000), attempts.patience_ms),
            (Repeat, 1_000)
        );
    }

    #[test]
    fn call_window_follows_queueing_delay_regardless_of_round_trip_time() {
        for round_trip in [0, 140, 400] {
            let mut window = CallWindow::default();
            let sizes = [1, 900, 900, 900, 900, 200, 100, 1].map(|ms| {
                window.record_call_duration(round_trip + ms);
                window.size()
            });
            assert_eq!(sizes, [8, 4, 2, 1, 1, 1, 2, 3]);
        }
    }
}
