//! Calls of Redis scripts and their replies, independent of the client library.

pub mod agreement;
pub(crate) mod bytes;
pub mod errors;
pub mod fence;
pub mod formats;
pub mod old_nodes;
pub(crate) mod reply;
pub(crate) mod rules;

pub use reply::Reply;

/// A script call: `EVALSHA sha keys.len() keys… args…`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The keys that select the node of a cluster; the script derives its other keys from them.
    pub keys: Vec<Vec<u8>>,
    /// The arguments.
    pub args: Vec<Vec<u8>>,
}
