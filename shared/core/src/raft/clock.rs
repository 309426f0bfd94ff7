//! Cluster time: a monotonic clock, driven by the leader, and included in every log entry.
//!
//! - It never goes back in the log. A new leader continues from [`ObservedTime`]: the last entry
//!   that it has applied, and the times in the previous leader's appends.
//! - It never runs faster than real time. It advances only up to one election timeout beyond the
//!   last acknowledgement of a quorum, and stands still without a leader. So elections, partitions
//!   and pauses never shorten a lease.
//! - Heartbeats carry it too. So a new leader does not set the time back to the last entry, which
//!   would prolong all leases.
//! - Only the log survives a restart of all nodes. So the time is written to the log when a node
//!   stops, and periodically while leases are running ([`Ticks`](super::Ticks)).
//! - Times to live and delays also count the time that it has missed ([`super::downtime`]).

/// Returns a function that shifts a timestamp by the difference between `from_ms` and `to_ms`.
/// `u64::MAX` means never, and is not shifted.
pub fn timestamp_shifter(from_ms: u64, to_ms: u64) -> impl Fn(u64) -> u64 + Copy {
    move |at| match at {
        u64::MAX => at,
        _ if at >= from_ms => to_ms.saturating_add(at - from_ms),
        _ => to_ms.saturating_sub(from_ms - at),
    }
}

/// The clock of the leader. Local times are milliseconds of any monotonic clock of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_field_names, reason = "the unit is part of the name")]
pub struct LeaderClock {
    t_ms: u64,
    local_ms: u64,
    election_timeout_ms: u64,
    stopped_ms: u64,
}

impl LeaderClock {
    /// Creates a clock that starts at `base_ms`, the largest cluster time seen so far.
    pub const fn new(base_ms: u64, local_ms: u64, election_timeout_ms: u64) -> Self {
        Self { t_ms: base_ms, local_ms, election_timeout_ms, stopped_ms: 0 }
    }

    /// Returns the current cluster time, given the last time a quorum acknowledged this leader
    /// (`None`: not yet).
    pub fn read(&mut self, local_ms: u64, last_quorum_ack_ms: Option<u64>) -> u64 {
        let trusted_until = last_quorum_ack_ms
            .map_or(self.local_ms, |ack| ack.saturating_add(self.election_timeout_ms));
        let until = local_ms.min(trusted_until);
        self.t_ms = self.t_ms.saturating_add(until.saturating_sub(self.local_ms));
        // The time between `until` and `local_ms` passed without a quorum: it never counts, even if
        // contact returns.
        self.stopped_ms += local_ms.saturating_sub(until.max(self.local_ms));
        self.local_ms = self.local_ms.max(local_ms);
        self.t_ms
    }

    /// Returns how much time had passed without a quorum when the clock was last read.
    pub const fn stopped_ms(&self) -> u64 {
        self.stopped_ms
    }

    /// Advances the cluster time to `t_ms` if that is later, as it may be after a backup is
    /// restored. Returns the resulting cluster time.
    pub const fn advance_to_at_least(&mut self, t_ms: u64) -> u64 {
        if t_ms > self.t_ms {
            self.t_ms = t_ms;
        }
        self.t_ms
    }
}

/// The latest cluster time that a node has seen, from which it continues if it is elected.
///
/// The time from the leader of the newest term replaces earlier ones, even if it is smaller. A
/// leader that was restarted begins at the last entry, long before the time that others remember.
/// Leases granted since then use its clock, and would end early on theirs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ObservedTime {
    applied_ms: u64,
    term: u64,
    told_ms: u64,
}

impl ObservedTime {
    /// Records the time of the last applied entry.
    pub const fn record_applied_time(&mut self, t_ms: u64) {
        if t_ms > self.applied_ms {
            self.applied_ms = t_ms;
        }
    }

    /// Records the time that the leader of a term announced; this may be the node itself.
    pub const fn record_announced_time(&mut self, term: u64, t_ms: u64) {
        if term > self.term || term == self.term && t_ms > self.told_ms {
            self.term = term;
            self.told_ms = t_ms;
        }
    }

    /// Returns the latest known cluster time.
    pub const fn now_ms(&self) -> u64 {
        if self.told_ms > self.applied_ms { self.told_ms } else { self.applied_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_from_the_newest_term_wins_even_if_it_is_earlier() {
        let mut seen = ObservedTime::default();
        seen.record_applied_time(1_000);
        seen.record_announced_time(3, 600_000);
        seen.record_announced_time(3, 599_000);
        assert_eq!(seen.now_ms(), 600_000);
        seen.record_announced_time(4, 1_050);
        seen.record_announced_time(3, 600_100);
        assert_eq!(seen.now_ms(), 1_050);
        seen.record_applied_time(2_000);
        seen.record_announced_time(4, 1_900);
        assert_eq!(seen.now_ms(), 2_000);
    }

    #[test]
    fn clock_advances_only_while_a_quorum_responds() {
        let mut clock = LeaderClock::new(1_000, 0, 300);
        assert_eq!(clock.read(50, None), 1_000, "no quorum has acknowledged yet");
        assert_eq!(clock.read(100, Some(90)), 1_050);
        assert_eq!(clock.read(200, Some(190)), 1_150);
        // The last quorum acknowledgement was at 190, so the clock stops at local time 490.
        assert_eq!(clock.read(5_000, Some(190)), 1_440);
        assert_eq!(clock.read(6_000, Some(190)), 1_440);
        // Contact is restored, but the time without a quorum is not counted.
        assert_eq!(clock.read(6_100, Some(6_090)), 1_540);
        assert_eq!(clock.stopped_ms(), 6_100 - 540);
    }

    #[test]
    fn catch_up_only_moves_the_clock_forward() {
        let mut clock = LeaderClock::new(1_000, 0, 300);
        assert_eq!(clock.advance_to_at_least(900), 1_000);
        assert_eq!(clock.advance_to_at_least(5_000), 5_000);
        assert_eq!(clock.read(100, Some(90)), 5_100);
    }

    #[test]
    fn clock_saturates_instead_of_overflowing() {
        let mut clock = LeaderClock::new(u64::MAX - 10, 0, u64::MAX);
        assert_eq!(clock.read(100, Some(90)), u64::MAX);
        assert_eq!(clock.read(200, Some(u64::MAX)), u64::MAX);
    }

    #[test]
    fn clock_never_goes_backwards() {
        let mut clock = LeaderClock::new(7, 100, 300);
        assert_eq!(clock.read(90, Some(95)), 7);
        assert_eq!(clock.read(110, Some(105)), 17);
    }
}
