//! Transfers leadership away from a node whose disk hangs, or cannot keep up with its followers.

use std::time::Duration;

use dsync_core::raft::slow_disks::LeaderLag;

use crate::raft::engine::Core;

/// How often the leader checks whether its disk is falling behind.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Transfers leadership to a responsive follower whenever this node is the leader and its disk
/// falls behind. Never returns.
pub(crate) async fn transfer_leadership_on_slow_disk(engine: Core) {
    let mut lag = LeaderLag::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if engine.log().queued_bytes() == 0 || engine.leader_time().is_none() {
            lag = LeaderLag::default();
            continue;
        }
        let flushed = engine.log().status().flushed.map_or(0, |id| id.index());
        let committed = engine.log_progress().committed;
        let queued_bytes = engine.log().queued_bytes();
        if !lag.should_transfer_leadership(engine.uptime(), committed, flushed, queued_bytes) {
            continue;
        }
        let matched = engine.metrics().replication.unwrap_or_default();
        let (_, followers) = engine.responsive_voters();
        if let Some((id, member)) = followers.into_iter().max_by_key(|(id, _)| matched.get(id)) {
            tracing::warn!(
                to = member.node,
                "the disk of this leader is too slow: transferring leadership"
            );
            // This fails only if the engine has stopped, which reports the reason itself.
            drop(engine.raft().trigger().transfer_leader(id).await);
        }
    }
}
