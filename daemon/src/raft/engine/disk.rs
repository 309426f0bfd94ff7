//! Disk space checks, snapshot file operations and other blocking work of the engine.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dsync_core::Code;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::problem::Explanation;
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::disk_space::VoterDiskSpace;
use tokio::time::Instant;

use super::Core;
use crate::raft::divergence::rollback_detection::PeerReports;
use crate::raft::reporting::problems::{ProblemKind, Problems};
use crate::raft::state::machine::{Shared, SnapshotOf, StateMachine};
use crate::raft::storage::snapshot::{Draft, SnapshotData, Written};
use crate::raft::storage::snapshot_maintenance::Frozen;
use crate::raft::types::SnapshotMeta;

/// How long the result of a disk space check is reused for admitting new work.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Core {
    pub(crate) fn peer_reports(&self) -> &PeerReports {
        self.transport().peer_reports()
    }

    /// Returns the current problems that do not stop the node.
    pub(crate) fn active_problems(&self) -> &Problems {
        &self.inner.shared.snapshots.active_problems
    }

    /// Returns the size of the latest snapshot in bytes.
    pub(crate) fn snapshot_bytes(&self) -> usize {
        usize::try_from(self.inner.shared.snapshots.store.size()).unwrap_or(usize::MAX)
    }

    /// Returns the approximate size in bytes of a snapshot of the current state.
    pub(crate) fn state_bytes(&self) -> usize {
        usize::try_from(self.inner.shared.machine.lock().estimated_snapshot_bytes())
            .unwrap_or(usize::MAX)
    }

    /// Returns the size of the disk divided by `parts`, or `usize::MAX` if the size is unknown.
    pub(crate) fn disk_size_divided_by(&self, parts: u64) -> usize {
        let total =
            self.inner.shared.snapshots.store.recent_space().map(|space| space.total / parts);
        total.and_then(|part| usize::try_from(part).ok()).unwrap_or(usize::MAX)
    }

    /// Refuses new work while the memory or the disks of a majority are nearly full; commands that
    /// free space are still accepted.
    ///
    /// # Errors
    /// `LimitReached`; nothing was done.
    pub fn check_room(&self) -> Result<(), CausedFault> {
        self.check_disks()?;
        self.check_memory()
    }

    /// Refuses new work while the disks of a majority are nearly full. Does not check memory.
    ///
    /// # Errors
    /// `LimitReached`, or `Unavailable` if the state of the other disks is not known yet.
    pub fn check_disks(&self) -> Result<(), CausedFault> {
        let last = *self.peer_reports().disk_space.lock();
        let disk_space = match last {
            Some((at, disk_space)) if at.elapsed() < RECHECK_INTERVAL => disk_space,
            // A fast disk can fill up between two periodic checks.
            Some(_) | None => self.refresh_disk_and_memory_usage(),
        };
        // A new leader may not know its voters yet.
        if disk_space.voters == 0 || !disk_space.may_be_full() {
            return Ok(());
        }
        if !disk_space.is_full() {
            let text = "the disk of this node is nearly full, and the others may be full too";
            return Err(CausedFault::unavailable(text));
        }
        let text = "the disks of a majority of the nodes are nearly full: no new data is accepted";
        Err(CausedFault::new(Code::LimitReached, text)
            .hint("free space on the disks of DATA_DIR; `dsctl doctor cluster health` names them"))
    }

    /// Refuses a restore of `backup` bytes unless the disk has space for its log entries, and for a
    /// snapshot that contains both the current state and the backup.
    ///
    /// # Errors
    /// Same as [`check_room`](Self::check_room); nothing was done.
    pub(crate) fn check_disks_for_restore(&self, backup: u64) -> Result<(), CausedFault> {
        self.check_disks()?;
        let needs = self.next_snapshot_size().saturating_add(backup.saturating_mul(2));
        match self.inner.shared.snapshots.store.recent_space() {
            Some(space) if space.is_too_low_for_new_work(needs) => {
                let needs = needs.saturating_add(space.log_reserve_bytes()) >> 20;
                let free = space.free >> 20;
                let text = format!(
                    "the disk of the leader is too full for a restore: it needs about {needs} MB \
                     for a while, {free} MB are free"
                );
                Err(CausedFault::new(Code::LimitReached, text)
                    .hint("free space on the disks of DATA_DIR, or use larger ones"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns an upper estimate of the next snapshot's size: the last encoded state plus the size
    /// of the log.
    fn next_snapshot_size(&self) -> u64 {
        let log = u64::try_from(self.log().status().bytes).unwrap_or(u64::MAX);
        self.inner.shared.snapshots.state_bytes().saturating_add(log)
    }

    /// Checks whether this disk has space for the next snapshot, and returns how many voters are
    /// short of space. Also updates the memory usage.
    pub(crate) fn refresh_disk_and_memory_usage(&self) -> VoterDiskSpace {
        let kept = &self.inner.shared.snapshots;
        let peer_reports = self.peer_reports();
        if !kept.is_backing_off() {
            // The snapshot that did not fit is either no longer needed, or will be sent again.
            kept.active_problems.clear(ProblemKind::Received);
        }
        let short = kept
            .store
            .recent_space()
            .is_some_and(|space| space.is_too_low_for_new_work(self.next_snapshot_size()));
        if peer_reports.set_disk_low(short) && short {
            tracing::warn!("the disk of DATA_DIR is nearly full: free some space");
        }
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids();
        let voters: VecMap<_, _> =
            voters.filter_map(|id| Some((id, membership.get_node(&id)?.clone()))).collect();
        self.update_memory_usage(&voters);
        let disk_space = peer_reports.disk_space(self.transport().raft_id(), &voters);
        *peer_reports.disk_space.lock() = Some((Instant::now(), disk_space));
        disk_space
    }

    /// Returns whether this node's disk is nearly full.
    pub(crate) fn is_disk_low(&self) -> bool {
        self.peer_reports().is_disk_low()
    }

    /// Returns whether snapshots are paused because a recent one did not fit on the disk.
    pub(crate) fn is_snapshot_backing_off(&self) -> bool {
        self.inner.shared.snapshots.is_backing_off()
    }

    /// Appends a piece of the leader's snapshot to `draft`, or to a new temporary file.
    ///
    /// # Errors
    /// Fails if the disk is full or returns an error. The pieces received so far are then
    /// discarded.
    pub(crate) async fn write_snapshot_piece(
        &self,
        draft: Option<Draft>,
        meta: SnapshotMeta,
        piece: Bytes,
    ) -> io::Result<Draft> {
        let machine = StateMachine(Arc::clone(&self.inner.shared));
        machine
            .run_blocking(move |it| it.snapshots.append_received_piece(draft, &meta, &piece))
            .await
    }

    /// Completes a received snapshot and verifies it by reading it back, before it is installed.
    ///
    /// # Errors
    /// Same as [`write_snapshot_piece`](Self::write_snapshot_piece).
    pub(crate) async fn finish_received_snapshot(&self, draft: Draft) -> io::Result<SnapshotOf> {
        let check = || {
            let written = draft.close()?;
            let file = Box::new(written.open()?);
            Ok(SnapshotOf {
                meta: file.meta.clone(),
                snapshot: SnapshotData::Received(file, written),
            })
        };
        self.run_blocking(check).await?
    }

    /// Writes a backup to a temporary file, blocking the thread. If the disk lacks space, the inner
    /// `Err` holds the size of the backup.
    pub(crate) fn write_backup_file(&self, backup: &Frozen) -> io::Result<Result<Written, u64>> {
        self.inner.shared.snapshots.write(backup)
    }

    /// Runs blocking work on another thread; in a simulation, runs it in place.
    ///
    /// # Errors
    /// Fails if `work` panics.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let machine = StateMachine(Arc::clone(&self.inner.shared));
        machine.run_blocking(move |_| Ok(work())).await
    }

    /// Reads the latest snapshot from disk; replaces a damaged one.
    pub(crate) async fn verify_snapshot(&self) -> io::Result<()> {
        let machine = StateMachine(Arc::clone(&self.inner.shared));
        let verify = |machine: &Shared| {
            machine.snapshots.store.drop_latest_from_page_cache();
            machine.current_snapshot().map(drop)
        };
        machine.run_blocking(verify).await
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.inner.started.elapsed()
    }

    /// Records `why` as the reason for stopping, and shuts Raft down in the background.
    pub(crate) fn end(&self, why: Explanation) {
        self.inner.shared.failed.get_or_init(|| why);
        let raft = self.inner.raft.clone();
        tokio::spawn(async move { raft.shutdown().await });
    }

    /// Returns the reason if this node has stopped because of an error.
    pub(crate) fn failure_reason(&self) -> Option<&Explanation> {
        self.inner.shared.failed.get()
    }
}
