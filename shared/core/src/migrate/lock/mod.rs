//! The old commands, algorithms and snapshots of locks.

mod backup_format1;
mod levels_format2;
mod snapshot_format3;
mod superseded;

pub(crate) use self::snapshot_format3::Format3;
pub(crate) use self::superseded::decode_superseded;
