//! Detects that a node's data is outdated or conflicts with the majority's, and halts that node.

mod copies;
pub(super) mod halt;
pub(super) mod log_conflict;
pub(super) mod rollback_detection;
