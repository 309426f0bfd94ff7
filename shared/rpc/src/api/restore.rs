//! The request that a restore uses to check every role before it changes any of them.

use dsync_core::compat::record::Record;

/// Describes the backup of one role.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct RestoreCheck {
    /// The size of the backup.
    pub bytes: u64,
    /// The last bytes of the backup, up to [`Self::END_BYTES`]. They record how much memory the
    /// restored state needs.
    pub end: Vec<u8>,
}

impl RestoreCheck {
    /// The number of bytes from the end of a backup that a node needs for the check.
    pub const END_BYTES: u64 = 64;
}
