//! Fences off sessions that have ended, and skips the versions that may have been lost with them.

use std::collections::HashMap;
use std::sync::Arc;

use dsync_core::cache::command::{Command, CommandResult};
use dsync_core::cache::item::Session;
use dsync_core::cache::op::Key;
use dsync_core::cache::view::partition_of;
use dsync_core::protocol::name::Name;
use futures::future::join_all;
use parking_lot::Mutex;

use super::HomeWork;
use crate::roles::cache::shared::{Cache, PAUSE, PAUSE_MAX};
use crate::roles::cache::transport::store_calls::Answered;
use crate::roles::proposer::BATCH_REQUESTS;

/// Maximum number of fences for one session that are sent at the same time.
const FENCE_CONCURRENCY: usize = 128;
/// Maximum number of log entries that concurrent fences may fill. A write that is delayed behind
/// them until it is resent ends its session, which would require as many fences again.
const FENCE_ENTRIES_MAX: usize = 8;

/// The last session of a node that is fenced off in all partitions of this home. Locked while a
/// session is being fenced off.
type LastFenced = Arc<tokio::sync::Mutex<Option<Session>>>;

/// The last fenced session of each write-back node. This only avoids sending fences again.
#[derive(Debug, Default)]
pub(crate) struct Fenced(Mutex<HashMap<Name, LastFenced>>);

impl Cache {
    /// Fences off a session that had the right to write this key, and then resumes the key's
    /// requests.
    pub(crate) async fn fence(&self, key: Key, node: Name, session: Session) -> Vec<HomeWork> {
        let skip = self.shared.active.read().view.versions_to_skip_for_node(&node);
        let is_fenced = if skip == 0 {
            self.fence_off(partition_of(&key), &node, session, 0).await
        } else {
            self.fence_off_everywhere(&key, &node, session, skip).await
        };
        if is_fenced { self.shared.home.record_fence(&key, &node, session) } else { Vec::new() }
    }

    /// Fences off a session in all partitions of the home of `key`, and skips versions once: a skip
    /// for each partition would put them minutes ahead of the [clock](dsync_core::protocol::unique_numbers).
    ///
    /// A cache line assigns at most `skip` versions above its base, which is a version that the
    /// backing store had reached: at a grant, or at a write of the session. An ended session gets
    /// no more grants. But where it is not fenced off it can still write, and a node whose clock
    /// stood still would keep assigning versions from the new base. So the skip comes with the last
    /// fence, when no base can rise any more, and no key of the session is used until then.
    ///
    /// That fence is always for the same partition, so the backing store skips once however often
    /// this is repeated. It does not skip after a later session of the node, but a fence also
    /// refuses earlier sessions, so that skip has covered this one.
    async fn fence_off_everywhere(
        &self,
        key: &Key,
        node: &Name,
        session: Session,
        skip: u64,
    ) -> bool {
        let last = Arc::clone(self.shared.fenced.0.lock().entry(node.clone()).or_default());
        let mut last = last.lock().await;
        let covers =
            |last: Session| last.epoch == session.epoch && last.generation >= session.generation;
        if last.is_some_and(covers) {
            return true;
        }
        // If these partitions belong to a later epoch, `fence_off` sends nothing.
        let mut partitions =
            self.shared.active.read().homes.partitions_with_same_home(partition_of(key));
        let Some(skipping) = partitions.pop() else { return false };
        for some in
            partitions.chunks(FENCE_CONCURRENCY.min(FENCE_ENTRIES_MAX * BATCH_REQUESTS.get()))
        {
            let fences: Vec<_> =
                some.iter().map(|partition| self.fence_off(*partition, node, session, 0)).collect();
            if join_all(fences).await.contains(&false) {
                return false;
            }
        }
        let is_fenced = self.fence_off(skipping, node, session, skip).await;
        if is_fenced {
            *last = Some(session);
        }
        is_fenced
    }

    /// Makes the backing store refuse the writes of this session to a partition. Returns false if
    /// the epoch has ended.
    pub(crate) async fn fence_off(
        &self,
        partition: u16,
        node: &Name,
        session: Session,
        skip: u64,
    ) -> bool {
        let command = Command::Fence { partition, node: node.clone(), session, skip };
        let is_home = || self.is_running_in_epoch(session.epoch);
        let mut pause = PAUSE;
        while is_home() {
            let (_, done, _) = self.send_command(command.clone(), is_home).await;
            match done {
                Answered::Done(CommandResult::Is(true)) => return true,
                // The epoch has ended.
                Answered::Done(_) => return false,
                Answered::NotDone(_) | Answered::Unknown => tokio::time::sleep(pause).await,
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
        false
    }
}
