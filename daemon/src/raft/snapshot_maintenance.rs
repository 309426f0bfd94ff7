//! Handles snapshots on small, full or damaged disks: a node runs without new snapshots as long as
//! it can.

use dsync_core::doctor::Explanation;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::encode::{self, Encode};
use super::problems::{ProblemKind, Problems};
use super::snapshot::{Snapshot, SnapshotStore, Written};
use super::types::SnapshotMeta;

/// Pause after there was no space for a snapshot.
const REST: Duration = Duration::from_secs(10);
/// With this much space to spare beside four times its estimate, the size of a snapshot is not counted.
const PLENTY: u64 = 1 << 30;

/// The state after the applied entries, to be encoded while the machine goes on.
pub(super) struct Frozen {
    pub(super) meta: SnapshotMeta,
    pub(super) state: Encode,
    /// Its approximate size in bytes.
    pub(super) estimate: u64,
}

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

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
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

    /// Writes a snapshot of this size if there is space. `None`: there is not enough, which is reported.
    fn write(
        &self,
        bytes: u64,
        about: ProblemKind,
        write: impl FnOnce() -> io::Result<Written>,
    ) -> io::Result<Option<Written>> {
        let space = self.store.space();
        if space.is_none_or(|space| space.takes(bytes)) {
            match write() {
                Ok(written) => {
                    self.state.store(written.bytes(), Ordering::Relaxed);
                    self.active_problems.clear(about);
                    return Ok(Some(written));
                }
                Err(error) if is_full(&error) => {}
                Err(error) => return Err(error),
            }
        }
        self.state.store(bytes, Ordering::Relaxed);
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
    pub(super) fn keep(&self, frozen: &Frozen) -> io::Result<bool> {
        let Frozen { meta, state, estimate } = frozen;
        let ample = estimate.saturating_mul(4).saturating_add(PLENTY);
        // A file that does not fit would take the space of the log, which stops the node.
        let is_tight = self.store.space().is_some_and(|space| !space.takes(ample));
        let bytes = if is_tight { encode::length(state)? } else { *estimate };
        match self.write(bytes, ProblemKind::Room, || self.store.write_state(meta, state))? {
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
        let bytes = u64::try_from(snapshot.data.len()).unwrap_or(u64::MAX);
        let written =
            self.write(bytes, ProblemKind::Received, || Ok(self.store.write(snapshot)?))?;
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
