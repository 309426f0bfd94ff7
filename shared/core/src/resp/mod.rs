//! The Redis protocol (RESP2 and RESP3): what its commands mean for the cache.
//!
//! ```text
//! bytes ── frame ──▶ words ── request ──▶ call ── the cache's executor ──▶ handler ──▶ reply
//! ```
//! - [`frame`]: commands in the stream of bytes; [`reply`]: replies, and the errors for faults.
//! - [`table`]: the commands; `commands`: the handlers of those on keys; [`call`]: their arguments.
//! - [`request`], [`client`]: the commands that the gateway answers.
//! - [`pubsub`]: messages and subscriptions.
//! - [`keys`]: Redis keys as keys of the cache; [`glob`]: patterns.
//! - [`sentinel`], [`info`]: how a node describes itself.

pub mod call;
pub mod client;
mod commands;
pub mod frame;
pub mod glob;
pub mod info;
pub mod keys;
pub mod number;
pub mod pubsub;
pub mod reply;
pub mod request;
pub mod sentinel;
pub mod table;
pub(crate) mod unsupported;

pub use self::commands::blocking;

#[cfg(test)]
mod tests;
