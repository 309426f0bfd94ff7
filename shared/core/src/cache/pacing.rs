//! Decides how fast a node sends commands to a backing store that is slow.
//!
//! Commands share their connection with the heartbeats. If they or their copies fill it, the node loses its lease; and
//! if each copy gets the same time as the one before, none is ever answered in time again.

use crate::Effect;
use crate::protocol::error::CausedFault;

/// Time for the first answer.
const ANSWER_MS: u64 = 1_000;
/// The most that this grows to.
const ANSWER_MAX_MS: u64 = 8_000;
/// A command is repeated quickly for so long, which covers an election.
const QUICKLY_MS: u64 = 2_000;
/// Maximum number of calls under way.
const CALLS_MAX: usize = 8;
/// A call that takes this much longer than the fastest one has waited behind too many others.
const DELAY_MS: u64 = 250;

/// The attempts to send one command.
#[derive(Debug, Clone, Copy)]
pub struct Attempts {
    /// Time for the answer to the next one.
    pub patience_ms: u64,
    /// An earlier copy may have been executed, or may still be.
    pub is_uncertain: bool,
}

/// What follows a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// No further one; nothing was done.
    GiveUp,
    /// Another one, after a pause.
    Repeat,
    /// The same, but not while the store leaves heartbeats unanswered.
    RepeatAfterHeartbeat,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { patience_ms: ANSWER_MS, is_uncertain: false }
    }
}

impl Attempts {
    /// Notes a failure, `elapsed_ms` after the first attempt began.
    pub fn failed(&mut self, fault: &CausedFault, elapsed_ms: u64) -> Next {
        let is_unanswered = fault.effect == Effect::Unknown;
        self.is_uncertain |= is_unanswered;
        let is_over = elapsed_ms > QUICKLY_MS || !fault.retryable;
        if is_over && !self.is_uncertain {
            Next::GiveUp
        } else if is_unanswered && elapsed_ms > QUICKLY_MS {
            self.patience_ms = (self.patience_ms * 2).min(ANSWER_MAX_MS);
            Next::RepeatAfterHeartbeat
        } else {
            Next::Repeat
        }
    }
}

/// How many calls with gathered writes may be under way to Redis. Several help only if it is far away.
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
    /// The number; at least 1.
    pub fn size(self) -> usize {
        self.size
    }

    /// Notes how long a call took. It widens only if one more call would not be slow either.
    pub fn took(&mut self, ms: u64) {
        self.fastest_ms = self.fastest_ms.min(ms);
        let delay = ms - self.fastest_ms;
        if delay > DELAY_MS {
            self.size = self.size.div_ceil(2);
        } else if delay < DELAY_MS / 2 {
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
            .map(|elapsed| (attempts.failed(&lost, elapsed), attempts.patience_ms));
        let later = |patience| (RepeatAfterHeartbeat, patience);
        assert_eq!(seen, [(Repeat, 1_000), later(2_000), later(4_000), later(8_000), later(8_000)]);
    }

    #[test]
    fn a_refused_command_is_given_up_only_if_no_copy_can_arrive() {
        let mut attempts = Attempts::default();
        let refused = CausedFault::unavailable("no leader");
        assert_eq!([10, 2_010].map(|elapsed| attempts.failed(&refused, elapsed)), [Repeat, GiveUp]);
        let mut attempts = Attempts::default();
        attempts.failed(&CausedFault::unknown("no answer"), 1_000);
        assert_eq!((attempts.failed(&refused, 9_000), attempts.patience_ms), (Repeat, 1_000));
    }

    #[test]
    fn slow_calls_narrow_the_window_and_quick_ones_widen_it_however_far_redis_is() {
        for round_trip in [0, 140, 400] {
            let mut window = CallWindow::default();
            let sizes = [1, 900, 900, 900, 900, 200, 100, 1].map(|ms| {
                window.took(round_trip + ms);
                window.size()
            });
            assert_eq!(sizes, [8, 4, 2, 1, 1, 1, 2, 3]);
        }
    }
}
