//! The old commands, algorithms and snapshots of locks.
