//! Handles snapshots on small, full or damaged disks: a node runs without new snapshots as long as
//! it can.

use dsync_core::doctor::Explanation;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::problems::{ProblemKind, Problems};
use super::snapshot::{Snapshot, SnapshotStore, Written};
use super::types::SnapshotMeta;

/// Pause after there was no space for a snapshot.
const REST: Duration = Duration::from_secs(10);

/// The snapshots of a node, and their problems.
#[derive(Debug)]
pub(super) struct SnapshotMaintenance {
    pub(super) store: SnapshotStore,
    pub(super) active_problems: Problems,
    /// Size of the last encoded state in bytes.
    state: AtomicU64,
    /// No snapshot is attempted before this time, because there was no space for the last one.
    retry_at: Mutex<Option<Instant>>,
    /// The snapshot received from the leader, on disk next to the latest one.
    received: Mutex<Option<(SnapshotMeta, Written)>>,
}

fn length(snapshot: &Snapshot) -> u64 {
    u64::try_from(snapshot.data.len()).unwrap_or(u64::MAX)
}

impl SnapshotMaintenance {
    pub(super) fn new(store: SnapshotStore) -> Self {
        let state = AtomicU64::new(store.size());
        let (active_problems, retry_at, received) =
            (Problems::default(), Mutex::default(), Mutex::default());
        Self { store, active_problems, state, retry_at, received }
    }

    /// Approximate size of the state in bytes.
    pub(super) fn state_bytes(&self) -> u64 {
        self.state.load(Ordering::Relaxed)
    }

    /// True if there was recently no space for a snapshot.
    pub(super) fn is_backing_off(&self) -> bool {
        self.retry_at.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Writes a snapshot if there is space. `None`: there is not enough, which is reported.
    fn write(&self, snapshot: &Snapshot, about: ProblemKind) -> io::Result<Option<Written>> {
        let bytes = length(snapshot);
        let space = self.store.space();
        if space.is_none_or(|space| space.takes(bytes)) {
            match self.store.write(snapshot) {
                Ok(written) => {
                    self.active_problems.clear(about);
                    return Ok(Some(written));
                }
                Err(error) if error.is_full() => {}
                Err(error) => return Err(error.into()),
            }
        }
        *self.retry_at.lock() = Some(Instant::now() + REST);
        let free = space.map_or(0, |space| space.free);
        let whose =
            if about == ProblemKind::Received { "the leader's snapshot" } else { "a snapshot" };
        self.active_problems.set(
            about,
            Explanation::new(format!(
                "its disk is nearly full: {whose} of {} MB does not fit, {} MB are free",
                bytes >> 20,
                free >> 20
            ))
            .advise("free some space"),
        );
        Ok(None)
    }

    /// Stores a snapshot of this node's own state as the latest; false: there is no space.
    pub(super) fn keep(&self, snapshot: &Snapshot) -> io::Result<bool> {
        self.state.store(length(snapshot), Ordering::Relaxed);
        match self.write(snapshot, ProblemKind::Room)? {
            Some(written) => {
                self.store.publish(written)?;
                // This also solves problems of the previous one.
                self.active_problems.clear(ProblemKind::Snapshot);
                Ok(true)
            }
            None => Ok(false),
        }
    }

    /// Writes a snapshot from the leader, next to the latest one, before anything depends on it.
    ///
    /// # Errors
    /// `StorageFull`: there is no space, and nothing has changed. Others are system errors.
    pub(super) fn receive(&self, snapshot: &Snapshot) -> io::Result<()> {
        *self.received.lock() = None;
        self.state.store(length(snapshot), Ordering::Relaxed);
        let written = self.write(snapshot, ProblemKind::Received)?;
        let written = written.ok_or_else(|| io::Error::from(io::ErrorKind::StorageFull))?;
        *self.received.lock() = Some((snapshot.meta.clone(), written));
        Ok(())
    }

    /// Drops the received snapshot.
    pub(super) fn drop_received(&self) {
        *self.received.lock() = None;
    }

    /// The file that [`receive`](Self::receive) wrote for that snapshot; writes it now if there is
    /// none.
    pub(super) fn received(&self, snapshot: &Snapshot) -> io::Result<Written> {
        match self.received.lock().take() {
            Some((meta, written)) if meta == snapshot.meta => Ok(written),
            Some(_) | None => Ok(self.store.write(snapshot)?),
        }
    }
}
