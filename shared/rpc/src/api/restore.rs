//! The request with which a restore checks all roles before it changes one.

use dsync_core::compat::record::Record;

/// Describes the backup of one role.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct RestoreCheck {
    /// The size of the backup.
    pub bytes: u64,
    /// Its last bytes, up to [`Self::END_BYTES`]. They record how much memory its state needs.
    pub end: Vec<u8>,
}

impl RestoreCheck {
    /// How much of the end of a backup a node needs.
    pub const END_BYTES: u64 = 64;
}
