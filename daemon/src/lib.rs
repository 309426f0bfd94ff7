//! The dsync daemon. A process runs one role (lock, queue or cache) or all three.
//!
//! A request enters at [`server`] (or one of the `gateways`), is routed by [`node`] to one of the
//! [`roles`], and is stored by [`raft`] or an external [`store`]. [`app`] builds and runs all that.
//!
//! # What may block
//! - Connection tasks, the proposer and openraft's tasks never block. A handler can be dropped at
//!   any await, so it only sends messages and waits.
//! - A state machine is locked for one step, never across an await.
//! - The writers of the Raft log and of stderr block on their own threads. So do the checks of free
//!   space and of file modes (`task::disk_probe`).
//! - A runtime's thread waits for the disk only to record a rare change in a small file, such as
//!   the node's identity.
//! - A scan is paged, and the work of one log entry has a budget, so that no request delays a
//!   heartbeat. For the same reason, snapshots are encoded on another thread, and sent on separate
//!   connections.
// Proving that the nested futures of a request are `Send` exceeds the default recursion limit.
#![recursion_limit = "256"]

pub mod app;
pub mod cluster;
mod gateways;
mod inbound;
mod lua;
pub mod node;
mod platform;
pub mod raft;
pub mod roles;
pub mod security;
pub mod server;
pub mod store;
pub mod task;
pub mod telemetry;
pub mod version;

/// Returns the interpreter of Redis scripts, for tests that run the cache's executor without a node.
#[cfg(feature = "testing")]
pub fn script_interpreter() -> impl dsync_core::cache::scripts::Interpreter {
    lua::Pool::default()
}
