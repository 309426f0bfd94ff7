//! Tells the leader how far its followers have applied the log. The index travels in the replies
//! to appends, because a call of its own for each entry would cost as much as the append.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::peer::RaftReply;
use dsync_core::cache::readers::LAG_MS;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::node::RaftId;
use tokio::sync::watch;

use crate::raft::engine::Core;

/// The highest index that each peer has reported as applied.
#[derive(Debug, Default)]
pub(crate) struct AppliedByPeers(watch::Sender<VecMap<RaftId, u64>>);

impl AppliedByPeers {
    pub(crate) fn watch(&self) -> watch::Receiver<VecMap<RaftId, u64>> {
        self.0.subscribe()
    }

    pub(super) fn record(&self, peer: RaftId, reply: &RaftReply) {
        let RaftReply::AppendedAndApplied(index) = *reply else { return };
        self.0.send_if_modified(|peers| {
            let known = peers.get_or_default(peer);
            std::mem::replace(known, index.max(*known)) < index
        });
    }
}

/// The state that a follower keeps in order to report its applied index to the leader.
#[derive(Debug, Default)]
pub(super) struct AppliedReports {
    /// The highest commit index that an append has announced.
    announced: AtomicU64,
}

impl AppliedReports {
    /// Returns the reply to a successful append. An append that only announces a new commit index
    /// is answered once that index is applied, because no further append may follow. A node that
    /// needs longer than [`LAG_MS`] is about to lose its lease anyway.
    pub(super) async fn reply(&self, engine: &Core, committed: u64, is_empty: bool) -> RaftReply {
        let is_new = self.announced.fetch_max(committed, Ordering::Relaxed) < committed;
        if is_new && is_empty && engine.applied_index() < committed {
            let mut applied = engine.watch_applied();
            let reached = applied.wait_for(|it| it.last.is_some_and(|id| id.index() >= committed));
            drop(tokio::time::timeout(Duration::from_millis(LAG_MS), reached).await);
        }
        RaftReply::AppendedAndApplied(engine.applied_index())
    }
}
