//! The envelope of replies: as users of the library get it, and as the programs have it.

use dsync_core::record::Record;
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

/// An [`Answer`] whose error has its cause, and which can gain fields. Both are encoded alike.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAnswer<T> {
    /// See [`Answer::served_by`].
    pub served_by: String,
    /// See [`Answer::address`].
    pub address: String,
    /// The reply.
    pub result: Result<T, error::Fault>,
    /// The codec sends these after the reply, to peers of format 4 and later.
    #[serde(skip)]
    pub fields: ReplyFields,
}

/// What any reply can have besides its result, whose types are frozen.
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
#[record(reply)]
pub struct ReplyFields {
    /// The cause of the reply's error, while it is on the wire; before and after, the error has it.
    #[record(tag = 1, since = 4)]
    pub(crate) cause: Option<Box<error::Cause>>,
}

impl<T> NodeAnswer<T> {
    /// An answer without optional fields.
    pub fn new(served_by: String, address: String, result: Result<T, error::Fault>) -> Self {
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
        Self::new(served_by, address, result.map_err(error::Fault::from))
    }
}
