//! Decides when a leader proposes an entry while earlier ones are still being replicated.

use std::time::Duration;

/// A commit that takes this long is dominated by disk syncs, which cannot overlap the way network
/// round trips do.
const SLOW_COMMIT: Duration = Duration::from_millis(300);
/// Enough time for a node to get the result of a request, and to send its next one.
const SENDERS_PAUSE: Duration = Duration::from_millis(60);
/// Maximum number of entries in progress: one being written, and the next one.
const IN_FLIGHT: usize = 2;

/// The state of a leader's replication pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pipeline {
    /// The number of entries being replicated.
    pub in_flight: usize,
    /// The number of requests in the most recent entry.
    pub last: usize,
    /// The number of requests waiting for the next entry.
    pub waiting: usize,
    /// Whether the next entry has reached its capacity.
    pub is_full: bool,
    /// How long the last commit took.
    pub last_commit: Duration,
}

impl Pipeline {
    /// Returns whether the next entry may be proposed now.
    ///
    /// A small entry waits for a larger one in flight, because it would cost every node as much,
    /// and save its few requests little time. Keep-alives and deadlines then wait with those
    /// requests, for at most one commit. An entry without requests is not held back.
    ///
    /// On a slow disk, a second entry would only wait for the sync of the first. Keeping it open
    /// until then saves later requests a whole sync.
    pub fn has_room(self) -> bool {
        let should_grow = (1..self.last).contains(&self.waiting) || self.last_commit >= SLOW_COMMIT;
        self.in_flight == 0 || (self.in_flight < IN_FLIGHT && (self.is_full || !should_grow))
    }

    /// Returns how long the next entry waits for the senders of the last one, if each has one request
    /// in flight at a time.
    ///
    /// Otherwise the senders would take turns, and every request would wait for two commits.
    pub fn pause_for_senders(last_commit: Duration) -> Option<Duration> {
        (last_commit >= SLOW_COMMIT).then_some(SENDERS_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_entry_is_proposed_unless_it_is_smaller_and_can_grow() {
        let has_room = |in_flight, waiting, is_full| {
            Pipeline { in_flight, last: 10, waiting, is_full, last_commit: Duration::ZERO }
                .has_room()
        };
        assert!(has_room(0, 1, false), "nothing waits for an idle disk");
        assert_eq!(
            [0, 1, 9, 10].map(|waiting| has_room(1, waiting, false)),
            [true, false, false, true]
        );
        assert!(has_room(1, 1, true), "one large request");
        assert!(!has_room(2, 1_000, true));
    }

    #[test]
    fn second_entry_on_a_slow_disk_is_proposed_only_when_full() {
        let slow = Pipeline {
            in_flight: 1,
            last: 1,
            waiting: 5,
            is_full: false,
            last_commit: SLOW_COMMIT,
        };
        assert!(!slow.has_room());
        assert!(Pipeline { is_full: true, ..slow }.has_room());
        assert!(Pipeline { in_flight: 0, ..slow }.has_room());
    }
}
