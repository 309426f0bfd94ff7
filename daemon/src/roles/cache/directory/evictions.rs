//! Evicts keys at their home node. Copies are revoked first, as for a change: an invalidation finds
//! only keys in the backing store, so a copy must not outlive the stored key.

use std::time::Duration;

use dsync::peer::CacheAnswer;
use dsync_core::cache::command::{Command, EVICTING, Writer};
use dsync_core::cache::eviction::SAMPLE_MAX;
use dsync_core::cache::op::Key;
use futures::future::join_all;
use parking_lot::Mutex;

use crate::roles::cache::directory::home::Executed;
use crate::roles::cache::shared::Cache;
use crate::task::spawn;

/// How long an eviction request waits for revocations. Keys that take longer are evicted after the
/// reply.
const REVOCATION_TIMEOUT: Duration = Duration::from_millis(200);

/// A key whose copies have been revoked, and that is waiting to be removed from the backing store.
#[derive(Debug)]
pub(crate) struct Revoked {
    pub(crate) epoch: u64,
    pub(crate) key: Key,
    pub(crate) request: u64,
    pub(crate) version: u64,
}

/// The keys queued for the next `Evict` command, or `None` if no such command is in progress.
#[derive(Debug, Default)]
pub(crate) struct Evictions(Mutex<Option<Vec<Revoked>>>);

impl Cache {
    /// Evicts keys that still have these versions.
    pub(crate) async fn evict_here(&self, epoch: u64, keys: Vec<(Key, u64)>) -> CacheAnswer {
        if self.serving_epoch() != Some(epoch) {
            return CacheAnswer::NotNow(format!(
                "{} is not serving cache requests at the moment",
                self.shared.me.node
            ));
        }
        let (mut answers, mut work) = (Vec::new(), Vec::new());
        for (key, version) in keys {
            let (answer, more) = self.shared.home.evict(epoch, &key, version);
            answers.push(answer);
            work.extend(more);
        }
        self.perform_at_home(work);
        drop(tokio::time::timeout(REVOCATION_TIMEOUT, join_all(answers)).await);
        CacheAnswer::Evicted
    }

    /// Removes keys from the backing store. Keys that arrive while a command is in progress are
    /// batched into the next command.
    pub(crate) fn remove_revoked(&self, keys: Vec<Revoked>) {
        let mut next = self.shared.evictions.0.lock();
        if let Some(next) = &mut *next {
            return next.extend(keys);
        }
        *next = Some(keys);
        let cache = self.clone();
        spawn(async move {
            while let Some(keys) = cache.next_revoked() {
                cache.evict_batch(keys).await;
            }
        });
    }

    /// Dequeues the next batch of keys, all from the same epoch.
    fn next_revoked(&self) -> Option<Vec<Revoked>> {
        let mut next = self.shared.evictions.0.lock();
        next.take_if(|keys| keys.is_empty());
        let keys = next.as_mut()?;
        let epoch = keys.first()?.epoch;
        let alike = keys.iter().zip(0..SAMPLE_MAX / 4).take_while(|(one, _)| one.epoch == epoch);
        let count = alike.count();
        Some(keys.drain(..count).collect())
    }

    async fn evict_batch(&self, revoked: Vec<Revoked>) {
        let home = &self.shared.home;
        let Some(epoch) = revoked.first().map(|one| one.epoch) else { return };
        let node = home.executor();
        let session = home.executor_session(epoch);
        let keys = revoked.iter().map(|one| (one.key.clone(), one.version)).collect();
        let command = Command::Evict { by: Writer::Holder(node.clone(), session), keys };
        let (_, _, repeated) = self.send_command(command, || self.is_running_in_epoch(epoch)).await;
        if repeated {
            // An earlier copy of the command may still be in transit. Fence it off before the keys
            // are granted again.
            home.advance_generation(session);
            self.fence_off(EVICTING, &node, session, 0).await;
        }
        for Revoked { key, request, .. } in revoked {
            // The outcome is not needed, because the next usage check shows it.
            self.perform_at_home(home.complete_change(epoch, &key, request, Executed::Unknown));
        }
    }
}
