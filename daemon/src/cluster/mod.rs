//! The other nodes, of any role: how they are discovered, and how requests are forwarded to them.

mod departures;
pub mod directory;
pub mod forward;
pub mod greeting;
pub(crate) mod shared_connection;
