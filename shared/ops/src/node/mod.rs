//! The verbs about one node.

mod config;
mod info;
mod reply;
mod route;
mod version;

pub use config::{Config, NodeConfig};
pub use info::{Info, NodeDetails, WhichNode};
pub use reply::{NodeRef, NodeReply, UnreachableNode, count_nodes};
pub use route::NodeRoute;
pub use version::{NodeVersion, Version};

/// The verbs of `node`, in the order of `--help`: see the [crate's documentation](crate).
#[macro_export]
macro_rules! node_verbs {
    ($then:ident) => {
        $then! { node:
            // verb dsctl    HTTP     effect    unknown name
            Info    derived  derived  Reads     Fails;
            Ping    own      none     Reads     Fails;
            Config  derived  derived  Reads     Fails;
            Version derived  derived  Reads     Fails;
        }
    };
}
