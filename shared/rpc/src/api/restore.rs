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
    /// The memory that the jobs of a backup from Redis need, or 0 for a snapshot. Such jobs are
    /// pushed after all queues were deleted.
    #[record(tag = 1, since = 7)]
    pub import_memory: u64,
}

impl RestoreCheck {
    /// The number of bytes from the end of a backup that a node needs for the check.
    pub const END_BYTES: u64 = 64;
}
