//! Errors inside the programs: a [`Fault`] with its [`Cause`] as data.
//!
//! Code decides by the cause, never by the message. The exported [`crate::Fault`] can gain no field,
//! so it is what is left of this one for users of the library and for released peers. Only a
//! condition that code or a caller of HTTP tells from others with the same [`Code`] needs a cause.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::fault::{Code, Effect};
use crate::node::Role;
use crate::redis::errors::RedisFailure;
use crate::released_texts as released;

/// Why a request failed. Append only: the variant's number is sent. To a reader that does not know a
/// variant, the error has no cause.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Cause {
    /// The nodes of a role have no leader.
    NoLeader {
        /// The role.
        role: Role,
    },
    /// A node reaches no majority of its group, so only another node is worth asking.
    CutOff {
        /// Its NODE_ID.
        node: String,
    },
    /// The node is stopping.
    Stopping,
    /// The node cannot use its Redis.
    Redis(RedisFailure),
    /// An invalidation stopped halfway. Under the same request id, it goes on.
    PartlyInvalidated {
        /// Number of keys deleted so far.
        deleted: u64,
    },
    /// It is unknown whether a format was activated.
    FormatInDoubt,
    /// A restore ended before its last chunk, and changed nothing.
    RestoreInterrupted,
    /// An HTTP request has a parameter that its route does not take.
    UnknownParameter {
        /// Its name, shortened if it is long.
        name: String,
    },
    /// No HTTP route has this path.
    NoRoute {
        /// The path, shortened if it is long.
        path: String,
    },
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader { role } => write!(f, "the {role} nodes have no leader at the moment"),
            Self::CutOff { node } => write!(f, "{node} {}", released::CUT_OFF),
            Self::Stopping => f.write_str("this node is stopping"),
            Self::Redis(failure) => failure.fmt(f),
            Self::PartlyInvalidated { deleted } => write!(f, "{deleted}{}", released::DELETED_THEN),
            Self::FormatInDoubt => f.write_str(released::IN_DOUBT),
            Self::RestoreInterrupted => f.write_str(released::RESTORE_INTERRUPTED),
            Self::UnknownParameter { name } => write!(f, "{}{name:?}", released::UNKNOWN_PARAMETER),
            Self::NoRoute { path } => write!(f, "{}{path}", released::NO_ROUTE),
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
/// It is encoded like that one. The codec sends the cause after the reply, to peers that can read it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    /// Kind of the error.
    pub code: Code,
    /// One sentence, for people.
    pub message: String,
    /// What the user can do.
    pub hint: Option<String>,
    /// The effect of the request.
    pub effect: Effect,
    /// True if the same request may succeed when repeated with the same request id.
    pub retryable: bool,
    /// Boxed, because every reply has room for a fault.
    #[serde(skip)]
    pub cause: Option<Box<Cause>>,
}

impl Fault {
    /// A permanent error without effect.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        crate::Fault::new(code, message).into()
    }

    /// A temporary error without effect; a retry may succeed.
    pub fn unavailable(message: impl Into<String>) -> Self {
        crate::Fault::unavailable(message).into()
    }

    /// The reply was lost: the request may have been executed.
    pub fn unknown(message: impl Into<String>) -> Self {
        crate::Fault::unknown(message).into()
    }

    /// A temporary error without effect, whose message is the text of its cause.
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

    /// The cause, if it is known.
    pub fn cause(&self) -> Option<&Cause> {
        self.cause.as_deref()
    }

    /// The cause, if it is Redis.
    pub fn redis(&self) -> Option<&RedisFailure> {
        if let Some(Cause::Redis(failure)) = self.cause() { Some(failure) } else { None }
    }

    /// The exported fault, and the cause.
    pub fn split(self) -> (crate::Fault, Option<Box<Cause>>) {
        let Self { code, message, hint, effect, retryable, cause } = self;
        (crate::Fault { code, message, hint, effect, retryable }, cause)
    }

    /// The reverse of [`split`](Self::split).
    pub fn join(fault: crate::Fault, cause: Option<Box<Cause>>) -> Self {
        let crate::Fault { code, message, hint, effect, retryable } = fault;
        Self { code, message, hint, effect, retryable, cause }
    }
}

impl From<crate::Fault> for Fault {
    fn from(fault: crate::Fault) -> Self {
        Self::join(fault, None)
    }
}

impl From<Fault> for crate::Fault {
    fn from(fault: Fault) -> Self {
        fault.split().0
    }
}
