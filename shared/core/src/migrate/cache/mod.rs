//! The old commands, algorithms and snapshots of the cache.
