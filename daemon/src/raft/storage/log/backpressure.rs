//! Backpressure signals for a log that is slow or too large.

use std::time::Duration;

use dsync_core::raft::slow_disks::OpenElection;
use tokio::sync::watch;

use super::watch::LogWatch;

/// A leader stops proposing while this many bytes are waiting for its disk. This equals two full
/// batches of the writer.
const QUEUED_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub(super) struct Pressure {
    pub(super) load: watch::Sender<Load>,
    /// The term of the latest vote, updated before the vote reaches the disk.
    pub(super) vote_term: watch::Sender<u64>,
    /// Followers get a snapshot instead of the entries before this index.
    first_replicated: watch::Sender<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Load {
    /// Size of the encoded entries that are not on disk yet.
    pub(super) queued_bytes: usize,
    awaits_compaction: bool,
}

impl LogWatch {
    /// Returns the total size of the entries that are waiting to be written or synced.
    pub fn queued_bytes(&self) -> usize {
        self.0.pressure.load.borrow().queued_bytes
    }

    /// Returns how long the current write or sync has been running; zero if there is none.
    pub fn current_write_duration(&self) -> Duration {
        self.0.disk.lock().syncing.map_or_default(|since| since.elapsed())
    }

    /// Waits until the log has capacity for another entry.
    pub async fn wait_for_capacity(&self) {
        let has_capacity =
            |load: &Load| load.queued_bytes < QUEUED_BYTES_MAX && !load.awaits_compaction;
        drop(self.0.pressure.load.subscribe().wait_for(has_capacity).await);
    }

    /// Returns whether the log must be compacted before it grows further.
    pub fn awaits_compaction(&self) -> bool {
        self.0.pressure.load.borrow().awaits_compaction
    }

    /// Sets [`awaits_compaction`](Self::awaits_compaction).
    pub fn set_awaits_compaction(&self, awaits: bool) {
        self.0.pressure.load.send_modify(|load| load.awaits_compaction = awaits);
    }

    /// Stops replicating the entries up to this index, so that they can be purged.
    pub fn stop_replicating_up_to(&self, index: u64) {
        self.0.pressure.first_replicated.send_modify(|first| *first = (*first).max(index + 1));
    }

    /// Waits until the entry with this index is [withdrawn](Self::stop_replicating_up_to).
    pub async fn wait_for_purge_request(&self, index: u64) {
        drop(self.0.pressure.first_replicated.subscribe().wait_for(|first| index < *first).await);
    }

    /// Returns whether this node is saving, or has saved, a vote of a later term.
    ///
    /// openraft publishes nothing while it saves a vote. On a disk that hangs, it would report a
    /// deposed leader as the leader forever.
    pub fn has_term_ended(&self, term: u64) -> bool {
        *self.0.pressure.vote_term.borrow() > term
    }

    /// Waits until [`has_term_ended`](Self::has_term_ended) is true.
    pub async fn wait_for_term_end(&self, term: u64) {
        drop(self.0.pressure.vote_term.subscribe().wait_for(|voted| *voted > term).await);
    }

    /// Returns the state of the current election, and the time since this node's vote reached the
    /// disk. Returns `None` if the node has saved no vote since it started, or if an entry of the
    /// vote's term has been committed.
    pub fn election_in_progress(&self) -> Option<(OpenElection, Duration)> {
        let voted_at = self.0.disk.lock().voted_at?;
        let memory = self.0.memory.read();
        let committed = memory.committed.max(memory.purged);
        let committed_term = committed.map_or(0, |id| id.committed_leader_id().term);
        Some((
            OpenElection::from_terms(memory.vote?.leader_id().term, committed_term)?,
            voted_at.elapsed(),
        ))
    }
}
