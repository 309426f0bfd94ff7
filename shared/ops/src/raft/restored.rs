//! The result of a restore.

use std::fmt;

use dsync_core::node::Role;

/// The number and kind of items that were restored from a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The role of the nodes.
    pub role: Role,
    /// Number of locks, jobs or keys.
    pub count: u64,
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = match self.role {
            Role::Lock => "lock",
            Role::Queue => "job",
            Role::Cache => "key",
        };
        write!(f, "{} {noun}{}", self.count, if self.count == 1 { "" } else { "s" })
    }
}
