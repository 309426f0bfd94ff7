//! Executes what the directory of a home node requests, such as revocations.

use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::line_events::Revocation;
use dsync_core::cache::op::Key;
use dsync_core::name::Name;
use tokio::time::Instant;

use super::evictions::Revoked;
use super::home::{HomeWork, Task, WorkKind};
use super::remote_calls::{Cache, PAUSE, PAUSE_MAX};
use super::to_store::Errand;
use crate::task::spawn;

impl Cache {
    /// Executes what the directory requests.
    pub(super) fn perform_at_home(&self, work: Vec<HomeWork>) {
        let mut revoked = Vec::new();
        for HomeWork { epoch, key, what } in work {
            match what {
                WorkKind::Read => self.send_to_store(key, Errand::Read { epoch }),
                WorkKind::Execute { request, task: Task::Change(change) } => {
                    self.send_to_store(key, Errand::Execute { epoch, request, change });
                }
                WorkKind::Execute { request, task: Task::Evict(version) } => {
                    revoked.push(Revoked { epoch, key, request, version });
                }
                WorkKind::Revoke { from, revocation } => {
                    let cache = self.clone();
                    spawn(async move {
                        let more = cache.send_revocation(epoch, key, from, revocation).await;
                        cache.perform_at_home(more);
                    });
                }
                WorkKind::Fence { node, session } => {
                    let cache = self.clone();
                    spawn(
                        async move { cache.perform_at_home(cache.fence(key, node, session).await) },
                    );
                }
            }
        }
        if !revoked.is_empty() {
            self.remove_revoked(revoked);
        }
    }

    /// Whether this node still uses this epoch.
    pub(super) fn is_home_in(&self, epoch: u64) -> bool {
        let active = self.shared.active.read();
        active.view.epoch == epoch && !self.shared.stop.is_cancelled()
    }

    async fn send_revocation(
        &self,
        epoch: u64,
        key: Key,
        from: Name,
        revocation: Revocation,
    ) -> Vec<HomeWork> {
        let shared = &*self.shared;
        let (id, session) = (revocation.id, revocation.session);
        let mut pause = PAUSE;
        // If the node does not answer, wait until its session has expired.
        while self.is_home_in(epoch) && shared.home.is_live(&from, session) {
            let member = shared.active.read().view.member(&from).cloned();
            let Some(member) = member else { break };
            let answer = if member == shared.me {
                Ok(self.give_back(&key, revocation).await)
            } else {
                let patience = Duration::from_millis(member.lease_ms);
                let call = CacheCall::Revoke { key: key.clone(), revocation };
                let until = Instant::now() + patience;
                shared.peers.call(&member.address, member.incarnation, call, until).await
            };
            match answer {
                Ok(CacheAnswer::Acknowledged { kept }) => {
                    return shared.home.acknowledged(epoch, &key, (&from, id, kept));
                }
                Ok(CacheAnswer::Over) => return shared.home.end(&from, session),
                Ok(_) | Err(_) => {}
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        Vec::new()
    }
}
