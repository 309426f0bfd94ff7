//! Disk space management: a node refuses new work while there is still enough space to free some.
//!
//! A log is shortened by a snapshot, which is written next to the previous one. So a disk needs
//! space for two snapshots and for the log that grows meanwhile. A disk full of jobs can only be
//! emptied by log entries that remove them, and these need space too.

/// Space reserved for the log, independent of the size of the state; at most an eighth of the disk.
const SPARE: u64 = 32 << 20;

/// The space of a disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// The space available to this process.
    pub free: u64,
    /// Total size.
    pub total: u64,
}

impl Space {
    /// Returns the space that is reserved for the log.
    pub fn log_reserve_bytes(self) -> u64 {
        SPARE.min(self.total / 8)
    }

    /// Returns whether a snapshot of this size can be written, with space left for the log.
    pub fn has_room_for_snapshot(self, snapshot: u64) -> bool {
        self.free >= snapshot.saturating_add(self.log_reserve_bytes() / 4)
    }

    /// Returns whether new work would use the space that the next snapshot needs, for a state of
    /// this size.
    pub fn is_too_low_for_new_work(self, state: u64) -> bool {
        self.free < state.saturating_add(self.log_reserve_bytes())
    }
}

/// The disk space of the voters, as known to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterDiskSpace {
    /// Number of voters.
    pub voters: usize,
    /// Voters with too little space.
    pub short: usize,
    /// Voters that have not reported their space since this leader was elected.
    pub unsure: usize,
}

impl VoterDiskSpace {
    fn lacks_majority(self, short: usize) -> bool {
        self.voters - short.min(self.voters) < self.voters / 2 + 1
    }

    /// Returns whether too few voters have space to form a majority. New work is then refused, so
    /// that the nodes do not all stop.
    pub fn is_full(self) -> bool {
        self.lacks_majority(self.short)
    }

    /// Returns whether the voters known to have space are too few for a majority. New work then
    /// waits for more reports.
    pub fn may_be_full(self) -> bool {
        self.lacks_majority(self.short + self.unsure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_work_is_refused_before_the_next_snapshot_stops_fitting() {
        let mb = 1 << 20;
        let disk = |free: u64| Space { free: free * mb, total: 250 * mb };
        // These cases model a growing backlog, whose last snapshot and log are already on the disk.
        assert!(!disk(200).is_too_low_for_new_work(20 * mb));
        assert!(disk(130).is_too_low_for_new_work(100 * mb));
        assert!(disk(130).has_room_for_snapshot(100 * mb), "and the log can be made short");
        assert!(!disk(76).has_room_for_snapshot(163 * mb));
        let large = Space { free: 40 * mb, total: 1 << 40 };
        assert!(!large.is_too_low_for_new_work(mb) && large.is_too_low_for_new_work(20 * mb));
    }

    #[test]
    fn group_is_full_unless_a_majority_has_disk_space() {
        let full = |voters, short| VoterDiskSpace { voters, short, unsure: 0 }.is_full();
        assert_eq!([full(3, 0), full(3, 1), full(3, 2), full(3, 3)], [false, false, true, true]);
        assert_eq!([full(1, 0), full(1, 1), full(5, 2), full(5, 3)], [false, true, false, true]);
        let alike = VoterDiskSpace { voters: 3, short: 1, unsure: 2 };
        assert!(alike.may_be_full() && !alike.is_full());
    }
}
