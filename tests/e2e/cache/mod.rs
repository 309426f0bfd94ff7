//! The cache: its nodes, eviction and expiry, and the import from Redis.

mod batches;
mod errors;
mod eviction;
mod expiry;
mod import;
mod large_collections;
mod loads;
mod nodes;
mod restarts;
