//! The connection that a member keeps to each other one. Raft uses it while new connections fail,
//! as behind a full connection table or a new firewall rule.

use std::time::Duration;

use dsync::PeerConnection;
use dsync::peer::{Entry, LogId, Payload, RaftCall, Vote};
use dsync_core::collections::vec_map::VecMap;
use dsync_core::node::RaftId;
use parking_lot::Mutex;

use super::transport::Transport;

/// The kept connections.
#[derive(Debug, Default)]
pub(crate) struct Links(Mutex<VecMap<RaftId, PeerConnection>>);

impl Links {
    /// The one to that member, if it is open.
    pub(crate) fn get(&self, id: RaftId) -> Option<PeerConnection> {
        self.0.lock().get(&id).filter(|link| !link.is_closed()).cloned()
    }

    /// Keeps a connection on which that member has answered.
    pub(crate) fn keep(&self, id: RaftId, link: PeerConnection) {
        self.0.lock().insert(id, link);
    }
}

impl Transport {
    /// Whether a message with so many bytes is answered on this connection. It is addressed to this
    /// node, so a peer of any version refuses it at once, without its log or its disk.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn carries(
        &self,
        link: &PeerConnection,
        bytes: usize,
        within: Duration,
    ) -> bool {
        let Ok(to) = self.destination(self.raft_id()) else { return false };
        let payload = Payload::Normal { t_ms: 0, nonce: 0, data: vec![0; bytes].into() };
        let call = RaftCall::Append {
            vote: Vote { term: 0, node: None, committed: false },
            prev: None,
            commit: None,
            entries: vec![Entry { id: LogId { term: 0, index: 0 }, payload }],
            t_ms: 0,
        };
        link.raft(to, call, within).await.is_ok()
    }
}
