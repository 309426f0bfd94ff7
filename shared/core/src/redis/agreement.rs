//! Decides whether a node on Redis serves while other nodes of its role use another store.

use crate::node::Role;

/// What a node knows about the store of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agreement {
    /// No peer has answered yet.
    Unknown,
    /// It waits for a peer to confirm its store, because it has the data of a Raft group, or a majority has differed.
    Doubted,
    /// Most peers that answered use its store.
    Confirmed,
    /// Most peers that answered use another store.
    Outvoted,
}

impl Agreement {
    /// Updates it after a round in which `same` peers had this node's store, and `different` ones another.
    #[must_use]
    pub fn after_round(self, role: Role, same: usize, different: usize) -> Self {
        // A queue node that was confirmed wins a tie. Cache nodes stop, because their copies could become stale.
        let own_vote = usize::from(self == Self::Confirmed && role == Role::Queue);
        if same > 0 && same >= different {
            Self::Confirmed
        } else if self == Self::Doubted || (role == Role::Queue && different > same + 1) {
            Self::Doubted
        } else if different > same + own_vote {
            Self::Outvoted
        } else if self == Self::Outvoted {
            // The operator may have stopped the peer that was wrong.
            Self::Unknown
        } else {
            self
        }
    }

    /// Whether the node must refuse requests.
    pub const fn refuses(self) -> bool {
        matches!(self, Self::Doubted | Self::Outvoted)
    }
}

#[cfg(test)]
mod tests {
    use super::Agreement::{Confirmed, Doubted, Outvoted, Unknown};
    use super::*;

    #[test]
    fn silence_confirms_nothing_and_a_tie_stops_only_the_newcomer() {
        for (before, same, different, after) in [
            (Doubted, 0, 0, Doubted),
            (Doubted, 0, 2, Doubted),
            (Doubted, 1, 1, Confirmed),
            (Unknown, 0, 0, Unknown),
            (Unknown, 0, 1, Outvoted),
            (Confirmed, 0, 1, Confirmed),
            (Confirmed, 0, 2, Doubted),
        ] {
            assert_eq!(
                before.after_round(Role::Queue, same, different),
                after,
                "{before:?}, {same}, {different}"
            );
        }
    }
}
