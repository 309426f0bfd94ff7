//! The result of a restore, as a node writes it and `dsctl` reads it.

use std::fmt;

use dsync_core::compat::released_texts;
use dsync_core::node::Role;

/// The number and kind of items that were restored from a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The role of the nodes.
    pub role: Role,
    /// Number of locks, jobs or keys.
    pub count: u64,
}

impl Restored {
    /// Formats a node's reply for restoring the backup with log index `index`. The reply is plain
    /// text, so that clients of every release can read it.
    pub fn format_report(self, index: u64) -> String {
        released_texts::format_restore_reply(index, self.count, &self.item_noun())
    }

    /// Parses the text of `format_report`. Returns `None` if it comes from a release that does not
    /// include the count.
    pub fn parse_report(role: Role, report: &str) -> Option<Self> {
        Some(Self { role, count: released_texts::parse_restored_count(report)? })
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
