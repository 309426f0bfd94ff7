//! What a node does for its cluster before it stops.

use std::time::Duration;

use dsync::api::{AdminRequest, RequestHeader};
use tokio::time::Instant;

use super::RoleService;

/// How long a shutdown waits for the log entry that records the cluster time.
const RECORD_TIME_TIMEOUT: Duration = Duration::from_millis(500);

impl RoleService {
    /// Asks the leader to log the cluster time, so that leases are not extended by the idle time if
    /// the other nodes stop too. A follower also does this: the quorum may be lost when it stops.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn record_cluster_time(&self) {
        let Some(raft) = self.parts().storage.raft() else { return };
        if raft.leader().is_none() || !raft.has_leader() {
            return;
        }
        // A probe writes an empty entry.
        let head = RequestHeader::default();
        let until = Instant::now() + RECORD_TIME_TIMEOUT;
        let probe = Box::pin(self.serve_admin(&head, AdminRequest::RaftProbe, until));
        if !tokio::time::timeout_at(until, probe).await.is_ok_and(|answer| answer.result.is_ok()) {
            tracing::debug!("the shutdown time may not have been recorded in the Raft log");
        }
    }
}
