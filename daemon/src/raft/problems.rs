//! Problems with which a node keeps running: reported in its status, and so by the doctor.

use dsync_core::doctor::NodeProblem;
use dsync_core::vec_map::VecMap;
use parking_lot::Mutex;

/// The fix for a full disk.
pub(super) const FREE_SPACE: &str =
    "free space on the disk of its DATA_DIR, but delete nothing in that folder";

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
    pub(super) fn list(&self) -> Vec<NodeProblem> {
        let typed = |(kind, text): (&ProblemKind, &String)| match kind {
            ProblemKind::Room | ProblemKind::Received => {
                NodeProblem::failure("DS-RAFT-009", text, FREE_SPACE)
            }
            ProblemKind::Snapshot | ProblemKind::Log => NodeProblem::warning(
                "DS-RAFT-012",
                text,
                "replace the disk of its DATA_DIR: docs/operations.md, \"Damaged disks\"",
            ),
            ProblemKind::Packets => NodeProblem::failure(
                "DS-NET-009",
                text,
                "check the MTU of its machine and of its routes to the other nodes (ip link, \
                 tracepath), and that no firewall drops ICMP",
            ),
        };
        self.0.lock().iter().map(typed).collect()
    }
}
