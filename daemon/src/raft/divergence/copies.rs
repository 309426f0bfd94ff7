//! Tells a member that has moved from a copy of a member, such as a cloned machine.
//!
//! Both start with a member's data at a new address. A copy has the raft id of its original, so the
//! two would vote twice, and each would look rolled back by the entries that the other has received.

use std::time::Duration;

use dsync::peer::RaftCall;

use crate::raft::peers::transport::Transport;
use crate::raft::types::RaftNode;

/// Timeout for the connection, and again for the call. It delays the start of a node that has moved.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Transport {
    /// Returns whether a process with this node's raft id and cluster answers at the address of
    /// `original`. Call this before the node serves, or it could be answering itself.
    pub(crate) async fn is_original_running(&self, original: &RaftNode) -> bool {
        let Ok(to) = self.destination(self.raft_id()) else { return false };
        let Ok(link) = self.dial(to.to, original, false, TIMEOUT).await else { return false };
        // Any other node refuses the destination. A hello would announce the copy to the cluster.
        matches!(link.raft(to, RaftCall::Clock, TIMEOUT).await, Ok(Ok(_)))
    }
}
