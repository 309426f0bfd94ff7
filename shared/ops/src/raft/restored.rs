//! The result of a restore, as a node writes it and `dsctl` reads it.

use std::fmt;

use dsync_core::compat::released_texts;
use dsync_core::node::Role;

/// What a restore has brought back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The role of the nodes.
    pub role: Role,
    /// Number of locks, jobs or keys.
    pub count: u64,
}

impl Restored {
    /// The answer of a node, for a backup of that log index. It is a text, which clients of every
    /// release can read.
    pub fn report(self, index: u64) -> String {
        released_texts::format_restore_reply(index, self.count, &self.item_noun())
    }

    /// Reads a [`report`](Self::report); `None` for that of a release that does not count.
    pub fn in_report(role: Role, report: &str) -> Option<Self> {
        Some(Self { role, count: released_texts::restored_count(report)? })
    }

    fn item_noun(self) -> String {
        let what = match self.role {
            Role::Lock => "lock",
            Role::Queue => "job",
            Role::Cache => "key",
        };
        format!("{what}{}", if self.count == 1 { "" } else { "s" })
    }
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.count, self.item_noun())
    }
}
