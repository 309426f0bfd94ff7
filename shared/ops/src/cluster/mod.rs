//! The verbs that apply to the whole cluster.

mod accept;
mod formats;
mod init;
mod members;
mod processes;
#[cfg(any(test, feature = "testing"))]
pub mod sample;
mod status;
pub mod survey;
mod topology;
mod upgrade;
mod upgrade_progress;
mod usage;

pub use accept::Accept;
pub use init::Init;
pub use members::{Add, ClusterMembers, Members, Remove};
pub use processes::NodeProcess;
pub use status::{
    ClusterStatus, Status, problems_cell, state_cell, summary, unreachable_node_advice,
};
pub use topology::{ClusterTopology, Topology};
pub use upgrade::{FinishUpgrade, Upgrade};
pub use upgrade_progress::ClusterUpgrade;
pub use usage::{ClusterUsage, Usage};

/// The verbs of `cluster`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! cluster_verbs {
    ($then:ident) => {
        $then! { cluster:
            // verb       dsctl    HTTP     effect    unknown name
            Status        derived  derived  Reads     Unnamed;
            Topology      derived  derived  Reads     Unnamed;
            Members       derived  derived  Reads     Unnamed;
            Usage         derived  derived  Reads     Unnamed;
            Init          own      derived  Creates   Unnamed;
            Add           own      derived  Changes   Fails;
            Remove        own      derived  Destroys  Fails;
            Accept        derived  derived  Changes   Unnamed;
            Wait          own      none     Reads     Unnamed;
            Upgrade       own      derived  Changes   Unnamed;
            FinishUpgrade none     derived  Changes   Unnamed;
        }
    };
}
