//! The Redis protocol (RESP2 and RESP3): what its commands mean for the cache.
//!
//! ```text
//! bytes ── frame ──▶ words ── request ──▶ call ── the cache's executor ──▶ handler ──▶ reply
//! ```
//! - [`frame`]: commands in the stream of bytes; [`reply`]: replies, and the errors for faults.
//! - [`table`]: the commands; `commands`: the handlers of those on keys; [`call`]: their arguments.
//! - [`request`], [`client`]: the commands that the gateway answers.
//! - [`keys`]: Redis keys as keys of the cache; [`glob`]: patterns.
//! - [`script`]: the scripts that are known; [`sentinel`], [`info`]: how a node describes itself.

pub mod call;
pub mod client;
mod commands;
pub mod frame;
pub mod glob;
pub mod info;
pub mod keys;
pub mod number;
pub mod reply;
pub mod request;
pub mod script;
pub mod sentinel;
pub mod table;

#[cfg(test)]
mod tests;
