//! Graceful shutdown of a cache node.

use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::command::{Command, HeartbeatRequest, StoreReply, StoreRequest};
use dsync_core::cache::line_events::WritePolicy;
use dsync_core::cache::view::View;
use tokio::time::Instant;

use super::{HEARTBEAT_GAP_MIN, Members};
use crate::task::join_few;

/// How long a node keeps forwarding requests after it has left the view. Busy clients switch to the
/// node that answers, so they have no change in flight when this node closes its connections.
///
/// The delay is skipped with write-back. The other nodes would have dirty keys again when this node
/// transfers the store's leadership, and a reply lost in the transfer would end their sessions.
const DRAIN_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of attempts that a stopping node makes to leave the view.
const LEAVE_TRIES: usize = 5;

impl Members {
    /// Stops the node: writes its dirty keys, gives up its cache lines, and leaves the view, so
    /// that the others need not wait for it.
    pub(crate) async fn leave(&self) {
        self.cache.shared.active.write().leaving = true;
        self.close_and_flush().await;
        let shared = &*self.cache.shared;
        shared.active.write().until = 0;
        // Remove the heartbeat first: nodes that see the next view must not count this one as live.
        self.remove_heartbeat(u64::MAX).await;
        for _ in 0..LEAVE_TRIES {
            let next = self.standing.lock().leave(self.cache.now());
            let Some((epoch, view)) = next else { break };
            if self.send_once(Command::Replace { epoch, view: view.clone() }).await == Some(true) {
                return self.wait_for_view_adoption(&view).await;
            }
            // Other nodes may be leaving too, so read the view again before retrying.
            self.remove_heartbeat(u64::MAX).await;
        }
    }

    /// Waits, with a timeout, until the other nodes have adopted `view`, which excludes this node.
    /// Otherwise they could send requests here that would never be answered.
    async fn wait_for_view_adoption(&self, view: &View) {
        let shared = &*self.cache.shared;
        let asking = view.members.iter().map(|member| async move {
            loop {
                let call = CacheCall::Prepare(view.clone());
                let until = Instant::now() + self.heartbeat_interval();
                let answer = shared.peers.call(&member.address, member.incarnation, call, until);
                if matches!(answer.await, Ok(CacheAnswer::View(now)) if now.epoch >= view.epoch) {
                    return;
                }
                tokio::time::sleep(HEARTBEAT_GAP_MIN).await;
            }
        });
        drop(tokio::time::timeout(self.heartbeat_interval(), join_few(asking)).await);
        if !view.members.is_empty() && shared.config.write == WritePolicy::Through {
            tokio::time::sleep(DRAIN_DELAY).await;
        }
    }

    /// Removes this node's heartbeat and reads the current view. Errors are ignored, because the
    /// other nodes will notice that the heartbeats have stopped.
    async fn remove_heartbeat(&self, count: u64) {
        let shared = &*self.cache.shared;
        let heartbeat = HeartbeatRequest { member: shared.me.clone(), count, leaves: true };
        let sent = self.cache.now();
        let until = Instant::now() + self.heartbeat_interval();
        if let Ok(StoreReply::Seen(seen)) =
            self.cache.send_store_request(&StoreRequest::Live(heartbeat), until).await
        {
            self.standing.lock().on_store_read(sent, self.cache.now(), &seen);
        }
    }
}
