//! Decides whether a node that uses Redis may serve requests while other nodes of its role use a
//! different store.

use crate::node::Role;

/// Whether the peers of a node use the same store as the node itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agreement {
    /// No peer has answered yet.
    Unknown,
    /// The node is waiting for its peers to confirm its store, because it has Raft data on disk, or
    /// because it is a queue node and a majority has reported a different store.
    Doubted,
    /// In a discovery round, at least half of the responding peers used the same store as this
    /// node, and the node has not been outvoted since.
    Confirmed,
    /// Most peers that answered use another store.
    Outvoted,
}

impl Agreement {
    /// Returns the new state after a discovery round in which `same` peers reported this node's
    /// store and `different` peers reported another.
    #[must_use]
    pub fn after_greeting_round(self, role: Role, same: usize, different: usize) -> Self {
        // A confirmed queue node counts its own vote, so it keeps serving if that produces a tie. A
        // cache node does not, because its cached values could become stale.
        let own_vote = usize::from(self == Self::Confirmed && role == Role::Queue);
        if same > 0 && same >= different {
            Self::Confirmed
        } else if self == Self::Doubted || (role == Role::Queue && different > same + 1) {
            Self::Doubted
        } else if different > same + own_vote {
            Self::Outvoted
        } else if self == Self::Outvoted {
            // The operator may have stopped the misconfigured peer.
            Self::Unknown
        } else {
            self
        }
    }

    /// Returns whether the node must refuse requests.
    pub const fn must_refuse_requests(self) -> bool {
        matches!(self, Self::Doubted | Self::Outvoted)
    }
}

#[cfg(test)]
mod tests {
    use super::Agreement::{Confirmed, Doubted, Outvoted, Unknown};
    use super::*;

    #[test]
    fn silent_peers_change_nothing_and_a_tie_stops_only_an_unconfirmed_node() {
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
                before.after_greeting_round(Role::Queue, same, different),
                after,
                "{before:?}, {same}, {different}"
            );
        }
    }
}
