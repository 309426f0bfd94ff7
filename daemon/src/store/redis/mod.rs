//! Redis: reconnecting connections, scripts, and error conversion. Only this module uses the
//! `redis` crate.
//!
//! # Rules
//! - R1 No blocking commands: if one is abandoned, its reply is lost.
//! - R2 Every reply has a timeout. After a timeout, the outcome is unknown, and the connection is
//!   closed, because later replies would be late too.
//! - R3 A server that may lose acknowledged data is refused
//!   ([`Refused`](connect::CannotConnect::Refused)), unless the operator explicitly allows it.
//! - R4 The connection is retried forever, whatever the reason was; until then, requests fail
//!   immediately with that reason. In a Redis Cluster, R2 and R4 hold for each master by itself.
//! - R5 Nothing is written to a master that Sentinel is about to replace.

mod cluster;
mod connect;
mod dns;
mod failover;
mod fault;
mod format;
mod history;
mod inspect;
mod link;
mod losses;
mod notifications;
mod reply;
mod role_store;
mod script;
mod script_connection;
mod sentinel;
mod server;
mod upgrade;

pub use connect::CannotConnect;
pub use inspect::inspect;
pub use link::{CONFIRM, LastUsed, RedisLink, Written};
pub use role_store::{Problems, RedisStore};
pub use script::Script;
pub use script_connection::ScriptConnection;
pub use server::Server;
