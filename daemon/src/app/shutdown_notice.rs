//! Notifies other nodes why a node stops or cannot start, because they can be asked later and the
//! node cannot.

use std::time::Duration;

use dsync::PeerConnection;
use dsync::net::Net;
use dsync::preamble::Plane;
use dsync_core::config::NodeConfig;
use dsync_core::node::{DirectoryEntry, Role};
use dsync_core::problem::{Condition, ExitReport, Explanation};
use dsync_core::protocol::name::Name;

use crate::cluster::directory::OwnHello;
use crate::task::join_few;

/// Timeout for sending the notices. It is short because a supervisor may be waiting for the exit.
const SEND_TIMEOUT: Duration = Duration::from_millis(500);

/// The sender and the recipients of a shutdown notice.
#[derive(Debug, Clone)]
pub struct ShutdownNotice {
    net: Net,
    node: Name,
    role: Role,
    address: String,
    to: Vec<String>,
}

impl ShutdownNotice {
    /// Creates a notice for the node with this configuration. Returns `None` if its name is
    /// invalid.
    pub fn for_node(config: &NodeConfig, net: &Net) -> Option<Self> {
        let node = Name::parse("NODE_ID", &config.node_id).ok()?;
        let to = config
            .peers
            .iter()
            .chain(&config.cluster)
            .chain(config.seed_addresses())
            .cloned()
            .collect();
        let address = config.advertise.clone();
        Some(Self { net: net.clone(), node, role: config.role, address, to })
    }

    /// Notifies all nodes that can be reached in time.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn send_exit_reason(&self, reason: Explanation) {
        self.send(&self.to, reason).await;
    }

    /// Notifies the `known` nodes of a clean shutdown, so that they remove this node from their
    /// lists.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn announce_clean_shutdown(&self, known: Vec<DirectoryEntry>) {
        let others = known.into_iter().filter(|entry| entry.node != self.node);
        let to: Vec<String> = others.map(|entry| entry.address).collect();
        let reason = Explanation::new("it was stopped").with_condition(Condition::Stopped);
        self.send(&to, reason).await;
    }

    async fn send(&self, to: &[String], reason: Explanation) {
        let hail = OwnHello::new(self.node.as_str()).client_hello(Plane::Peer);
        let node = self.node.to_string();
        let address = self.address.clone();
        let exit = ExitReport { node, role: self.role, address, ms_ago: 0, reason };
        let telling = to.iter().map(|address| async {
            // Unreachable nodes are skipped.
            if let Ok(peer) = PeerConnection::open(&self.net, address, &hail, SEND_TIMEOUT).await {
                drop(peer.exits(exit.clone(), SEND_TIMEOUT).await);
            }
        });
        drop(tokio::time::timeout(SEND_TIMEOUT, join_few(telling)).await);
    }
}
