//! The Redis protocol (RESP2 and RESP3): what its commands mean for the cache.
//!
//! ```text
//! bytes ── frame ──▶ arguments ── request ──▶ steps on keys ── plan ──▶ an edit of each key ──▶ reply
//! ```
//! All that a command, a transaction or a script does to one key is a list of [`step::Step`]s, and
//! [`plan`] turns the list into one edit. The state machine does that for all keys of a
//! [transaction](crate::cache::stream::Transaction) at once.
//!
//! - [`frame`]: commands in the stream of bytes; [`reply`]: replies, and the errors for faults.
//! - [`table`]: the commands; [`request`], `key_commands`, [`client`]: their arguments.
//! - [`keys`]: Redis keys as keys of the cache; [`glob`]: patterns.
//! - [`step`], [`plan`]: one key; [`batch`]: commands on several keys.
//! - [`script`]: the scripts that are known; [`sentinel`], [`info`]: how a node describes itself.

pub mod batch;
pub mod client;
pub mod frame;
pub mod glob;
pub mod info;
mod key_commands;
pub mod keys;
mod number;
pub mod plan;
pub mod reply;
pub mod request;
pub mod script;
pub mod sentinel;
pub mod step;
pub mod step_result;
pub mod table;

#[cfg(test)]
mod tests;
