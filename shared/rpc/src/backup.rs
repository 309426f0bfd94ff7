//! The header of a backup of a Raft group. Nodes write and check it; `dsctl` reads from it which
//! role the state belongs to.

use dsync_core::node::Role;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"DSYNCBAK";

/// The format that this version writes and reads.
pub const FORMAT: u32 = 1;

/// Maximum size of a header in bytes.
pub const HEADER_MAX: usize = 64;

/// The header that precedes the state in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The [`FORMAT`] of the version that wrote the backup.
    pub format: u32,
    /// The role that the state belongs to.
    pub role: Role,
    /// Log index of the snapshot.
    pub index: u64,
    /// Cluster time of the snapshot.
    pub t_ms: u64,
}

impl Header {
    /// Encodes the header. Returns `None` if serialization fails.
    pub fn write(&self) -> Option<Vec<u8>> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(postcard::to_stdvec(self).ok()?);
        Some(bytes)
    }

    /// Decodes the header at the start of `bytes`, and returns it with the remaining bytes.
    ///
    /// # Errors
    /// Returns a message if the data is not a backup, has a damaged header, or has an unsupported
    /// format.
    pub fn read(bytes: &[u8]) -> Result<(Self, &[u8]), String> {
        let rest = bytes.strip_prefix(MAGIC).ok_or("the file is not a dsync backup")?;
        let (header, rest): (Self, &[u8]) =
            postcard::take_from_bytes(rest).map_err(|_| "the backup header cannot be read")?;
        if header.format != FORMAT {
            let format = header.format;
            return Err(format!(
                "the backup has format {format}, but this version reads only {FORMAT}"
            ));
        }
        Ok((header, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_round_trips_and_invalid_headers_are_explained() {
        let header = Header { format: FORMAT, role: Role::Queue, index: u64::MAX, t_ms: u64::MAX };
        let mut bytes = header.write().unwrap();
        assert!(bytes.len() <= HEADER_MAX);
        bytes.extend(b"state");
        assert_eq!(Header::read(&bytes).unwrap(), (header.clone(), b"state".as_slice()));
        assert!(Header::read(b"root:x:0:0").unwrap_err().contains("not a dsync backup"));
        assert!(Header::read(&bytes[..12]).unwrap_err().contains("cannot be read"));
        let later = Header { format: 9, ..header }.write().unwrap();
        assert!(Header::read(&later).unwrap_err().contains("the backup has format 9"));
    }
}
