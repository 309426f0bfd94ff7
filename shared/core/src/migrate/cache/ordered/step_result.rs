//! The reply to one step, in the form in which nodes store it and send it to each other.

use serde::{Deserialize, Serialize};

use crate::cache::op::Bytes;
use crate::resp::reply::Reply;

/// The bytes that each result adds to the estimated size of a reply, excluding its value.
const OVERHEAD: usize = 16;
/// The bytes that an error adds to the estimated size of a reply. It is fixed, so that no decision
/// depends on the wording of a message.
const ERROR_BYTES: usize = 160;

/// The reply to one step. Append only: the variant's number is stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StepResult {
    /// `OK`.
    Ok,
    /// A value, or nil.
    Value(Option<Bytes>),
    /// A number.
    Integer(i64),
    /// The reply to `TYPE`: whether the key exists.
    Type(bool),
    /// A value and a time to live, as some scripts return them.
    ValueAndTime(Option<Bytes>, i64),
    /// A count and a time to live, as some scripts return them.
    CountAndTime(i64, i64),
    /// An error. Its message is empty in the answer to a repeated batch.
    Error(String),
}

impl StepResult {
    /// Returns the estimated size of this result in a reply, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Value(Some(value)) | Self::ValueAndTime(Some(value), _) => {
                OVERHEAD + value.as_slice().len()
            }
            Self::Error(_) => ERROR_BYTES,
            Self::Ok
            | Self::Value(None)
            | Self::ValueAndTime(None, _)
            | Self::Integer(_)
            | Self::Type(_)
            | Self::CountAndTime(..) => OVERHEAD,
        }
    }

    pub(crate) const fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }

    pub(crate) fn clear_message(&mut self) {
        if let Self::Error(message) = self {
            message.clear();
        }
    }
}

impl From<Reply> for StepResult {
    #[expect(clippy::wildcard_enum_match_arm, reason = "no step has another kind of reply")]
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Ok => Self::Ok,
            Reply::Status(kind) => Self::Type(kind == "string"),
            Reply::Error(message) => Self::Error(message),
            Reply::Integer(number) => Self::Integer(number),
            Reply::Bulk(value) => Self::Value(Some(value)),
            Reply::Array(pair) => match &pair[..] {
                [Reply::Integer(count), Reply::Integer(ms)] => Self::CountAndTime(*count, *ms),
                [Reply::Bulk(value), Reply::Integer(ms)] => {
                    Self::ValueAndTime(Some(value.clone()), *ms)
                }
                [Reply::Nil, Reply::Integer(ms)] => Self::ValueAndTime(None, *ms),
                _ => Self::Error(String::new()),
            },
            Reply::Nil => Self::Value(None),
            _ => Self::Error(String::new()),
        }
    }
}
