//! The server: accepts connections, performs their handshakes, and passes their requests to the
//! handlers.
//!
//! ```text
//! accept ── handshake slots ──▶ greet ──┬─ client slots ──▶ serve
//!                                       └─ node slots ────▶ serve
//! ```
//! Rules, each with a limit in [`Limits`]:
//! - S1 A connection that has not completed its handshake occupies a handshake slot for at most
//!   `greet` per step. If all are taken, the connection that has been silent for the longest time
//!   is closed. So silent connections, however many, never keep out a client that sends its
//!   handshake. At a cache node without a secret, the first bytes may take any time, because Redis
//!   clients connect in advance.
//! - S2 After a failed `accept` (too many open files) the server pauses and continues. It neither
//!   spins nor exits.
//! - S3 HTTP and the Redis protocol are answered by `gateways`, within the same limits. Clients of
//!   other protocols get an answer in their own protocol if possible.
//! - S4 The handlers of a connection run in the connection's task, and are dropped when it ends. A
//!   handler may be dropped at any await, so it only sends messages to the task that owns the
//!   state.
//! - S5 If a handler panics, the request is answered with `Internal` immediately, and the
//!   connection continues.
//! - S6 A stopping server refuses new connections and requests, and gives requests in flight
//!   `drain` to finish. A connection that has just completed its handshake may still send its
//!   first request, and a busy HTTP connection one more.
//! - S7 Clients and nodes have separate slots; the handshake names the plane. Without a free slot,
//!   a connection is refused immediately, unless it is an HTTP probe. During a flood of clients,
//!   connections wait in handshake slots, where silent ones are evicted first, or are refused.
//!   Either way nodes can connect.
//! - S8 In a process with all roles, a connection between nodes names its role, and runs on the
//!   threads of that role. So another role does not delay its heartbeats. A client connection that uses only
//!   one role moves there too, after its TLS handshake.

mod accept;
mod access;
mod connect;
mod handler;
mod handshake;
mod log_throttle;
mod placement;
mod rejected_connections;
mod serve;
mod turns;
mod visitors;

pub use accept::{RoleThread, Server};
pub use handler::{Call, Handlers, NodeHandler, PeerHandler};

pub use crate::inbound::{Caller, CounterSnapshot, Counters, Identity, Limits, LocalCache};
