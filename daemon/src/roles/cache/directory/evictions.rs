//! Evicts keys as their home. Their copies are revoked first, as for a change: an invalidation finds only keys that
//! the backing store has, so a copy must not outlive its key there.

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

/// How long the node that asks waits for keys whose copies are still being revoked. They go later.
const PATIENCE: Duration = Duration::from_millis(200);

/// A key without copies that waits for the backing store.
#[derive(Debug)]
pub(crate) struct Revoked {
    pub(crate) epoch: u64,
    pub(crate) key: Key,
    pub(crate) request: u64,
    pub(crate) version: u64,
}

/// The keys for the next command; `None`: no command is in progress.
#[derive(Debug, Default)]
pub(crate) struct Evictions(Mutex<Option<Vec<Revoked>>>);

impl Cache {
    /// Evicts keys that still have these versions.
    pub(crate) async fn evict_here(&self, epoch: u64, keys: Vec<(Key, u64)>) -> CacheAnswer {
        if self.serves() != Some(epoch) {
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
        drop(tokio::time::timeout(PATIENCE, join_all(answers)).await);
        CacheAnswer::Evicted
    }

    /// Removes keys from the backing store. All that come while one command is in progress share the next one.
    pub(crate) fn remove_revoked(&self, keys: Vec<Revoked>) {
        let mut next = self.shared.evictions.0.lock();
        if let Some(next) = &mut *next {
            return next.extend(keys);
        }
        *next = Some(keys);
        let cache = self.clone();
        spawn(async move {
            while let Some(keys) = cache.next_revoked() {
                cache.remove(keys).await;
            }
        });
    }

    /// The first keys that wait, all of one epoch.
    fn next_revoked(&self) -> Option<Vec<Revoked>> {
        let mut next = self.shared.evictions.0.lock();
        next.take_if(|keys| keys.is_empty());
        let keys = next.as_mut()?;
        let epoch = keys.first()?.epoch;
        let alike = keys.iter().zip(0..SAMPLE_MAX / 4).take_while(|(one, _)| one.epoch == epoch);
        let count = alike.count();
        Some(keys.drain(..count).collect())
    }

    async fn remove(&self, revoked: Vec<Revoked>) {
        let home = &self.shared.home;
        let Some(epoch) = revoked.first().map(|one| one.epoch) else { return };
        let node = home.executor();
        let session = home.executing(epoch);
        let keys = revoked.iter().map(|one| (one.key.clone(), one.version)).collect();
        let command = Command::Evict { by: Writer::Holder(node.clone(), session), keys };
        let (_, _, repeated) = self.command(command, || self.is_home_in(epoch)).await;
        if repeated {
            // An earlier copy may still be in transit. It is fenced off before the keys get copies again.
            home.execute_anew(session);
            self.fence_off(EVICTING, &node, session, 0).await;
        }
        for Revoked { key, request, .. } in revoked {
            // Nobody needs the outcome: the next look at the store shows it.
            self.perform_at_home(home.executed(epoch, &key, request, Executed::Unknown));
        }
    }
}
