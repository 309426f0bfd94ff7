//! Problems that do not stop a node. They appear in its status, where the doctor reads them.

use dsync_core::collections::vec_map::VecMap;
use dsync_core::problem::{CheckId, Explanation, Problem};
use parking_lot::Mutex;

/// The fix for a full disk.
pub(crate) const FREE_SPACE: &str =
    "free space on the disk of its DATA_DIR, but delete nothing in that folder";

/// The kind of a problem. At most one problem of each kind is active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ProblemKind {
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

/// The active problems, with one message per kind.
#[derive(Debug, Default)]
pub(crate) struct Problems(Mutex<VecMap<ProblemKind, Explanation>>);

impl Problems {
    /// Records a problem, and logs it unless one of the same kind is already active.
    pub(crate) fn set(&self, about: ProblemKind, what: Explanation) {
        let mut all = self.0.lock();
        if !all.contains_key(&about) {
            tracing::warn!("{what}");
        }
        all.insert(about, what);
    }

    /// Marks the problem of this kind as resolved.
    pub(crate) fn clear(&self, about: ProblemKind) {
        if let Some(what) = self.0.lock().remove(&about) {
            tracing::info!(was = what.message, "problem resolved");
        }
    }

    pub(crate) fn has(&self, about: ProblemKind) -> bool {
        self.0.lock().contains_key(&about)
    }

    /// Returns all current problems.
    pub(crate) fn list(&self) -> Vec<Problem> {
        let typed = |(kind, what): (&ProblemKind, &Explanation)| match kind {
            ProblemKind::Room | ProblemKind::Received => {
                Problem::failure(CheckId::DiskSpace, what.clone()).fix(FREE_SPACE)
            }
            ProblemKind::Snapshot | ProblemKind::Log => {
                Problem::warning(CheckId::DiskCorruption, what.clone()).fix(
                    "replace the disk of its DATA_DIR: docs/operate/recovery.md, \"Damaged disks\"",
                )
            }
            ProblemKind::Packets => Problem::failure(CheckId::NodesReachEachOther, what.clone())
                .fix(
                    "check the MTU of its machine and of its routes to the other nodes (ip link, \
                 tracepath), and that no firewall drops ICMP",
                ),
        };
        self.0.lock().iter().map(typed).collect()
    }
}
