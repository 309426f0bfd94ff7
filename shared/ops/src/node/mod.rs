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
            // verb dsctl    HTTP
            Info    derived  derived;
            Ping    own      none;
            Config  derived  derived;
            Version derived  derived;
        }
    };
}
