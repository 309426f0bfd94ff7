//! Why a verb failed. `dsctl` turns it into an exit code, HTTP into a status.

use std::ops::{Deref, DerefMut};

use dsync_core::protocol::error::{self, Cause};
use dsync_core::{Code, Effect, Fault};
use serde_json::{Map, Value};

/// The result of a verb.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a verb failed. Boxed, because most succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error(Box<Details>);

/// What is known of a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Details {
    /// Its code, message, hint and effect.
    pub fault: Fault,
    /// The cause of the fault, if it is known.
    pub cause: Option<Box<Cause>>,
    /// The verb-specific kind of failure, if it has its own error name, exit code or HTTP status.
    pub reason: Option<Reason>,
    /// The hint for callers by HTTP, if the other one names flags or commands.
    pub http_hint: Option<&'static str>,
    /// More fields for the error document of HTTP.
    pub fields: Map<String, Value>,
    /// The id under which the request can be repeated.
    pub request_id: Option<u128>,
    /// Some of several changes were made.
    pub is_partial: bool,
}

/// Kinds of failure that have their own error name, exit code or HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// A payload, a value or a batch is too large.
    TooLarge,
    /// The request id was used for another request.
    RequestIdReused,
    /// Others held the lock for as long as the request could wait.
    NotGranted,
    /// The queue has its maximum number of jobs.
    QueueFull,
    /// The lease of a delivery is over.
    StaleReceipt,
    /// The job is pushed, but less durably than was asked.
    DurabilityNotReached,
    /// The id of a new job is taken.
    JobExists,
    /// A job cannot be changed like this in its state.
    WrongState,
    /// The job that was waited for is a dead letter.
    JobDead,
    /// The job that was waited for was cancelled.
    JobCancelled,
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
    /// The name that programs compare.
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
    /// An error with this code.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Fault::new(code, message).into()
    }

    /// A parameter is wrong.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    /// A reply does not match the request, so the node runs another version.
    pub fn unexpected(served_by: &str) -> Self {
        Self::new(Code::Incompatible, format!("{served_by} sent an unexpected reply"))
            .hint("`dsctl cluster status` shows the versions of all nodes")
    }

    /// A request breaks a rule that is checked before it is sent. If that is a limit, the request is too large.
    pub fn unsent(fault: Fault) -> Self {
        let is_large = fault.code == Code::LimitReached;
        let error = Self::from(fault);
        if is_large { error.because(Reason::TooLarge) } else { error }
    }

    /// Creates an error from `cause`, using the text of the cause as the message.
    pub fn from_cause(code: Code, cause: Cause) -> Self {
        error::CausedFault::new(code, cause.to_string()).because(cause).into()
    }

    /// Sets the [`Reason`] for the failure.
    #[must_use]
    pub fn because(mut self, reason: Reason) -> Self {
        self.reason = Some(reason);
        self
    }

    /// Says what the caller can do.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        (self.fault.hint, self.http_hint) = (Some(hint.into()), None);
        self
    }

    /// Says the same to callers by HTTP.
    #[must_use]
    pub fn http_hint(mut self, hint: &'static str) -> Self {
        self.http_hint = Some(hint);
        self
    }

    /// Adds a field to the error document of HTTP.
    #[must_use]
    pub fn with(mut self, name: &str, value: Value) -> Self {
        self.fields.insert(name.to_owned(), value);
        self
    }

    /// The same request may succeed later.
    #[must_use]
    pub fn retryable(mut self) -> Self {
        self.fault.retryable = true;
        self
    }

    /// The verb had an effect although it failed.
    #[must_use]
    pub fn done(mut self) -> Self {
        if self.fault.effect == Effect::None {
            self.fault.effect = Effect::Done;
        }
        self
    }

    /// Adds the request id.
    #[must_use]
    pub fn of_request(mut self, id: u128) -> Self {
        self.request_id = Some(id);
        self
    }

    /// All that is known.
    pub fn into_details(self) -> Details {
        *self.0
    }

    /// The fault alone, for answers that report on several nodes.
    pub fn into_fault(self) -> Fault {
        self.0.fault
    }
}
