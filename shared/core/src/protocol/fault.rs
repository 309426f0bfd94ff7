//! Errors, as used by all parts of dsync: on the network, in JSON and in exit codes.

use serde::{Deserialize, Serialize};

/// The kind of an error. New variants are only appended, because the variant index is sent over the
/// network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Code {
    /// The request itself is invalid (a name, a number, a combination).
    InvalidArgument,
    /// The requested object does not exist.
    NotFound,
    /// No leader, no quorum, or the node is stopping.
    Unavailable,
    /// An internal error of dsync.
    Internal,
    /// The request conflicts with the current state, for example a stale token or an outdated
    /// version.
    Conflict,
    /// The timeout has expired.
    Timeout,
    /// The other side is not a dsd, or uses another protocol version.
    Incompatible,
    /// The node belongs to another cluster.
    WrongCluster,
    /// The resource is held by another owner.
    NotOwner,
    /// Waiting would cause a deadlock.
    Deadlock,
    /// An older request took the lock (wound-wait), or this request gave up in favour of an older
    /// one (wait-die).
    Wounded,
    /// The session has ended: all its locks are released.
    SessionExpired,
    /// A limit was reached. The error message names the limit.
    LimitReached,
    /// The node does not have the role that the request needs.
    WrongRole,
    /// The caller has no permission.
    Denied,
    /// The lock is held, and the request does not allow waiting.
    WouldBlock,
}

impl Code {
    /// All error codes.
    pub const ALL: [Self; 16] = [
        Self::InvalidArgument,
        Self::NotFound,
        Self::Unavailable,
        Self::Internal,
        Self::Conflict,
        Self::Timeout,
        Self::Incompatible,
        Self::WrongCluster,
        Self::NotOwner,
        Self::Deadlock,
        Self::Wounded,
        Self::SessionExpired,
        Self::LimitReached,
        Self::WrongRole,
        Self::Denied,
        Self::WouldBlock,
    ];

    /// Returns the name used in JSON and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InvalidArgument => "invalid_argument",
            Self::NotFound => "not_found",
            Self::Unavailable => "unavailable",
            Self::Internal => "internal",
            Self::Conflict => "conflict",
            Self::Timeout => "timeout",
            Self::Incompatible => "incompatible",
            Self::WrongCluster => "wrong_cluster",
            Self::NotOwner => "not_owner",
            Self::Deadlock => "deadlock",
            Self::Wounded => "wounded",
            Self::SessionExpired => "session_expired",
            Self::LimitReached => "limit_reached",
            Self::WrongRole => "wrong_role",
            Self::Denied => "denied",
            Self::WouldBlock => "would_block",
        }
    }
}

/// What is known about the effect of a failed request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Effect {
    /// The request was not executed and never will be.
    None,
    /// The request was executed.
    Done,
    /// The request may have been executed, or may still be. Retry only with the same request id.
    Unknown,
}

/// An error: a message, a hint, and whether the request took effect.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    /// Kind of the error.
    pub code: Code,
    /// A human-readable description of the error.
    pub message: String,
    /// A suggestion for how the user can fix the error.
    pub hint: Option<String>,
    /// Whether the failed request took effect.
    pub effect: Effect,
    /// True if the same request may succeed when repeated with the same request id.
    pub retryable: bool,
}

impl Fault {
    /// Creates a permanent error for a request that had no effect.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None, effect: Effect::None, retryable: false }
    }

    /// Creates a retryable error for a request that had no effect.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self { retryable: true, ..Self::new(Code::Unavailable, message) }
    }

    /// Creates a retryable `Timeout` error for a request that may have been executed.
    pub fn unknown(message: impl Into<String>) -> Self {
        Self { effect: Effect::Unknown, retryable: true, ..Self::new(Code::Timeout, message) }
    }

    /// Adds a hint for the user.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}
