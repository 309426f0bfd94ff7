//! The internal error type, [`CausedFault`], which carries a machine-readable [`Cause`].
//!
//! Code must branch on the cause, never on the message. No field can be added to the exported
//! [`crate::Fault`], so library users receive errors without causes. A condition needs a cause only
//! if our code or an HTTP client must distinguish it from others with the same [`Code`].

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::node::Role;
use crate::protocol::fault::{Code, Effect};
use crate::redis::errors::RedisFailure;

/// The reason why a request failed. Only append variants, because the variant index is sent over
/// the network. A reader that does not know a variant treats the error as having no cause.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cause {
    /// The nodes of a role have no leader.
    NoLeader {
        /// The role that has no leader.
        role: Role,
    },
    /// A node cannot reach a majority of its group, so the request should go to another node.
    CutOff {
        /// The NODE_ID of the isolated node.
        node: String,
    },
    /// The node is stopping.
    Stopping,
    /// The node cannot use its Redis.
    Redis(RedisFailure),
    /// An invalidation stopped partway. A retry with the same request id resumes it.
    PartlyInvalidated {
        /// Number of keys deleted so far.
        deleted: u64,
    },
    /// It is unknown whether a format was activated.
    FormatInDoubt,
    /// A restore ended before its last chunk, and changed nothing.
    RestoreInterrupted,
    /// An HTTP request has a parameter that its route does not accept.
    UnknownParameter {
        /// The parameter name, truncated if it is long.
        name: String,
    },
    /// No HTTP route has this path.
    NoRoute {
        /// The path, shortened if it is long.
        path: String,
    },
    /// This copy of a request was delayed for too long to be executed safely.
    Expired,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader { role } => write!(f, "the {role} nodes have no leader at the moment"),
            Self::CutOff { node } => write!(f, "{node} has no connection to a majority"),
            Self::Stopping => f.write_str("this node is stopping"),
            Self::Redis(failure) => failure.fmt(f),
            Self::PartlyInvalidated { deleted } => write!(f, "{deleted} keys were deleted, then"),
            Self::FormatInDoubt => f.write_str(
                "the format may still become active, so going back to the earlier version is no \
                 longer safe: start what is down with this version, and finish the upgrade again",
            ),
            Self::RestoreInterrupted => {
                f.write_str("the restore was interrupted, and nothing was restored")
            }
            Self::UnknownParameter { name } => write!(f, "unknown parameter {name:?}"),
            Self::NoRoute { path } => write!(f, "there is no {path}"),
            Self::Expired => f.write_str("the request was delayed for too long, and has expired"),
        }
    }
}

impl From<RedisFailure> for Cause {
    fn from(failure: RedisFailure) -> Self {
        Self::Redis(failure)
    }
}

/// The exported [`crate::Fault`], with its cause.
///
/// Both types have the same encoding. The codec sends the cause separately, after the reply.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct CausedFault {
    /// Kind of the error.
    pub code: Code,
    /// A human-readable description, in one sentence.
    pub message: String,
    /// A suggestion for how the user can fix the error.
    pub hint: Option<String>,
    /// Whether the failed request took effect.
    pub effect: Effect,
    /// True if the same request may succeed when repeated with the same request id.
    pub retryable: bool,
    /// The cause, if it is known. Boxed because the size of a fault affects the size of every
    /// reply.
    #[serde(skip)]
    pub cause: Option<Box<Cause>>,
}

impl CausedFault {
    /// Creates a permanent error for a request that had no effect.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        crate::Fault::new(code, message).into()
    }

    /// Creates a retryable error for a request that had no effect.
    pub fn unavailable(message: impl Into<String>) -> Self {
        crate::Fault::unavailable(message).into()
    }

    /// Creates a retryable `Timeout` error for a request that may have been executed.
    pub fn unknown(message: impl Into<String>) -> Self {
        crate::Fault::unknown(message).into()
    }

    /// Creates a retryable error for a request that had no effect, using `cause` as the message.
    pub fn outage(cause: impl Into<Cause>) -> Self {
        let cause = cause.into();
        Self::unavailable(cause.to_string()).because(cause)
    }

    /// Sets the cause, and keeps the message.
    #[must_use]
    pub fn because(self, cause: impl Into<Cause>) -> Self {
        Self { cause: Some(Box::new(cause.into())), ..self }
    }

    /// Appends details to the message, after a colon.
    #[must_use]
    pub fn detail(self, detail: impl fmt::Display) -> Self {
        Self { message: format!("{}: {detail}", self.message), ..self }
    }

    /// Adds a hint for the user.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Returns the cause, if it is known.
    pub fn cause(&self) -> Option<&Cause> {
        self.cause.as_deref()
    }

    /// Returns the Redis failure that caused this error, if any.
    pub fn redis(&self) -> Option<&RedisFailure> {
        if let Some(Cause::Redis(failure)) = self.cause() { Some(failure) } else { None }
    }

    /// Splits this error into the exported fault and its cause.
    pub fn split(self) -> (crate::Fault, Option<Box<Cause>>) {
        let Self { code, message, hint, effect, retryable, cause } = self;
        (crate::Fault { code, message, hint, effect, retryable }, cause)
    }

    /// Combines an exported fault with its cause. This is the inverse of [`split`](Self::split).
    pub fn join(fault: crate::Fault, cause: Option<Box<Cause>>) -> Self {
        let crate::Fault { code, message, hint, effect, retryable } = fault;
        Self { code, message, hint, effect, retryable, cause }
    }
}

impl From<crate::Fault> for CausedFault {
    fn from(fault: crate::Fault) -> Self {
        Self::join(fault, None)
    }
}

impl From<CausedFault> for crate::Fault {
    fn from(fault: CausedFault) -> Self {
        fault.split().0
    }
}
