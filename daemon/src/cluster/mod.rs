//! The other nodes, of any role: how they are discovered, and how requests are forwarded to them.

mod departures;
pub mod directory;
pub mod discovery;
pub mod forward;
pub(crate) mod shared_connection;
