//! Executes the work that a home's directory produces, such as revocations.

use std::collections::VecDeque;
use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use tokio::time::Instant;

use super::revocation_batches::PendingRevocation;
use super::{HomeWork, Task, WorkKind};
use crate::roles::cache::directory::evictions::Revoked;
use crate::roles::cache::directory::store_batches::StoreOp;
use crate::roles::cache::shared::{Cache, PAUSE, PAUSE_MAX};
use crate::task::spawn;

impl Cache {
    /// Starts the reads, changes, revocations and fences that the directory has requested.
    pub(crate) fn perform_at_home(&self, work: Vec<HomeWork>) {
        let mut work = VecDeque::from(work);
        let mut revoked = Vec::new();
        while let Some(HomeWork { epoch, key, what }) = work.pop_front() {
            match what {
                WorkKind::Read => {
                    match self.shared.home.read_from_recent_items(epoch, &key, self.now()) {
                        Some(more) => work.extend(more),
                        None => self.send_to_store(key, StoreOp::Read { epoch }),
                    }
                }
                WorkKind::Execute { request, task: Task::Change(change) } => {
                    self.send_to_store(key, StoreOp::Execute { epoch, request, change });
                }
                WorkKind::Execute { request, task: Task::Evict(version) } => {
                    revoked.push(Revoked { epoch, key, request, version });
                }
                WorkKind::Revoke { from, revocation } => {
                    self.revoke(PendingRevocation { epoch, key, from, revocation });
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

    /// Returns whether this node is running and its view still has this epoch.
    pub(crate) fn is_running_in_epoch(&self, epoch: u64) -> bool {
        let active = self.shared.active.read();
        active.view.epoch == epoch && !self.shared.stop.is_cancelled()
    }

    /// Repeats one revocation until it is acknowledged or its session has ended.
    pub(crate) async fn revoke_individually(self, pending: PendingRevocation) {
        self.perform_at_home(self.send_revocation(pending).await);
    }

    async fn send_revocation(&self, pending: PendingRevocation) -> Vec<HomeWork> {
        let PendingRevocation { epoch, key, from, revocation } = pending;
        let shared = &*self.shared;
        let id = revocation.id;
        let session = revocation.session;
        let mut pause = PAUSE;
        // If the node does not answer, wait until its session has expired.
        while self.is_running_in_epoch(epoch) && shared.home.is_live(&from, session) {
            let member = shared.active.read().view.member(&from).cloned();
            let Some(member) = member else { break };
            let answer = if member == shared.me {
                Ok(self.handle_revocation(&key, revocation).await)
            } else {
                let patience = Duration::from_millis(member.lease_ms);
                let call = CacheCall::Revoke { key: key.clone(), revocation };
                let until = Instant::now() + patience;
                shared.peers.call(&member.address, member.incarnation, call, until).await
            };
            match answer {
                Ok(CacheAnswer::Acknowledged { kept }) => {
                    return shared.home.record_ack(epoch, &key, &from, id, kept);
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
