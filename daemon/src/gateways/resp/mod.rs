//! The Redis protocol, on the port that all nodes have.
//!
//! `dsync_core::resp` decides what commands mean; this module reads, writes and asks the cache. Rules:
//! - A `GET` that this node's replica answers is parsed, looked up and written in the connection's own loop.
//! - All else passes [`super::node`], like the requests of HTTP: rights, prefixes, retries, metrics.
//! - Commands take effect and are answered in their order.
//! - The pending writes of a disconnected client are passed to the cache, which finishes them.
//!
//! ```text
//! wire ──▶ connection ──┬─ hit ─────────────────────────────────▶ wire
//!                       └─ session: token, transaction ──▶ pipeline, listing, pubsub, sentinel
//! ```

mod blocking;
mod common;
mod connection;
mod flush;
mod listing;
mod ordered;
mod pipeline;
mod pubsub;
mod refusals;
mod sentinel;
mod session;
mod store;
mod transaction;
mod wire;

use std::net::SocketAddr;
use std::sync::Arc;

use dsync::preamble::Refusal;
use dsync_core::resp::reply::{Failure, Reply, Version};
use tokio_util::sync::CancellationToken;

pub(crate) use self::common::Common;
pub(crate) use self::connection::serve;
use crate::inbound::memory::Accounts;
use crate::inbound::{Authenticator, Counters, Identity, Limits, MessageBudget};

/// The state shared by the commands on one connection.
pub(crate) struct RespState {
    /// Checks tokens.
    pub(crate) authenticator: Arc<dyn Authenticator>,
    /// The identity of this node.
    pub(crate) node: Arc<Identity>,
    /// Limits of connections.
    pub(crate) limits: Limits,
    /// The state shared by all Redis connections.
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
    /// The local address of the connection.
    pub(crate) local: Option<SocketAddr>,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
}

/// Returns the encoded error reply for a refused connection.
pub(crate) fn refuse(why: &str) -> Vec<u8> {
    encode(&Reply::refusal(why))
}

fn encode(reply: &Reply) -> Vec<u8> {
    let mut bytes = Vec::new();
    reply.write(Version::Resp2, &mut bytes);
    bytes
}

/// Returns the encoded error reply of a node that is full or stopping. A full node uses the same
/// message as Redis, which makes libraries reconnect.
pub(crate) fn refuse_busy(refusal: &Refusal) -> Vec<u8> {
    encode(&if refusal.code == "busy" {
        Reply::error("max number of clients reached")
    } else {
        Failure::Unavailable(refusal.text.clone()).reply()
    })
}

/// The time since 1970, in microseconds.
fn now_us() -> i64 {
    i64::try_from(dsync_ops::human::since_1970().as_micros()).unwrap_or(i64::MAX)
}
