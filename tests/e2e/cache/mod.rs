//! Tests of the cache: its nodes, their behavior under faults, and the import from Redis.
#![recursion_limit = "256"]

mod batches;
mod chaos;
mod errors;
mod eviction;
mod expiry;
mod import;
mod large_collections;
mod loads;
mod nodes;
mod recorder;
mod restarts;
