//! Reply envelopes: [`Answer`] for users of the library, and [`NodeAnswer`] for `dsd` and `dsctl`.

use dsync_core::Fault;
use dsync_core::compat::record::Record;
use dsync_core::protocol::error;
use serde::{Deserialize, Serialize};

/// A reply, together with the identity of the node that served the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer<T> {
    /// NODE_ID of the node that answered, not of one that forwarded the request.
    pub served_by: String,
    /// The address of that node. A client may connect to it directly for the next request.
    pub address: String,
    /// The reply, or the error that the node returned.
    pub result: Result<T, Fault>,
}

/// The internal form of [`Answer`], which also carries the cause of an error and optional fields.
/// Both types have the same encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAnswer<T> {
    /// See [`Answer::served_by`].
    pub served_by: String,
    /// See [`Answer::address`].
    pub address: String,
    /// The reply, or the error that the node returned.
    pub result: Result<T, error::CausedFault>,
    /// Optional fields, which the codec appends to the reply.
    #[serde(skip)]
    pub fields: ReplyFields,
}

/// Optional fields that can accompany any reply. They are separate from the result, so that a
/// later version can add one without changing the encoding of any result.
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
#[record(reply)]
pub struct ReplyFields {
    /// The cause of the reply's error. Set only on the wire: the codec moves the cause out of the
    /// error when encoding, and back when decoding.
    #[record(tag = 1, since = 4)]
    pub(crate) cause: Option<Box<error::Cause>>,
    /// The node's time, in the unit of [`Expiry::OnConnection`](super::Expiry::OnConnection). Set
    /// in the replies to requests that expire.
    #[doc(hidden)]
    #[record(tag = 2, since = 7)]
    pub clock_ms: Option<u64>,
}

impl<T> NodeAnswer<T> {
    /// Creates an answer without optional fields.
    pub fn new(served_by: String, address: String, result: Result<T, error::CausedFault>) -> Self {
        Self { served_by, address, result, fields: ReplyFields::default() }
    }
}

impl<T> From<NodeAnswer<T>> for Answer<T> {
    fn from(NodeAnswer { served_by, address, result, .. }: NodeAnswer<T>) -> Self {
        Self { served_by, address, result: result.map_err(Fault::from) }
    }
}

impl<T> From<Answer<T>> for NodeAnswer<T> {
    fn from(Answer { served_by, address, result }: Answer<T>) -> Self {
        Self::new(served_by, address, result.map_err(error::CausedFault::from))
    }
}
