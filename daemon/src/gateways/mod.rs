//! Protocols other than dsync's own. A gateway translates their requests into those of
//! [`dsync::api`], which the node answers like those of any other client.

pub(crate) mod http;
mod node;
pub(crate) mod resp;
