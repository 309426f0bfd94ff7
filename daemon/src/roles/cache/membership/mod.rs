//! The cache view: the live nodes, and the mode that they use.

pub(super) mod active_view;
pub(super) mod members;
