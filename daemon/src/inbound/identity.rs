//! How a node introduces itself on the connections that it accepts.

use dsync::preamble::{Greeting, Malformed, PROTO};
use dsync_core::node::{ClusterId, Role};
use tokio::sync::watch;

/// The identity of the node.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The node's NODE_ID.
    pub node: String,
    /// The node's role.
    pub role: Role,
    /// The node's advertised address, which the server adds to answers.
    pub address: String,
    /// Additional host names that HTTP clients use for the node (`TLS_NAMES`).
    pub names: Vec<String>,
    /// The node's address for Redis clients in other networks (`RESP_PUBLIC_ADDRESS`).
    pub public_address: Option<String>,
    /// Version of the program.
    pub version: String,
    /// The cluster that the node belongs to, if any.
    pub cluster: watch::Receiver<Option<ClusterId>>,
}

impl Identity {
    /// Checks that the handshake message fits the maximum line length, which a very long NODE_ID
    /// may exceed.
    ///
    /// # Errors
    /// Returns why the message is invalid. A node that starts anyway cannot accept connections.
    pub fn check(&self) -> Result<(), Malformed> {
        self.greeting().encode().map(drop)
    }

    pub(crate) fn greeting(&self) -> Greeting {
        Greeting {
            id: self.node.clone(),
            role: self.role,
            cluster: *self.cluster.borrow(),
            proto: (PROTO, PROTO),
            version: self.version.clone(),
        }
    }
}
