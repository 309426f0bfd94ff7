//! The status, metrics and problems that a node reports about Raft.

pub(super) mod metrics;
pub(super) mod problems;
pub mod status;
