//! The planned stop of a cache node.

use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::command::{Command, HeartbeatRequest, StoreReply, StoreRequest};
use dsync_core::cache::line_events::WritePolicy;
use dsync_core::cache::view::View;
use tokio::time::Instant;

use super::{Members, SOON};
use crate::task::join_few;

/// How long a node that has left still forwards requests. Busy clients move to the node that answers, and so have no
/// change on the way when this one closes its connections.
///
/// Not with write-back: the others would have dirty keys again when this node hands over the lead of the store, and a
/// write whose answer is lost in that ends their sessions.
const HAND_OVER: Duration = Duration::from_millis(200);
/// How often a stopping node tries to leave the view.
const LEAVE_TRIES: usize = 5;

impl Members {
    /// Stops the node: writes its dirty keys, gives up its cache lines, and leaves the view, so
    /// that the others need not wait for it.
    pub(in crate::roles::cache) async fn leave(&self) {
        self.cache.shared.active.write().leaving = true;
        self.give_up().await;
        let shared = &*self.cache.shared;
        shared.active.write().until = 0;
        // Remove the heartbeat first: nodes that see the next view must not count this one as live.
        self.sign(u64::MAX).await;
        for _ in 0..LEAVE_TRIES {
            let next = self.standing.lock().leave(self.cache.now());
            let Some((epoch, view)) = next else { break };
            if self.done(Command::Replace { epoch, view: view.clone() }).await == Some(true) {
                return self.part_from(&view).await;
            }
            // Other nodes may be leaving too: try without them.
            self.sign(u64::MAX).await;
        }
    }

    /// Waits until the others use the view without this node: what they send here after that would
    /// have no answer.
    async fn part_from(&self, view: &View) {
        let shared = &*self.cache.shared;
        let asking = view.members.iter().map(|member| async move {
            loop {
                let call = CacheCall::Prepare(view.clone());
                let until = Instant::now() + self.third();
                let answer = shared.peers.call(&member.address, member.incarnation, call, until);
                if matches!(answer.await, Ok(CacheAnswer::View(now)) if now.epoch >= view.epoch) {
                    return;
                }
                tokio::time::sleep(SOON).await;
            }
        });
        drop(tokio::time::timeout(self.third(), join_few(asking)).await);
        if !view.members.is_empty() && shared.config.write == WritePolicy::Through {
            tokio::time::sleep(HAND_OVER).await;
        }
    }

    /// Removes the heartbeat of this node, and reads the view. If that fails, the others notice by
    /// themselves.
    async fn sign(&self, count: u64) {
        let shared = &*self.cache.shared;
        let heartbeat = HeartbeatRequest { member: shared.me.clone(), count, leaves: true };
        let (sent, until) = (self.cache.now(), Instant::now() + self.third());
        if let Ok(StoreReply::Seen(seen)) =
            self.cache.ask_memory(&StoreRequest::Live(heartbeat), until).await
        {
            self.standing.lock().on_store_read(sent, self.cache.now(), &seen);
        }
    }
}
