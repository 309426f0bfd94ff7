//! The envelope of replies: as users of the library get it, and as the programs have it.

use dsync_core::{Fault, error};
use serde::{Deserialize, Serialize};

/// The envelope of every reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer<T> {
    /// NODE_ID of the node that answered, not of one that forwarded the request.
    pub served_by: String,
    /// Its address. A client may connect to it directly for the next request.
    pub address: String,
    /// The reply.
    pub result: Result<T, Fault>,
}

/// An [`Answer`] whose error has its cause. Both are encoded alike.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAnswer<T> {
    /// See [`Answer::served_by`].
    pub served_by: String,
    /// See [`Answer::address`].
    pub address: String,
    /// The reply.
    pub result: Result<T, error::Fault>,
}

impl<T> From<NodeAnswer<T>> for Answer<T> {
    fn from(NodeAnswer { served_by, address, result }: NodeAnswer<T>) -> Self {
        Self { served_by, address, result: result.map_err(Fault::from) }
    }
}

impl<T> From<Answer<T>> for NodeAnswer<T> {
    fn from(Answer { served_by, address, result }: Answer<T>) -> Self {
        Self { served_by, address, result: result.map_err(error::Fault::from) }
    }
}
