//! The verbs of Raft groups.

mod change;
pub mod group;
pub mod group_route;
mod leader;
mod peers;
mod probe;
mod restored;
mod role;
#[cfg(any(test, feature = "testing"))]
pub mod sample;
mod status;
pub mod verdict;

pub use change::{Change, RaftReplacement, RaftTransfer, Replace, Transfer};
pub use leader::{Leader, RaftLeader};
pub use peers::{Peer, Peers, RaftPeers, peers_of};
pub use probe::{Probe, RaftProbe, RaftProbes};
pub use restored::Restored;
pub use role::OfRole;
pub(crate) use role::RoleArg;
pub use status::{RaftDetails, Status};

/// The verbs of `raft`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! raft_verbs {
    ($then:ident) => {
        $then! { raft:
            // verb  dsctl    HTTP     effect    unknown name
            Leader   derived  derived  Reads     Unnamed;
            Peers    derived  derived  Reads     Unnamed;
            Status   derived  derived  Reads     Fails;
            Probe    own      derived  Changes   Unnamed;
            Transfer derived  derived  Changes   Fails;
            Replace  derived  derived  Changes   Fails;
            Snapshot own      none     Reads     Unnamed;
        }
    };
}
