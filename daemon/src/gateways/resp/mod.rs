//! The Redis protocol, on the port that all nodes have.
//!
//! `dsync_core::resp` decides what commands mean; this module reads, writes and asks the cache. Rules:
//! - A `GET` that a copy at this node answers is parsed, looked up and written in the connection's own loop.
//! - All else passes [`super::node`], like the requests of HTTP: rights, prefixes, retries, metrics.
//! - Commands are answered in their order. With ordered writes they also take effect in that order;
//!   with the directory, [`dsync_core::resp::batch`] says which run side by side.
//! - The pending writes of a disconnected client are passed to the cache, which finishes them.
//!
//! ```text
//! wire ──▶ connection ──┬─ hit ─────────────────────────────────▶ wire
//!                       └─ session: token, transaction ──▶ ordered, store, listing, sentinel
//! ```

mod common;
mod connection;
mod flush;
mod listing;
mod ordered;
mod refusals;
mod sentinel;
mod session;
mod store;
mod transaction;
mod wire;
mod write_coalescing;

use std::net::SocketAddr;
use std::sync::Arc;

use dsync::preamble::Refusal;
use dsync_core::resp::reply::{Reply, Version};
use tokio_util::sync::CancellationToken;

pub(crate) use self::common::Common;
pub(crate) use self::connection::serve;
use crate::inbound::memory::Accounts;
use crate::inbound::{Authenticator, Counters, Identity, Limits, MessageBudget};

/// What the commands on one connection need.
pub(crate) struct RespState {
    /// Checks tokens.
    pub(crate) authenticator: Arc<dyn Authenticator>,
    /// The node.
    pub(crate) node: Arc<Identity>,
    /// Limits of connections.
    pub(crate) limits: Limits,
    /// What all connections share.
    pub(crate) common: Arc<Common>,
    /// Memory for long commands, shared with the other protocols.
    pub(crate) intake: MessageBudget,
    /// The memory accounts for this connection's commands and replies.
    pub(crate) memory: Accounts,
    /// The counters of the server.
    pub(crate) counters: Arc<Counters>,
    /// Number of the connection.
    pub(crate) connection: u64,
    /// The client's address.
    pub(crate) from: SocketAddr,
    /// Where the connection has arrived.
    pub(crate) local: Option<SocketAddr>,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
}

/// The answer to a client that is not served.
pub(crate) fn refuse(why: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Reply::error(why).write(Version::Resp2, &mut bytes);
    bytes
}

/// The same at a node that is full or stops. Libraries take Redis' words for the first as a reason to connect again.
pub(crate) fn refuse_busy(refusal: &Refusal) -> Vec<u8> {
    refuse(if refusal.code == "busy" { "max number of clients reached" } else { &refusal.text })
}

/// The time since 1970, in microseconds.
fn now_us() -> i64 {
    i64::try_from(dsync_ops::human::since_1970().as_micros()).unwrap_or(i64::MAX)
}
