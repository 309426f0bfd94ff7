//! Timeouts and decisions that keep a Raft group working on slow disks.
//!
//! The election timers detect a dead leader, and assume that messages are answered within
//! milliseconds. But votes and entries are answered only after a sync, which may take a second.

use std::time::Duration;

/// How long a write may take to reach a slow disk: one second for the sync in progress, another for
/// its own, and a margin.
pub const WRITE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// A leader with this many bytes queued for its disk is about to delay writes.
const BACKLOG_BYTES: usize = 3 << 20;
/// Maximum number of times that the election backoff doubles.
const DOUBLINGS_MAX: u64 = 3;

/// An election in which this node has voted, and whose winner has not committed an entry yet.
#[derive(Debug, Clone, Copy)]
pub struct OpenElection {
    /// Timeout multiplier, which doubles with each consecutive earlier term that committed nothing,
    /// at most `DOUBLINGS_MAX` times.
    backoff: u32,
}

impl OpenElection {
    /// Returns the open election, given the terms of this node's vote and of its last committed
    /// entry.
    pub fn from_terms(voted_term: u64, committed_term: u64) -> Option<Self> {
        let failed = voted_term.checked_sub(committed_term)?.checked_sub(1)?;
        Some(Self { backoff: 1 << failed.min(DOUBLINGS_MAX) })
    }

    /// Returns how long a candidate waits for the reply of a voter that it has connected to.
    pub fn vote_timeout(self) -> Duration {
        WRITE_TIMEOUT * self.backoff
    }

    /// Returns whether this node may start another election, which would cancel this one.
    ///
    /// `since_vote` counts from the end of the vote's sync, because the sync alone can outlast the
    /// election timeout.
    pub fn may_start_new_election(
        self,
        since_vote: Duration,
        awaits_votes: bool,
        timeout: Duration,
    ) -> bool {
        !awaits_votes && since_vote >= timeout * self.backoff
    }
}

/// Returns how long a node refrains from elections after it has learned of a leadership transfer.
///
/// The target asks for votes only after it has synced its log and its own vote, and a rival
/// candidate would cost further syncs. The node estimates that time from its own disk, so fast
/// disks lose no time if the target has died.
pub fn transfer_head_start(own_sync: Duration) -> Duration {
    own_sync.saturating_mul(3).min(WRITE_TIMEOUT * 3 / 2)
}

/// Detects a leader whose disk cannot keep up with those of its followers.
#[derive(Debug, Default)]
pub struct LeaderLag {
    /// A committed index that had not reached the leader's disk, and when that was first observed.
    missing: Option<(u64, Duration)>,
}

impl LeaderLag {
    /// Returns true once an entry has been committed for [`WRITE_TIMEOUT`] without reaching the
    /// leader's disk, or the disk has been behind the commits with a large backlog for that long.
    ///
    /// Such a commit proves that the followers are a majority with faster disks. If all disks stall
    /// together, nothing is committed, and an election would not help.
    pub fn should_transfer_leadership(
        &mut self,
        now: Duration,
        committed: u64,
        flushed: u64,
        queued_bytes: usize,
    ) -> bool {
        let has_backlog = committed > flushed && queued_bytes >= BACKLOG_BYTES;
        let missing = self.missing.filter(|(index, _)| *index > flushed || has_backlog);
        self.missing = missing.or((committed > flushed).then_some((committed, now)));
        self.missing.take_if(|(_, since)| now.saturating_sub(*since) >= WRITE_TIMEOUT).is_some()
    }
}

/// Detects when commits are stalled for longer than a slow sync can explain.
#[derive(Debug, Default)]
pub struct CommitStall {
    applied: u64,
    since: Duration,
}

impl CommitStall {
    /// Returns true if the log has had unapplied entries, and none was applied, for
    /// [`WRITE_TIMEOUT`].
    pub fn is_stalled(&mut self, now: Duration, applied: u64, last: u64) -> bool {
        if applied != self.applied || applied >= last {
            *self = Self { applied, since: now };
        }
        now.saturating_sub(self.since) >= WRITE_TIMEOUT
    }
}

/// Returns the extra time for a timeout that covers a commit, given how long the last commit took.
///
/// A request may wait for the entries in flight, then for a sync in progress, and then for its own.
pub fn extra_commit_timeout(last_commit: Duration) -> Duration {
    last_commit.saturating_mul(4).min(WRITE_TIMEOUT * 2)
}

/// Returns how long a client should wait for a write before trying another node, given how long its
/// last write took.
///
/// A retry must be committed like the first attempt, so attempts that are shorter than a commit all
/// fail.
pub fn attempt_timeout(usual: Duration, last_write: Duration) -> Duration {
    usual.max(last_write.saturating_mul(3).min(WRITE_TIMEOUT * 3 / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn only_failed_elections_delay_the_next_one() {
        assert!(OpenElection::from_terms(5, 5).is_none());
        for (term, wait) in [(6, 300), (7, 600), (8, 1_200), (9, 2_400), (99, 2_400)] {
            let election = OpenElection::from_terms(term, 5).unwrap();
            assert!(!election.may_start_new_election(ms(wait - 1), false, ms(300)));
            assert!(election.may_start_new_election(ms(wait), false, ms(300)));
            assert!(!election.may_start_new_election(ms(wait), true, ms(300)));
        }
    }

    #[test]
    fn idle_or_advancing_log_is_not_stalled() {
        let mut stall = CommitStall::default();
        let readings = [(0, 5, 5), (9_000, 5, 5), (9_250, 5, 6), (11_500, 5, 7), (11_750, 6, 7)];
        let stalled = readings.map(|(now, applied, last)| stall.is_stalled(ms(now), applied, last));
        assert_eq!(stalled, [false, false, false, true, false]);
    }

    #[test]
    fn leadership_is_transferred_only_if_followers_stay_ahead_of_the_leaders_disk() {
        let first_handover = |queued_bytes, positions: fn(u64) -> (u64, u64)| {
            let mut lag = LeaderLag::default();
            (0..60).find(|second| {
                let (committed, flushed) = positions(*second);
                lag.should_transfer_leadership(
                    Duration::from_secs(*second),
                    committed,
                    flushed,
                    queued_bytes,
                )
            })
        };
        assert_eq!(first_handover(1, |second| (second + 1, 0)), Some(3), "its disk hangs");
        assert_eq!(first_handover(1, |second| (second + 2, second)), None, "its disk keeps up");
        let throttled = first_handover(BACKLOG_BYTES, |second| (second + 2, second));
        assert_eq!(throttled, Some(3), "its disk keeps up only by delaying writes");
        assert_eq!(first_handover(BACKLOG_BYTES, |_| (7, 7)), None, "all disks hang");
    }
}
