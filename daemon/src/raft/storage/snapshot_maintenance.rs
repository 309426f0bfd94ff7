//! Handles snapshots on small, full or damaged disks: a node runs without new snapshots as long as
//! it can.

use dsync_core::problem::Explanation;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::snapshot::{Draft, SnapshotStore, Written};
use crate::raft::reporting::problems::{ProblemKind, Problems};
use crate::raft::state::encode::{self, Encode};
use crate::raft::types::SnapshotMeta;

/// Delay before retrying a snapshot that did not fit on the disk.
const NO_SPACE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// If the disk has space for four times a snapshot's estimated size plus this margin, the exact
/// size is not computed.
const AMPLE_SPACE_MARGIN: u64 = 1 << 30;

/// A point-in-time view of the state, which can be encoded while the machine keeps running.
pub(crate) struct Frozen {
    pub(crate) meta: SnapshotMeta,
    pub(crate) state: Encode,
    /// Approximate encoded size in bytes.
    pub(crate) estimate: u64,
}

/// The snapshots of a node, and their problems.
#[derive(Debug)]
pub(crate) struct SnapshotMaintenance {
    pub(crate) store: SnapshotStore,
    pub(crate) active_problems: Problems,
    /// Size of the last encoded state in bytes.
    state: AtomicU64,
    /// No snapshot is attempted before this time, because there was no space for the last one.
    retry_at: Mutex<Option<Instant>>,
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl SnapshotMaintenance {
    pub(crate) fn new(store: SnapshotStore) -> Self {
        let state = AtomicU64::new(store.size());
        Self { store, active_problems: Problems::default(), state, retry_at: Mutex::default() }
    }

    /// Returns the size in bytes of the latest snapshot, or of a later one that did not fit on the
    /// disk.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.state.load(Ordering::Relaxed)
    }

    /// Returns whether there was recently no space for a snapshot.
    pub(crate) fn is_backing_off(&self) -> bool {
        self.retry_at.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Calls `write` if the disk has space for `bytes` bytes. Returns `None` if it does not, or if
    /// the disk fills up during the write.
    fn write_if_space<T>(
        &self,
        bytes: u64,
        write: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        // A file that does not fit would take the space of the log, which stops the node.
        if self.store.space().is_some_and(|space| !space.has_room_for_snapshot(bytes)) {
            return Ok(None);
        }
        match write() {
            Err(error) if is_disk_full(&error) => Ok(None),
            written => written.map(Some),
        }
    }

    /// Reports that a snapshot of `bytes` bytes does not fit on the disk, and delays the next
    /// attempt.
    fn report_no_space(&self, about: ProblemKind, bytes: u64) {
        self.state.store(bytes, Ordering::Relaxed);
        *self.retry_at.lock() = Some(Instant::now() + NO_SPACE_RETRY_DELAY);
        let bytes = bytes >> 20;
        let free = self.store.space().map_or(0, |space| space.free >> 20);
        let whose = if about == ProblemKind::Received {
            "the leader's snapshot of at least"
        } else {
            "a snapshot of"
        };
        let what =
            format!("its disk is nearly full: {whose} {bytes} MB does not fit, {free} MB are free");
        self.active_problems
            .set(about, Explanation::new(what).with_fix_in_message("free some space"));
    }

    /// Writes a state to a temporary file. If the disk lacks space, the inner `Err` holds the size
    /// of the state.
    pub(crate) fn write(&self, frozen: &Frozen) -> io::Result<Result<Written, u64>> {
        let Frozen { meta, state, estimate } = frozen;
        let ample = estimate.saturating_mul(4).saturating_add(AMPLE_SPACE_MARGIN);
        let is_tight = self.store.space().is_some_and(|space| !space.has_room_for_snapshot(ample));
        let bytes = if is_tight { encode::length(state)? } else { *estimate };
        Ok(self.write_if_space(bytes, || self.store.write_state(meta, state))?.ok_or(bytes))
    }

    /// Stores this node's own state as the latest snapshot. Returns `false` if the disk lacks
    /// space.
    pub(crate) fn save_if_space(&self, frozen: &Frozen) -> io::Result<bool> {
        match self.write(frozen)? {
            Ok(written) => self.publish(written).map(|()| true),
            Err(bytes) => {
                self.report_no_space(ProblemKind::Room, bytes);
                Ok(false)
            }
        }
    }

    /// Makes `written` the latest snapshot, and clears the problems reported for earlier snapshots.
    pub(crate) fn publish(&self, written: Written) -> io::Result<()> {
        self.state.store(written.bytes(), Ordering::Relaxed);
        self.store.publish(written)?;
        for kind in [ProblemKind::Room, ProblemKind::Received, ProblemKind::Snapshot] {
            self.active_problems.clear(kind);
        }
        Ok(())
    }

    /// Appends a piece of the leader's snapshot to `draft`, or to a new temporary file next to the
    /// latest snapshot.
    ///
    /// # Errors
    /// `StorageFull` or another I/O error. The temporary file is then removed.
    pub(crate) fn append_received_piece(
        &self,
        draft: Option<Draft>,
        meta: &SnapshotMeta,
        piece: &[u8],
    ) -> io::Result<Draft> {
        let before = draft.as_ref().map_or(0, Draft::data_bytes_written);
        let bytes = u64::try_from(piece.len()).unwrap_or(u64::MAX);
        let write = || {
            let mut draft = draft.map_or_else(|| self.store.create_draft(meta), Ok)?;
            draft.write(before, piece)?;
            Ok(draft)
        };
        self.write_if_space(bytes, write)?.ok_or_else(|| {
            self.report_no_space(ProblemKind::Received, before + bytes);
            io::ErrorKind::StorageFull.into()
        })
    }
}
