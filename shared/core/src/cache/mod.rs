//! The cache: a state machine on a Raft log, of which every cache node has a replica.
//!
//! - [`stream`] specifies writes, and [`readers`] reads.
//! - [`machine`]: the state machine, called the *store*; [`command`]: its commands and queries.
//! - [`edit`]: changes of a value; [`marks`]: fences and loads; [`removal`]: flushes and
//!   invalidations.
//! - [`eviction`]: which keys a full store evicts; [`uses`]: how often keys are used; [`cost`]: the
//!   memory that keys take.
//! - [`import`]: the one-time import of values from Redis.

pub mod abandoned;
pub mod command;
pub mod cost;
pub mod edit;
pub mod eviction;
pub mod import;
pub mod item;
mod key;
pub mod machine;
pub mod marks;
pub mod op;
pub mod readers;
pub(crate) mod records;
pub mod removal;
pub mod snapshot;
pub mod stream;
pub mod uses;
