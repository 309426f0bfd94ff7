//! The cache: a state machine on a Raft log, of which every cache node has a replica.
//!
//! - [`stream`] specifies writes, and [`readers`] reads.
//! - [`executor`] runs writes at the leader, and the log holds their [`effect`]s.
//! - [`machine`]: the state machine, called the *store*; [`command`]: its commands and queries.
//! - [`edit`]: changes of a value; [`marks`]: fences and loads; [`removal`]: flushes and
//!   invalidations.
//! - [`eviction`]: which keys a full store evicts; [`places`]: where the operator allows that;
//!   [`uses`]: how often keys are used; [`cost`]: the memory that keys take.
//! - [`collection`]: hashes, sets, sorted sets and lists.
//! - [`waiters`]: the order in which a node wakes its blocked pops; [`pops`]: how none is lost.
//! - [`scripts`]: Lua scripts, and their sources.
//! - [`import`]: the one-time import of values from Redis.

mod backlogs;
pub mod collection;
pub mod command;
pub mod cost;
mod early_evictions;
pub mod edit;
pub mod effect;
pub mod elements;
pub mod eviction;
pub mod executor;
pub mod import;
pub mod item;
mod key;
pub(crate) mod keyspace;
mod largest;
pub mod machine;
pub mod marks;
pub mod op;
pub mod places;
pub mod pops;
pub mod readers;
pub(crate) mod records;
mod remembered;
pub mod removal;
pub mod scripts;
pub mod snapshot;
pub mod statistics;
pub mod stream;
#[cfg(test)]
pub(crate) mod testing;
mod transient;
pub mod uses;
pub mod waiters;
