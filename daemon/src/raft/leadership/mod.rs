//! Tracks elections and the current leader, and replaces a leader that has a slow disk or a broken
//! link.

pub(super) mod election;
pub(super) mod handover;
pub(super) mod monitor;
pub(super) mod stall;
