//! Decides when a leader proposes an entry while earlier ones are still being replicated.

/// Maximum number of entries in progress: one being written, and the next one.
const IN_FLIGHT: usize = 2;

/// The entries of a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pipeline {
    /// Entries in progress.
    pub in_flight: usize,
    /// Requests in the latest of them.
    pub last: usize,
    /// Requests that wait for the next one.
    pub waiting: usize,
    /// The next one takes no more requests.
    pub is_full: bool,
}

impl Pipeline {
    /// Whether the next entry may leave. A small one waits for a larger one before it: it would cost
    /// every node as much, and save its few requests little time. Keep-alives and deadlines then wait
    /// with them, for one commit at most; an entry that has only these is not held back.
    pub fn has_room(self) -> bool {
        let is_small = (1..self.last).contains(&self.waiting) && !self.is_full;
        self.in_flight == 0 || (self.in_flight < IN_FLIGHT && !is_small)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_entry_leaves_unless_it_is_smaller_and_can_grow() {
        let has_room = |in_flight, waiting, is_full| {
            Pipeline { in_flight, last: 10, waiting, is_full }.has_room()
        };
        assert!(has_room(0, 1, false), "nothing waits for an idle disk");
        assert_eq!(
            [0, 1, 9, 10].map(|waiting| has_room(1, waiting, false)),
            [true, false, false, true]
        );
        assert!(has_room(1, 1, true), "one large request");
        assert!(!has_room(2, 1_000, true));
    }
}
