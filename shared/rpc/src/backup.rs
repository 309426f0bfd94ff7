//! The header of a backup of a Raft group. Nodes write and check it; `dsctl` reads from it which
//! role the state belongs to. And what they report of a restore.

use std::fmt;

use dsync_core::node::Role;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"DSYNCBAK";

/// The format that this version writes and reads.
pub const FORMAT: u32 = 1;

/// Maximum size of a header in bytes.
pub const HEADER_MAX: usize = 64;

/// The header before the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// [`FORMAT`] of the version that wrote it.
    pub format: u32,
    /// The role that the state belongs to.
    pub role: Role,
    /// Log index of the snapshot.
    pub index: u64,
    /// Cluster time of the snapshot.
    pub t_ms: u64,
}

impl Header {
    /// The bytes of the header; `None` if it cannot be written.
    pub fn write(&self) -> Option<Vec<u8>> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(postcard::to_stdvec(self).ok()?);
        Some(bytes)
    }

    /// The header, and the bytes after it.
    ///
    /// # Errors
    /// It is not a backup, damaged, or has another format. The text says which.
    pub fn read(bytes: &[u8]) -> Result<(Self, &[u8]), String> {
        let rest = bytes.strip_prefix(MAGIC).ok_or("it is not a dsync backup")?;
        let (header, rest): (Self, &[u8]) =
            postcard::take_from_bytes(rest).map_err(|_| "its header cannot be read")?;
        if header.format != FORMAT {
            let format = header.format;
            return Err(format!("its format is {format}, but this version reads only {FORMAT}"));
        }
        Ok((header, rest))
    }
}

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

    #[test]
    fn a_header_comes_back_and_anything_else_is_named() {
        let header = Header { format: FORMAT, role: Role::Queue, index: u64::MAX, t_ms: u64::MAX };
        let mut bytes = header.write().unwrap();
        assert!(bytes.len() <= HEADER_MAX);
        bytes.extend(b"state");
        assert_eq!(Header::read(&bytes).unwrap(), (header.clone(), b"state".as_slice()));
        assert!(Header::read(b"root:x:0:0").unwrap_err().contains("not a dsync backup"));
        assert!(Header::read(&bytes[..12]).unwrap_err().contains("cannot be read"));
        let later = Header { format: 9, ..header }.write().unwrap();
        assert!(Header::read(&later).unwrap_err().contains("its format is 9"));
    }
}
