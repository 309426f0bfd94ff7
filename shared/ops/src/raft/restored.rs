//! The result of a restore, as a node writes it and `dsctl` reads it.

use std::fmt;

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
        format!("restored the state of log index {index}: {self} came back")
    }

    /// Reads a [`report`](Self::report); `None` for that of a release that does not count.
    pub fn in_report(role: Role, report: &str) -> Option<Self> {
        let (count, _) = report.split_once(": ")?.1.split_once(' ')?;
        Some(Self { role, count: count.parse().ok()? })
    }
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.role {
            Role::Lock => "lock",
            Role::Queue => "job",
            Role::Cache => "key",
        };
        write!(f, "{} {what}{}", self.count, if self.count == 1 { "" } else { "s" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_back_and_that_of_an_earlier_release_has_no_count() {
        let restored = Restored { role: Role::Queue, count: 12 };
        assert_eq!(restored.report(7), "restored the state of log index 7: 12 jobs came back");
        assert_eq!(Restored::in_report(Role::Queue, &restored.report(7)), Some(restored));
        assert_eq!(Restored::in_report(Role::Queue, "restored the state of log index 7"), None);
    }
}
