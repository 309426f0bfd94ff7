//! Read-only access to the state of a log: for status, metrics and shutdown.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::error::LogFailure;
use super::reader::Unreadable;
use super::stats::SyncLatency;
use super::store::{Observer, Shared};
use crate::raft::types::{LogId, Vote, log_id_from_peer};

/// The status of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStatus {
    /// The node's current Raft vote.
    pub vote: Option<Vote>,
    /// The purged position.
    pub purged: Option<LogId>,
    /// The last entry, even if it is not on disk yet.
    pub last: Option<LogId>,
    /// The last entry on disk.
    pub flushed: Option<LogId>,
    /// Number of entries in memory.
    pub entries: usize,
    /// Approximate size in bytes of the entries in memory.
    pub memory_bytes: usize,
    /// Approximate size in bytes of all entries, including those that are only on disk.
    pub bytes: usize,
    /// Number of segment files.
    pub segments: usize,
    /// Duration of the current sync so far.
    pub syncing: Option<Duration>,
    /// Why the store has stopped, if it has.
    pub failed: Option<LogFailure>,
}

/// A handle to watch a log.
#[derive(Debug, Clone)]
pub struct LogWatch(pub(super) Arc<Shared>);

impl LogWatch {
    /// Returns the current status.
    pub fn status(&self) -> LogStatus {
        let memory = self.0.memory.read();
        let disk = self.0.disk.lock();
        let (entries, memory_bytes) = memory.size();
        let syncing = disk.syncing.map(|since| since.elapsed());
        LogStatus {
            vote: memory.vote,
            purged: memory.purged,
            last: memory.last,
            flushed: disk.flushed.map(log_id_from_peer),
            entries,
            memory_bytes,
            bytes: memory_bytes + memory.spans.weight(),
            segments: disk.segments,
            syncing,
            failed: self.0.failure(),
        }
    }

    /// Returns latency percentiles of recent syncs. The p99 is at least the duration of the sync in
    /// progress. Each call sorts the samples.
    pub fn sync_latency(&self) -> SyncLatency {
        let disk = self.0.disk.lock();
        let mut sync = disk.latencies.summary(Instant::now());
        sync.p99 = sync.p99.max(disk.syncing.map_or_default(|since| since.elapsed()));
        sync
    }

    /// Returns how long the last completed sync took.
    pub fn last_sync(&self) -> Duration {
        self.0.disk.lock().latencies.last()
    }

    /// Returns a receiver that is updated when entries for a follower cannot be read.
    pub fn watch_unreadable(&self) -> watch::Receiver<Option<Unreadable>> {
        self.0.unreadable.subscribe()
    }

    /// Returns whether the entry at `index`, or a later one, could not be read for a follower.
    pub fn has_unreadable_entry_from(&self, index: u64) -> bool {
        self.0.unreadable.borrow().as_ref().is_some_and(|it| index <= it.index)
    }

    /// Calls `observe` with the duration of each sync from now on; only the first callback is used.
    pub fn set_sync_observer(&self, observe: impl Fn(Duration) + Send + Sync + 'static) {
        self.0.observer.get_or_init(|| Observer(Box::new(observe)));
    }

    /// Returns why the store has stopped permanently, if it has.
    pub fn failure(&self) -> Option<LogFailure> {
        self.0.failure()
    }

    /// Returns a receiver whose value becomes `Some` when the store has stopped permanently: the
    /// process should then exit with a non-zero status.
    pub fn watch_failure(&self) -> watch::Receiver<Option<LogFailure>> {
        self.0.failed.subscribe()
    }

    /// Waits until the store has been dropped, all queued data is on disk, and the log can be
    /// opened again.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn closed(&self) {
        let mut ended = self.0.ended.subscribe();
        // This cannot fail, because `self` owns the sender.
        drop(ended.wait_for(|ended| *ended).await);
    }
}
