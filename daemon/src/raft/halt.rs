//! Why a node's data must never take part again. The reason is kept in `identity`: at the next start, the nodes that
//! know it may be down.

use std::fmt;

use dsync_core::doctor::{Condition, Explanation};
use dsync_core::released_texts::doctor::CONTRADICTED;

use super::engine::Core;
use super::fs::REJOIN;

/// The reason, with its evidence in one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Halt {
    /// It has less than it once had.
    OlderCopy(String),
    /// A leader that has a majority without it contradicts entries that it has committed.
    Contradicted(String),
    /// A majority has one state, and it has another.
    Outvoted(String),
}

impl Halt {
    /// Reads the line in `identity`. A reason of a later version counts too.
    pub(super) fn parse(line: &str) -> Self {
        match line.split_once(' ') {
            Some(("older-copy", evidence)) => Self::OlderCopy(evidence.to_owned()),
            Some(("contradicted", evidence)) => Self::Contradicted(evidence.to_owned()),
            other => Self::Outvoted(other.map_or(line, |(_, evidence)| evidence).to_owned()),
        }
    }

    /// What an operator is told.
    pub(super) fn explanation(&self) -> Explanation {
        let diverged = |summary: String, cause: &str| {
            Explanation::new(summary).of(Condition::Diverged).detail(cause).advise(
                "Save what this node has (`dsctl raft snapshot save --from DATA_DIR FILE`). Then, while \
                 the other nodes have a leader, move this node's data directory away and start the \
                 node again: docs/operate/recovery.md, \"Replicas that differ\"",
            )
        };
        match self {
            Self::OlderCopy(evidence) => {
                Explanation::new(format!("the data of this node is an older copy: {evidence}"))
                    .detail("Never restore a single member from a disk image. If it has served since, keep its data: it may have the only copy of those writes")
                    .advise(REJOIN)
            }
            Self::Contradicted(evidence) => diverged(
                format!("{CONTRADICTED}: {evidence}"),
                "The others may have lost acknowledged writes, usually because one of them was \
                 restored from a disk image",
            ),
            Self::Outvoted(evidence) => diverged(
                format!("this node has another state than the majority: {evidence}"),
                "The cause is a disk image, faulty memory, or a bug",
            ),
        }
    }
}

/// The line in `identity`.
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
    /// Stops this node for good. Blocks while that is stored.
    pub(super) fn halt(&self, why: Halt) {
        if self.ended().is_some() {
            return;
        }
        let explanation = why.explanation();
        if let Some(Err(error)) = self.peer_reports().identity().map(|file| file.lock().halt(why)) {
            tracing::warn!(%error, "cannot note in DATA_DIR that it must not be used again");
        }
        self.end(explanation);
    }
}
