//! The error type of verbs. `dsctl` maps it to an exit code, and the HTTP gateway to a status.

use std::ops::{Deref, DerefMut};

use dsync_core::protocol::error::{self, Cause};
use dsync_core::{Code, Effect, Fault};
use serde_json::{Map, Value};

/// The result of a verb.
pub type Result<T> = std::result::Result<T, Error>;

/// The error of a verb. It is boxed to keep results small, because most verbs succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(Box<Details>);

/// The details of an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Details {
    /// The code, message, hint and effect of the error.
    pub fault: Fault,
    /// The cause of the fault, if it is known.
    pub cause: Option<Box<Cause>>,
    /// The verb-specific kind of failure, if it has its own error name, exit code or HTTP status.
    pub reason: Option<Reason>,
    /// The hint for HTTP callers, if the regular hint mentions `dsctl` flags or commands.
    pub http_hint: Option<&'static str>,
    /// Additional fields for the HTTP error document.
    pub fields: Map<String, Value>,
    /// The request id with which the caller can safely retry the request.
    pub request_id: Option<u128>,
    /// Whether only some of the requested changes were made.
    pub is_partial: bool,
}

/// Kinds of failure that have their own error name, exit code or HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// A payload, a value or a batch is too large.
    TooLarge,
    /// The request id was used for another request.
    RequestIdReused,
    /// The wait timed out before the lock was granted.
    NotGranted,
    /// The queue has its maximum number of jobs.
    QueueFull,
    /// The lease of a delivery has ended, so its receipt is no longer valid.
    StaleReceipt,
    /// The job was pushed, but did not reach the requested durability.
    DurabilityNotReached,
    /// A job with this id already exists.
    JobExists,
    /// The current state of the job does not allow the change.
    WrongState,
    /// The job that was waited for is a dead letter.
    JobDead,
    /// The job that was waited for was cancelled.
    JobCancelled,
    /// The job that was waited for is done, but its result could not be stored.
    ResultNotKept,
    /// The key does not meet the condition of a change.
    ConditionUnmet,
    /// The key or the queue has seen a larger fencing token.
    StaleFence,
    /// The key was changed while its value was loaded.
    Superseded,
    /// The key does not hold a number.
    NotANumber,
    /// A sum does not fit in 64 bits.
    Overflow,
    /// The cache's store is full.
    MemoryFull,
    /// The nodes of this role keep their state in Redis.
    NoRaftGroup,
}

impl Reason {
    /// Returns the machine-readable name of the reason.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TooLarge => "too_large",
            Self::RequestIdReused => "request_id_reused",
            Self::NotGranted => "timeout",
            Self::QueueFull => "queue_full",
            Self::StaleReceipt => "stale_receipt",
            Self::DurabilityNotReached => "durability_not_reached",
            Self::JobExists => "job_exists",
            Self::WrongState => "wrong_state",
            Self::JobDead => "job_dead",
            Self::JobCancelled => "job_cancelled",
            Self::ResultNotKept => "result_not_kept",
            Self::ConditionUnmet => "condition_unmet",
            Self::StaleFence => "stale_fence",
            Self::Superseded => "superseded",
            Self::NotANumber => "not_a_number",
            Self::Overflow => "overflow",
            Self::MemoryFull => "memory_full",
            Self::NoRaftGroup => "not_found",
        }
    }
}

impl Deref for Error {
    type Target = Details;

    fn deref(&self) -> &Details {
        &self.0
    }
}

impl DerefMut for Error {
    fn deref_mut(&mut self) -> &mut Details {
        &mut self.0
    }
}

impl AsRef<Fault> for Error {
    fn as_ref(&self) -> &Fault {
        &self.fault
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        error::CausedFault::from(fault).into()
    }
}

impl From<error::CausedFault> for Error {
    fn from(fault: error::CausedFault) -> Self {
        let (fault, cause) = fault.split();
        Self(Box::new(Details {
            fault,
            cause,
            reason: None,
            http_hint: None,
            fields: Map::new(),
            request_id: None,
            is_partial: false,
        }))
    }
}

impl From<Error> for error::CausedFault {
    fn from(error: Error) -> Self {
        let Details { fault, cause, .. } = error.into_details();
        Self::join(fault, cause)
    }
}

impl Error {
    /// Creates an error with this code and message.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Fault::new(code, message).into()
    }

    /// Creates an error for an invalid parameter.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    /// Creates the error for a reply that does not match its request, which suggests that the node
    /// runs a different version.
    pub fn unexpected_reply(served_by: &str) -> Self {
        Self::new(Code::Incompatible, format!("{served_by} sent an unexpected reply"))
            .hint("`dsctl cluster status` shows the versions of all nodes")
    }

    /// Creates the error for a request that failed validation before it was sent. An exceeded limit
    /// gets the reason `TooLarge`.
    pub fn from_validation_fault(fault: Fault) -> Self {
        let is_large = fault.code == Code::LimitReached;
        let error = Self::from(fault);
        if is_large { error.with_reason(Reason::TooLarge) } else { error }
    }

    /// Creates an error from `cause`, using the text of the cause as the message.
    pub fn from_cause(code: Code, cause: Cause) -> Self {
        error::CausedFault::new(code, cause.to_string()).because(cause).into()
    }

    /// Sets the [`Reason`] for the failure.
    #[must_use]
    pub fn with_reason(mut self, reason: Reason) -> Self {
        self.reason = Some(reason);
        self
    }

    /// Sets the hint that tells the caller what to do, and clears any HTTP hint.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        (self.fault.hint, self.http_hint) = (Some(hint.into()), None);
        self
    }

    /// Sets a separate hint for HTTP callers.
    #[must_use]
    pub fn http_hint(mut self, hint: &'static str) -> Self {
        self.http_hint = Some(hint);
        self
    }

    /// Adds a field to the HTTP error document.
    #[must_use]
    pub fn with_field(mut self, name: &str, value: Value) -> Self {
        self.fields.insert(name.to_owned(), value);
        self
    }

    /// Marks the error as retryable: the same request may succeed later.
    #[must_use]
    pub fn retryable(mut self) -> Self {
        self.fault.retryable = true;
        self
    }

    /// Records that the verb had an effect although it failed.
    #[must_use]
    pub fn with_effect_done(mut self) -> Self {
        if self.fault.effect == Effect::None {
            self.fault.effect = Effect::Done;
        }
        self
    }

    /// Records the request id with which the caller can retry the request.
    #[must_use]
    pub fn with_request_id(mut self, id: u128) -> Self {
        self.request_id = Some(id);
        self
    }

    /// Unwraps the error into its details.
    pub fn into_details(self) -> Details {
        *self.0
    }

    /// Returns only the fault, for answers that report an error for each node.
    pub fn into_fault(self) -> Fault {
        self.0.fault
    }
}
