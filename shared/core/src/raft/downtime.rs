//! Measures the time that cluster time has missed, so that times to live and delays also run during
//! an outage.
//!
//! The replicated state holds a [`WallOffset`]: how far the members' wall clocks are ahead of
//! cluster time. The offset changes for two reasons, which the leader tells apart by its own clock:
//!
//! - **Cluster time has stopped**, or has restarted from an old entry. That is possible in a new
//!   term, and after the leader was without a quorum. Before it serves, the leader logs the new
//!   offset, and the state machine skips the time by which the offset has grown.
//! - **The wall clocks were set** while the leader served. It logs the new offset, and nothing is
//!   skipped.
//!
//! An offset is a range, because a reply takes time, and because two clocks that disagree do not
//! show which one is wrong. Only the time that has certainly passed is skipped: a key that lives too
//! long does less harm than a cached lock that is freed early.

use serde::{Deserialize, Serialize};

use crate::schedule::has_majority_agreement;

/// Changes of the offset up to this size are ignored, so that an idle cluster writes nothing.
const TOLERANCE_MS: u64 = 50;

/// The bounds of Unix time minus cluster time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WallOffset {
    low_ms: u64,
    high_ms: u64,
}

impl WallOffset {
    /// Returns the offset of a clock that showed `wall_ms` between two cluster times.
    pub const fn of_reading(wall_ms: u64, asked_ms: u64, answered_ms: u64) -> Self {
        Self {
            low_ms: wall_ms.saturating_sub(answered_ms),
            high_ms: wall_ms.saturating_sub(asked_ms),
        }
    }

    /// Returns the median of `readings`, or `None` unless a majority of the `voters` has answered.
    /// With an even number of readings, the result spans both middle ones.
    pub fn median(readings: &[Self], voters: usize) -> Option<Self> {
        if readings.len() <= voters / 2 {
            return None;
        }
        let nth = |bound: fn(&Self) -> u64, rank: usize| {
            let mut bounds: Vec<u64> = readings.iter().map(bound).collect();
            bounds.sort_unstable();
            bounds.get(rank).copied()
        };
        Some(Self {
            low_ms: nth(|it| it.low_ms, (readings.len() - 1) / 2)?,
            high_ms: nth(|it| it.high_ms, readings.len() / 2)?,
        })
    }

    /// Returns whether a majority of the `voters` agrees, so that the others cannot move the median.
    pub fn has_agreement(readings: &[Self], voters: usize) -> bool {
        has_majority_agreement(&readings.iter().map(|it| it.low_ms).collect::<Vec<_>>(), voters)
    }

    /// Returns whether `other` may still be the true offset.
    const fn contains(self, other: Self) -> bool {
        self.low_ms <= other.low_ms.saturating_add(TOLERANCE_MS)
            && other.high_ms <= self.high_ms.saturating_add(TOLERANCE_MS)
    }
}

/// Returns how much time has certainly passed between two moments, such as a backup and its restore.
///
/// Each moment is a cluster time with the offset that was logged then. The result is 0 if an offset
/// is unknown, as in the data of formats 1 to 6.
pub fn time_between(from: (u64, Option<WallOffset>), to: (u64, Option<WallOffset>)) -> u64 {
    let ((from_ms, Some(from)), (to_ms, Some(to))) = (from, to) else { return 0 };
    let latest_start = from_ms.saturating_add(from.high_ms).saturating_add(TOLERANCE_MS);
    to_ms.saturating_add(to.low_ms).saturating_sub(latest_start)
}

/// A log entry that records the offset of the members' clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockRecord {
    /// The measured offset, or `None` if too few clocks could be read.
    pub offset: Option<WallOffset>,
    /// Whether cluster time may have stopped since the previous record.
    pub follows_outage: bool,
}

impl ClockRecord {
    /// Returns whether this record must be logged, if the state has the offset `stored`.
    pub fn is_needed(self, stored: Option<WallOffset>) -> bool {
        match (stored, self.offset) {
            // An offset that stayed too low would make the next leader skip this outage, also for
            // the keys and jobs that were written after it.
            (Some(stored), Some(offset)) => {
                let may_have_grown = offset.high_ms > stored.high_ms.saturating_add(TOLERANCE_MS);
                !offset.contains(stored) || self.follows_outage && may_have_grown
            }
            (Some(_), None) => self.follows_outage,
            (None, offset) => offset.is_some(),
        }
    }

    /// Replaces the `stored` offset, and returns the milliseconds to skip. Applying a record again
    /// skips nothing, so a leader may repeat a proposal.
    pub fn apply(self, stored: &mut Option<WallOffset>) -> u64 {
        let before = std::mem::replace(stored, self.offset);
        if self.follows_outage { time_between((0, before), (0, self.offset)) } else { 0 }
    }
}

/// A period in which a leader's cluster time has run without stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockRun {
    /// The leader's term.
    pub term: u64,
    /// For how long the clock had stopped in this term before the period began.
    pub stopped_ms: u64,
}

impl ClockRun {
    /// Returns whether cluster time has kept running since `earlier`.
    pub const fn continues(self, earlier: Self) -> bool {
        self.term == earlier.term && self.stopped_ms.abs_diff(earlier.stopped_ms) <= TOLERANCE_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const NOW: u64 = 1_800_000_000_000;

    /// Reads clocks that show these times at cluster time `t_ms`, in a group of three.
    fn read(clocks: &[u64], t_ms: u64) -> Option<WallOffset> {
        let readings: Vec<_> =
            clocks.iter().map(|wall| WallOffset::of_reading(*wall, t_ms, t_ms)).collect();
        WallOffset::median(&readings, 3)
    }

    /// Does what a leader does with a measurement, and returns the skipped time.
    fn record(stored: &mut Option<WallOffset>, offset: Option<WallOffset>, outage: bool) -> u64 {
        let record = ClockRecord { offset, follows_outage: outage };
        if record.is_needed(*stored) { record.apply(stored) } else { 0 }
    }

    #[test]
    fn one_wrong_clock_among_three_changes_nothing() {
        for wrong_before in [0, NOW, NOW + 9 * HOUR] {
            for wrong_after in [0, NOW + HOUR, NOW + 9 * HOUR] {
                let mut stored = read(&[wrong_before, NOW, NOW], 500);
                let after = read(&[NOW + HOUR, wrong_after, NOW + HOUR], 500);
                assert_eq!(record(&mut stored, after, true), HOUR - TOLERANCE_MS);
            }
        }
    }

    #[test]
    fn two_clocks_that_disagree_never_skip_more_than_has_passed() {
        for wrong_before in [0, NOW, NOW + 9 * HOUR] {
            for wrong_after in [0, NOW + HOUR, NOW + 9 * HOUR] {
                let mut stored = read(&[wrong_before, NOW], 500);
                let skipped = record(&mut stored, read(&[wrong_after, NOW + HOUR], 500), true);
                let is_known = wrong_before <= NOW && wrong_after >= NOW + HOUR;
                assert_eq!(skipped, if is_known { HOUR - TOLERANCE_MS } else { 0 });
                // The third node returns for the next election, which takes no time.
                assert_eq!(record(&mut stored, read(&[NOW + HOUR; 3], 500), true), 0);
            }
        }
    }

    #[test]
    fn idle_time_is_counted_once_whether_or_not_cluster_time_remembers_it() {
        // The cluster is idle for an hour after its last entry, and then down for an hour.
        for resumed_ms in [500, 500 + HOUR] {
            let mut stored = read(&[NOW; 3], 500);
            assert_eq!(record(&mut stored, read(&[NOW + HOUR; 3], 500 + HOUR), false), 0);
            let after = read(&[NOW + 2 * HOUR; 3], resumed_ms);
            assert_eq!(resumed_ms + record(&mut stored, after, true), 450 + 2 * HOUR);
            assert_eq!(ClockRecord { offset: after, follows_outage: true }.apply(&mut stored), 0);
        }
    }

    #[test]
    fn setting_the_clocks_skips_nothing_then_or_later() {
        for set_to in [NOW - HOUR, NOW + HOUR] {
            let mut stored = read(&[NOW; 3], 0);
            assert_eq!(record(&mut stored, read(&[set_to; 3], 0), false), 0);
            assert_eq!(record(&mut stored, read(&[set_to + 1_050; 3], 0), true), 1_000);
        }
    }

    #[test]
    fn a_single_clock_that_goes_back_in_an_outage_skips_nothing() {
        let alone = |wall| WallOffset::median(&[WallOffset::of_reading(wall, 9, 9)], 1);
        let mut stored = alone(NOW);
        assert_eq!(record(&mut stored, alone(0), true), 0);
        assert_eq!(record(&mut stored, alone(NOW + HOUR), false), 0);
        assert_eq!(record(&mut stored, alone(NOW + HOUR + 1_050), true), 1_000);
    }

    #[test]
    fn an_outage_that_cannot_be_measured_is_not_skipped_later() {
        let mut stored = read(&[NOW; 3], 0);
        let unread = read(&[NOW + HOUR], 0);
        assert!(!ClockRecord { offset: unread, follows_outage: false }.is_needed(stored));
        assert_eq!(record(&mut stored, unread, true), 0);
        assert_eq!(record(&mut stored, read(&[NOW + HOUR; 3], 0), true), 0);
        assert_eq!(stored, read(&[NOW + HOUR; 3], 0));
    }

    #[test]
    fn slow_replies_neither_write_entries_nor_add_time() {
        let slow = Some(WallOffset::of_reading(NOW + 400, 0, 900));
        assert!(!ClockRecord { offset: slow, follows_outage: false }.is_needed(read(&[NOW; 3], 0)));
        assert_eq!(time_between((0, slow), (0, read(&[NOW; 3], 0))), 0);
        assert_eq!(time_between((0, read(&[NOW; 3], 0)), (0, slow)), 0);
    }

    #[test]
    fn time_between_clusters_needs_both_offsets() {
        let (backup, restore) = ((HOUR, read(&[NOW; 3], HOUR)), (7, read(&[NOW + 1_050; 3], 7)));
        assert_eq!(time_between(backup, restore), 1_000);
        assert_eq!(time_between(restore, backup), 0);
        assert_eq!(time_between((HOUR, None), restore), 0);
    }
}
