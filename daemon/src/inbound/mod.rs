//! Types shared by accepted connections of all protocols: limits, counters, and the identities of
//! the caller and the node. They are separate so that the gateways need not depend on the server.

mod access;
pub(crate) mod arrival;
pub(crate) mod clients;
mod counters;
pub(crate) mod handshake_slots;
mod identity;
mod limits;
pub(crate) mod memory;
mod message_budget;
pub(crate) mod movable;
pub(crate) mod origin;
pub(crate) mod refusals;
pub(crate) mod replies;
pub(crate) mod web_token;

pub(crate) use self::limits::{ADMIN_CONNECTIONS, OWN_DESCRIPTORS};
pub(crate) use access::{Authenticator, AuthorizedHandler};
pub use access::{Caller, LocalCache};
pub use counters::{CounterSnapshot, Counters};
pub(crate) use counters::{Gauge, increment_counter};
pub use identity::Identity;
pub use limits::Limits;
pub(crate) use message_budget::MessageBudget;
