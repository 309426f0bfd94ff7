//! Numbers that a deployment never uses twice, even if it loses a cluster: fencing tokens, session
//! ids, ids of events, receipts of jobs and versions of cached values.
//!
//! The wall clock is scaled to 2^20 numbers per second, which is more than a cluster can use. A
//! counter that starts at the clock therefore stays behind it, and any counter that starts at the
//! clock later is above all its numbers. This holds unless the clock goes back, or a counter is set
//! ahead of it.

use serde::{Deserialize, Serialize};

use crate::compat::format::Format;
use crate::migrate::Replay;
use crate::node::ClusterId;

/// The number of low bits of a clock value that hold the fraction of a second.
pub const SECOND_BITS: u32 = 20;
/// The maximum clock value, reached in the year 2106. Above it, half of the integers that a double
/// represents exactly remain available to counters.
const CLOCK_MAX: u64 = (1 << 52) - (1 << SECOND_BITS);
/// A restore moves a counter ahead of the clock in multiples of this step, which equals 12 days of
/// clock values.
///
/// That is much longer than a recovery takes, yet thousands of steps fit below [`EXACT_MAX`].
const STEP: u64 = 1 << 40;
/// The largest integer up to which a double represents every integer exactly.
const EXACT_MAX: u64 = (1 << 53) - 1;

/// Converts `wall_ms`, in milliseconds since the Unix epoch, to a clock value with 2^20 numbers per
/// second.
pub fn clock_value_from_wall_ms(wall_ms: u64) -> u64 {
    (wall_ms.saturating_mul(1 << SECOND_BITS) / 1_000).min(CLOCK_MAX)
}

/// Computes the value at which a counter resumes after a backup is restored. The source cluster has
/// used more numbers since the backup, and so may other clusters that were restored from it.
#[derive(Debug, Clone, Copy)]
pub struct Restore {
    /// The format of the running cluster.
    pub format: Format,
    /// The current [clock value](clock_value_from_wall_ms), or 0 if it is unknown.
    pub clock: u64,
    /// An upper bound on the numbers that the source cluster can have used since the backup.
    pub gap: u64,
}

impl Restore {
    /// Returns the counter value after restoring a backup whose last number is `last`, or `None` if
    /// the numbers are exhausted.
    ///
    /// The clock is above all numbers in use, unless the backup is ahead of it. In that case,
    /// adding only the gap would give every restore the same numbers. So the result is the clock
    /// plus as many whole steps as are needed to pass the gap. A later restore starts higher by the
    /// time that has elapsed or, if it needs one step less, far lower. The two ranges can only meet
    /// again whole steps later.
    pub fn counter_after_restore(self, last: u64) -> Option<u64> {
        if self.follows_clock() && last < self.clock {
            return Some(self.clock);
        }
        let least = last.checked_add(self.gap)?.max(self.clock);
        if !self.follows_clock() {
            return Some(least);
        }
        // Limit the step, so that half of the remaining exact numbers stay available for counting.
        let step = (EXACT_MAX.saturating_sub(least) / 2).clamp(1, STEP);
        let lead = (least - self.clock).checked_next_multiple_of(step)?;
        self.clock.checked_add(lead)
    }

    /// Like `counter_after_restore`, for a restore that replaces a running state whose last number is `running`.
    pub fn counter_after_live_restore(self, last: u64, running: u64) -> u64 {
        // If counters follow the clock, add no gap to the running counter. Otherwise every restore
        // into the same cluster would advance the counter by another `STEP`.
        let last = if self.follows_clock() { last } else { last.max(running) };
        self.counter_after_restore(last).unwrap_or(u64::MAX).max(running)
    }

    fn follows_clock(self) -> bool {
        self.format.has(Replay::RestoreFollowsClock) && self.clock > 0
    }
}

/// The starting point of a new cluster's counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CountFrom {
    /// Start at the clock, which is above all numbers of earlier clusters.
    #[default]
    Clock,
    /// Start at 1, for examples and tests.
    One,
}

/// The starting point of a cluster's counters. The leader appends it to the log, and only the first
/// such entry takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The cluster.
    pub cluster: ClusterId,
    /// All numbers that the cluster issues are above this value.
    pub base: u64,
}

impl Origin {
    /// Creates the origin of a cluster at the time `wall_ms`. A cluster formed with an earlier
    /// format keeps its counters.
    pub fn new(cluster: ClusterId, from: CountFrom, wall_ms: u64) -> Self {
        let is_new = cluster.format().has(Replay::Origin) && from == CountFrom::Clock;
        Self { cluster, base: if is_new { clock_value_from_wall_ms(wall_ms) } else { 0 } }
    }

    /// Returns whether the cluster's counters were initialized from the wall clock. If they were
    /// not, a new leader does not advance them to the clock either.
    pub fn counts_from_clock(self) -> bool {
        self.base > 0
    }

    /// Returns the origin that a new leader uses to advance the counters to the time `wall_ms`.
    #[must_use]
    pub fn advanced_to(self, wall_ms: u64) -> Self {
        Self {
            base: if self.counts_from_clock() { clock_value_from_wall_ms(wall_ms) } else { 0 },
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn clock_value_has_20_bits_per_second_and_is_exact_in_a_double() {
        assert_eq!(
            clock_value_from_wall_ms(NOW_MS),
            (NOW_MS / 1_000) << 20,
            "as `raise-token` of any release"
        );
        assert!(clock_value_from_wall_ms(NOW_MS + 1) > clock_value_from_wall_ms(NOW_MS) + 1_000);
        assert!(clock_value_from_wall_ms(u64::MAX) < 1 << 52);
    }

    const GAP: u64 = 1 << 32;
    const SECOND: u64 = 1 << SECOND_BITS;

    fn at(format: Format, seconds: u64) -> Restore {
        Restore { format, clock: clock_value_from_wall_ms(NOW_MS) + seconds * SECOND, gap: GAP }
    }

    #[test]
    fn restores_of_a_backup_ahead_of_the_clock_differ_by_the_elapsed_time() {
        let now = clock_value_from_wall_ms(NOW_MS);
        for last in [now + 100 * SECOND, now + GAP, 1 << 52, EXACT_MAX - 2 * GAP] {
            let [first, second] =
                [0, 60].map(|late| at(Format::LATEST, late).counter_after_restore(last).unwrap());
            assert_eq!(second, first + 60 * SECOND, "{last}");
            assert!(first >= last + GAP && second < EXACT_MAX.min(last + GAP + STEP), "{last}");
        }
        assert_eq!(
            at(Format::LATEST, 1).counter_after_restore(now),
            Some(now + SECOND),
            "the clock has passed it"
        );
        assert_eq!(
            at(Format::LATEST, 0).counter_after_restore(1 << 53),
            Some((1 << 53) + GAP),
            "none is exact"
        );
        assert_eq!(at(Format::LATEST, 0).counter_after_restore(u64::MAX), None);
    }

    #[test]
    fn repeated_restore_into_one_cluster_adds_no_step() {
        let last = clock_value_from_wall_ms(NOW_MS) + GAP;
        let first = at(Format::LATEST, 0).counter_after_live_restore(last, 0);
        assert_eq!(
            at(Format::LATEST, 1).counter_after_live_restore(last, first + 9),
            first + SECOND
        );
        assert_eq!(at(Format::LATEST, 1).counter_after_live_restore(last, 1 << 52), 1 << 52);
    }

    #[test]
    fn earlier_formats_add_only_the_gap_on_restore() {
        let now = clock_value_from_wall_ms(NOW_MS);
        for restore in [1, 2].map(|format| at(Format(format), 0)) {
            assert_eq!(restore.counter_after_restore(7), Some(now));
            assert_eq!(restore.counter_after_restore(now - 1), Some(now - 1 + GAP));
            assert_eq!(restore.counter_after_restore(now + 1), Some(now + 1 + GAP));
            assert_eq!(restore.counter_after_live_restore(7, now), now + GAP);
        }
    }

    #[test]
    fn only_a_new_cluster_begins_at_the_clock() {
        let base = |format, from| Origin::new(ClusterId::formed_at(format, 7), from, NOW_MS).base;
        assert_eq!(base(Format::LATEST, CountFrom::Clock), clock_value_from_wall_ms(NOW_MS));
        assert_eq!(base(Format::LATEST, CountFrom::One), 0);
        assert_eq!([1, 2].map(|format| base(Format(format), CountFrom::Clock)), [0, 0]);
    }
}
