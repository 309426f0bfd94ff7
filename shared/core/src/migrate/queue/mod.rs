//! The old commands, algorithms and snapshots of queues.

pub(crate) mod groups_format3;
