//! The old commands, algorithms and snapshots of queues.
