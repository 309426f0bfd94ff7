//! The cache view, and the leases and sessions between its nodes.

pub(super) mod active_view;
pub(super) mod members;
pub(super) mod session_end;
pub(super) mod sessions;
