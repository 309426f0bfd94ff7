//! Detects a leader whose heartbeats reach its followers, but whose entries do not.

/// The text that a node reports, before the names of the peers; released doctors search for it.
pub const LARGE_PACKETS_LOST: &str = "its small packets arrive, but large ones do not, at";

/// The voters, as seen by a leader that commits nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stall {
    /// The number of voters, including the leader.
    pub voters: usize,
    /// Followers that answer heartbeats.
    pub answering: usize,
    /// The number of answering followers that do not receive large messages.
    pub cut: usize,
}

impl Stall {
    fn majority(self) -> usize {
        self.voters / 2 + 1
    }

    /// Returns whether a majority answers heartbeats, but entries do not reach a majority.
    pub fn is_caused_by_network(self) -> bool {
        let reached = self.answering.saturating_sub(self.cut);
        self.answering + 1 >= self.majority() && reached + 1 < self.majority()
    }

    /// Returns whether the leader should resign. The followers must form a majority without it,
    /// because it has the longest log and so votes for none of them.
    pub fn needs_another_leader(self) -> bool {
        self.is_caused_by_network() && self.answering >= self.majority()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_resigns_only_if_it_cannot_commit_and_the_others_can_elect() {
        for (voters, answering, cut, by_network, resigns) in [
            (1, 0, 0, false, false),
            (3, 0, 0, false, false),
            (3, 2, 0, false, false),
            (3, 2, 1, false, false),
            (3, 2, 2, true, true),
            (3, 1, 1, true, false),
            (5, 4, 2, false, false),
            (5, 4, 3, true, true),
            (5, 3, 2, true, true),
            (5, 2, 1, true, false),
        ] {
            let stall = Stall { voters, answering, cut };
            let decided = (stall.is_caused_by_network(), stall.needs_another_leader());
            assert_eq!(decided, (by_network, resigns), "{stall:?}");
        }
    }
}
