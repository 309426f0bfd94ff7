//! Problems with which a node keeps running: reported in its status, and so by the doctor.

use dsync_core::vec_map::VecMap;
use parking_lot::Mutex;

/// The affected part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ProblemKind {
    /// There is no space for a snapshot.
    Room,
    /// The latest snapshot is damaged.
    Snapshot,
    /// A file of the log is damaged.
    Log,
    /// A snapshot from the leader cannot be stored.
    Received,
    /// Large packets to other members are lost.
    Packets,
}

/// One message per kind, until the problem is solved.
#[derive(Debug, Default)]
pub(super) struct Problems(Mutex<VecMap<ProblemKind, String>>);

impl Problems {
    /// Sets a problem; logs it once per kind.
    pub(super) fn set(&self, about: ProblemKind, text: String) {
        let mut all = self.0.lock();
        if !all.contains_key(&about) {
            tracing::warn!("{text}");
        }
        all.insert(about, text);
    }

    /// The problem is solved.
    pub(super) fn clear(&self, about: ProblemKind) {
        if let Some(text) = self.0.lock().remove(&about) {
            tracing::info!(was = text, "mended");
        }
    }

    /// All current problems.
    pub(super) fn list(&self) -> Vec<String> {
        self.0.lock().values().cloned().collect()
    }
}
