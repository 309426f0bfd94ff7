//! The old commands, algorithms and snapshots of queues.

pub(crate) mod groups_format3;
pub mod history_limits;
pub(crate) mod logged_command;
pub(crate) mod schedule;
pub(crate) mod snapshot_format3;
mod submission;
pub(crate) mod successor;
