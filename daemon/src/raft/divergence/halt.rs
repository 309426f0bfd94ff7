//! Permanently stops a node whose data must never be used in the cluster again.
//!
//! The reason is stored in the `identity` file, because the nodes that know it may be down at the
//! next start.

use std::fmt;

use dsync_core::problem::phrases::CONTRADICTED;
use dsync_core::problem::{Condition, Explanation};

use crate::raft::engine::Core;
use crate::raft::storage::fs::REJOIN;

/// Why a node was halted. Each variant holds one line of evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Halt {
    /// The node's data is older than the data that it is known to have had.
    OlderCopy(String),
    /// A leader that has a majority without this node contradicts this node's committed entries.
    Contradicted(String),
    /// A majority agrees on a state that differs from this node's.
    Outvoted(String),
}

impl Halt {
    /// Parses the reason stored in the `identity` file. An unknown reason, written by a later
    /// version, still halts the node.
    pub(crate) fn parse(line: &str) -> Self {
        match line.split_once(' ') {
            Some(("older-copy", evidence)) => Self::OlderCopy(evidence.to_owned()),
            Some(("contradicted", evidence)) => Self::Contradicted(evidence.to_owned()),
            other => Self::Outvoted(other.map_or(line, |(_, evidence)| evidence).to_owned()),
        }
    }

    /// Returns the error message and advice for the operator.
    pub(crate) fn explanation(&self) -> Explanation {
        let diverged = |summary: String, cause: &str| {
            Explanation::new(summary).with_condition(Condition::Diverged).detail(cause).with_fix_in_message(
                "Save what this node has (`dsctl raft snapshot save --from DATA_DIR FILE`). Then, while \
                 the other nodes have a leader, move this node's data directory away and start the \
                 node again: docs/operate/recovery.md, \"Replicas that differ\"",
            )
        };
        match self {
            Self::OlderCopy(evidence) => {
                Explanation::new(format!("the data of this node is an older copy: {evidence}"))
                    .detail("Never restore a single member from a disk image. If it has served since, keep its data: it may have the only copy of those writes")
                    .with_fix_in_message(REJOIN)
            }
            Self::Contradicted(evidence) => diverged(
                format!("{CONTRADICTED}: {evidence}"),
                "The others may have lost acknowledged writes, usually because one of them was \
                 restored from a disk image",
            ),
            Self::Outvoted(evidence) => diverged(
                format!("this node's state differs from the majority's: {evidence}"),
                "The cause is a disk image, faulty memory, or a bug",
            ),
        }
    }
}

/// Formats the reason as it is stored in the `identity` file.
impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, evidence) = match self {
            Self::OlderCopy(evidence) => ("older-copy", evidence),
            Self::Contradicted(evidence) => ("contradicted", evidence),
            Self::Outvoted(evidence) => ("outvoted", evidence),
        };
        write!(f, "{kind} {}", evidence.replace(char::is_control, " "))
    }
}

impl Core {
    /// Stops this node permanently. Blocks while the reason is written to disk.
    pub(crate) fn halt(&self, why: Halt) {
        if self.failure_reason().is_some() {
            return;
        }
        let explanation = why.explanation();
        if let Some(Err(error)) =
            self.peer_reports().identity().map(|file| file.lock().save_halt_reason(why))
        {
            tracing::warn!(%error, "cannot mark DATA_DIR as unusable");
        }
        self.end(explanation);
    }
}
