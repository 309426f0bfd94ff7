//! Keeps the backing store below its size limit by evicting keys.

pub(super) mod at_home;
pub(super) mod capacity;
