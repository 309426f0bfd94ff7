//! Persistent connections to the other members. Raft falls back to them while new connections fail,
//! for example because of a full connection table or a new firewall rule.

use std::time::Duration;

use dsync::PeerConnection;
use dsync::peer::{Entry, LogId, Payload, RaftCall, Vote};
use dsync_core::collections::vec_map::VecMap;
use dsync_core::node::RaftId;
use parking_lot::Mutex;

use super::transport::Transport;

/// The persistent connection to each member.
#[derive(Debug, Default)]
pub(crate) struct Links(Mutex<VecMap<RaftId, PeerConnection>>);

impl Links {
    /// Returns the connection to member `id`, if it is open.
    pub(crate) fn get(&self, id: RaftId) -> Option<PeerConnection> {
        self.0.lock().get(&id).filter(|link| !link.is_closed()).cloned()
    }

    /// Stores a connection on which member `id` has answered.
    pub(crate) fn keep(&self, id: RaftId, link: PeerConnection) {
        self.0.lock().insert(id, link);
    }
}

impl Transport {
    /// Returns whether a test message with a payload of `bytes` bytes gets a reply on this
    /// connection.
    ///
    /// The message is addressed to this node itself, so a peer of any version rejects it
    /// immediately, without touching its log or disk.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn probe_connection(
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
