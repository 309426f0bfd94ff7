//! How a node introduces itself on the connections that it accepts.

use dsync::preamble::{Greeting, Malformed, PROTO};
use dsync_core::node::{ClusterId, Role};
use tokio::sync::watch;

/// The identity of the node.
#[derive(Debug, Clone)]
pub struct Identity {
    /// NODE_ID.
    pub node: String,
    /// Its role.
    pub role: Role,
    /// Its advertised address, which the server adds to answers.
    pub address: String,
    /// `TLS_NAMES`: more names by which HTTP clients know it.
    pub names: Vec<String>,
    /// `RESP_PUBLIC_ADDRESS`: where Redis clients from other networks reach it.
    pub public_address: Option<String>,
    /// Version of the program.
    pub version: String,
    /// The cluster that it belongs to, if any.
    pub cluster: watch::Receiver<Option<ClusterId>>,
}

impl Identity {
    /// Checks that the greeting fits into its line. A very long NODE_ID may prevent that.
    ///
    /// # Errors
    /// The violated rule. A node that starts nevertheless cannot accept connections.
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
