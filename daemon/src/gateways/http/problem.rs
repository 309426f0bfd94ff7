//! Errors as `application/problem+json` (RFC 9457).

use std::ops::{Deref, DerefMut};

use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use dsync_ops::batch::BatchItem;
use dsync_ops::documents::ids::hex_id;
use dsync_ops::{Error, Reason};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::cause::CauseDocument;

/// The error of a failed request. It is boxed to keep `Result` values small, because most requests
/// succeed.
#[derive(Debug)]
pub(super) struct Problem(Box<Details>);

/// The status, code and other details of a failed request.
#[derive(Debug)]
pub(super) struct Details {
    pub(super) status: StatusCode,
    /// The name of the error, which programs compare.
    pub(super) code: &'static str,
    pub(super) fault: CausedFault,
    /// Additional fields of the problem document.
    more: Map<String, Value>,
    /// For a 405: the methods that the path allows.
    pub(super) allow: Option<String>,
}

impl Deref for Problem {
    type Target = Details;

    fn deref(&self) -> &Details {
        &self.0
    }
}

impl DerefMut for Problem {
    fn deref_mut(&mut self) -> &mut Details {
        &mut self.0
    }
}

/// The result of a request.
pub(super) type Result<T> = std::result::Result<T, Problem>;

impl From<CausedFault> for Problem {
    fn from(fault: CausedFault) -> Self {
        let (status, code) = status_and_error_name(fault.code);
        // 503 promises that nothing has happened; if the outcome is unknown, it is 504.
        let lost = fault.effect == Effect::Unknown && status == StatusCode::SERVICE_UNAVAILABLE;
        let status = if lost { StatusCode::GATEWAY_TIMEOUT } else { status };
        Self(Box::new(Details { status, code, fault, more: Map::new(), allow: None }))
    }
}

impl From<dsync_core::Fault> for Problem {
    fn from(fault: dsync_core::Fault) -> Self {
        CausedFault::from(fault).into()
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let error = error.into_details();
        let mut problem = Self::from(CausedFault::join(error.fault, error.cause));
        problem.more = error.fields;
        if let Some(hint) = error.http_hint {
            problem = problem.hint(hint);
        }
        let Some(reason) = error.reason else { return problem };
        let status = match reason {
            Reason::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            // Use 404 instead of 421 (misdirected), because no other node could answer either.
            Reason::NoRaftGroup => StatusCode::NOT_FOUND,
            Reason::NotGranted => StatusCode::LOCKED,
            Reason::ConditionUnmet | Reason::Superseded => StatusCode::PRECONDITION_FAILED,
            Reason::RequestIdReused
            | Reason::QueueFull
            | Reason::StaleReceipt
            | Reason::StaleFence
            | Reason::JobExists
            | Reason::WrongState
            | Reason::JobDead
            | Reason::JobCancelled
            | Reason::ResultNotKept
            | Reason::DurabilityNotReached
            | Reason::NotANumber
            | Reason::Overflow
            | Reason::MemoryFull => problem.status,
        };
        problem.with_status_and_name(status, reason.as_str())
    }
}

/// Why a request failed (RFC 9457). Some have more fields: `holders` of a lock, the `cycle` of a deadlock, or the
/// `version` of a key.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Problem")]
pub(super) struct ProblemDocument<'a> {
    r#type: String,
    title: String,
    /// The status of the response.
    status: u16,
    /// What went wrong, for people.
    detail: &'a str,
    /// The name of the error, for programs.
    code: &'a str,
    /// Distinguishes errors that have the same code; `null` if the cause is unknown.
    cause: Option<CauseDocument<'a>>,
    /// What the caller can do.
    hint: Option<&'a str>,
    /// The same request may succeed later.
    retryable: bool,
    /// Whether the request had an effect: `none`, `done` or `unknown`.
    outcome: &'a str,
    /// Id of the request, as in the logs of nodes.
    request_id: String,
    /// If every item of a batch failed, the number of items.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<u64>,
    /// If every item of a batch failed, the result for each item.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<BatchItem>>")]
    items: Option<Value>,
    #[serde(flatten)]
    more: &'a Map<String, Value>,
}

/// Returns the HTTP status and the error name for a code.
const fn status_and_error_name(code: Code) -> (StatusCode, &'static str) {
    match code {
        Code::InvalidArgument => (StatusCode::BAD_REQUEST, "invalid_argument"),
        Code::NotFound => (StatusCode::NOT_FOUND, "not_found"),
        Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        Code::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
        Code::Conflict => (StatusCode::CONFLICT, "conflict"),
        Code::Timeout => (StatusCode::GATEWAY_TIMEOUT, "timeout"),
        Code::Incompatible => (StatusCode::BAD_GATEWAY, "incompatible"),
        Code::WrongCluster => (StatusCode::BAD_GATEWAY, "wrong_cluster"),
        Code::NotOwner => (StatusCode::CONFLICT, "not_owner"),
        Code::Deadlock => (StatusCode::CONFLICT, "deadlock"),
        Code::Wounded => (StatusCode::CONFLICT, "wounded"),
        Code::SessionExpired => (StatusCode::GONE, "session_expired"),
        Code::LimitReached => (StatusCode::TOO_MANY_REQUESTS, "limit_reached"),
        Code::WrongRole => (StatusCode::MISDIRECTED_REQUEST, "wrong_role"),
        Code::Denied => (StatusCode::FORBIDDEN, "denied"),
        Code::WouldBlock => (StatusCode::LOCKED, "would_block"),
    }
}

impl Problem {
    /// Creates a problem with this code and message.
    pub(super) fn new(code: Code, message: impl Into<String>) -> Self {
        CausedFault::new(code, message).into()
    }

    /// Creates a problem for an invalid request.
    pub(super) fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    /// Overrides the HTTP status and the error name, which are otherwise derived from the code.
    #[must_use]
    pub(super) fn with_status_and_name(mut self, status: StatusCode, code: &'static str) -> Self {
        (self.status, self.code) = (status, code);
        self
    }

    /// Adds a hint that says what the caller can do.
    #[must_use]
    pub(super) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.fault.hint = Some(hint.into());
        self
    }

    /// Sets the methods for the `Allow` header.
    #[must_use]
    pub(super) fn with_allowed_methods(mut self, methods: String) -> Self {
        self.allow = Some(methods);
        self
    }

    /// Marks the error as retryable, which means that the same request may succeed later.
    #[must_use]
    pub(super) fn mark_retryable(mut self) -> Self {
        self.fault.retryable = true;
        self
    }

    /// Returns the `application/problem+json` document.
    pub(super) fn document(&self, request_id: u128) -> Value {
        let fault = &self.fault;
        let outcome = match fault.effect {
            Effect::None => "none",
            Effect::Done => "done",
            Effect::Unknown => "unknown",
        };
        let mut more = self.more.clone();
        json!(ProblemDocument {
            r#type: format!("urn:dsync:problem:{}", self.code),
            title: self.code.replace('_', " "),
            status: self.status.as_u16(),
            detail: &fault.message,
            code: self.code,
            cause: fault.cause().map(CauseDocument::from),
            hint: fault.hint.as_deref(),
            retryable: fault.retryable,
            outcome,
            request_id: hex_id(request_id),
            failed: more.remove("failed").and_then(|failed| failed.as_u64()),
            items: more.remove("items"),
            more: &more,
        })
    }
}
