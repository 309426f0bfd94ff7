//! The files in the data directory (log, snapshots and identity), and the tasks that compact and
//! verify them.

pub(super) mod compact;
pub(super) mod errors;
pub mod fs;
pub mod identity;
pub mod log;
pub(super) mod scrub;
pub mod snapshot;
pub(super) mod snapshot_maintenance;
