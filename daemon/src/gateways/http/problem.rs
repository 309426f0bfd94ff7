//! Errors as `application/problem+json` (RFC 9457), with what `dsctl -o json` says of them.

use std::ops::{Deref, DerefMut};

use dsync::documents::ids::{hex_id, long, mode};
use dsync::documents::joined;
use dsync_core::lock::Holder;
use dsync_core::{Code, Effect, Fault};
use http::StatusCode;
use serde_json::{Value, json};

/// Why a request failed. In a box: most requests succeed.
#[derive(Debug)]
pub(super) struct Problem(Box<Details>);

/// What is known of a failure.
#[derive(Debug)]
pub(super) struct Details {
    pub(super) status: StatusCode,
    /// The name of the error, which programs compare.
    pub(super) code: &'static str,
    pub(super) fault: Fault,
    /// Further fields.
    more: Value,
    /// The methods that the path has, if the request had another one.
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

impl AsRef<Fault> for Problem {
    fn as_ref(&self) -> &Fault {
        &self.fault
    }
}

impl From<Fault> for Problem {
    fn from(fault: Fault) -> Self {
        let (status, code) = named(fault.code);
        // Nobody knows whether it took effect: that is more than that a node is not available.
        let lost = fault.effect == Effect::Unknown && status == StatusCode::SERVICE_UNAVAILABLE;
        let status = if lost { StatusCode::GATEWAY_TIMEOUT } else { status };
        Self(Box::new(Details { status, code, fault, more: Value::Null, allow: None }))
    }
}

/// The status and the name of an error.
const fn named(code: Code) -> (StatusCode, &'static str) {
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
    /// A failure of that kind.
    pub(super) fn new(code: Code, message: impl Into<String>) -> Self {
        Fault::new(code, message).into()
    }

    /// The request itself is wrong.
    pub(super) fn usage(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message)
    }

    /// A node answered what does not belong to the request.
    pub(super) fn unexpected(served_by: &str) -> Self {
        Self::new(Code::Incompatible, format!("{served_by} sent an unexpected reply"))
    }

    /// Replaces status and name, which otherwise follow from the kind.
    #[must_use]
    pub(super) fn named(mut self, status: StatusCode, code: &'static str) -> Self {
        (self.status, self.code) = (status, code);
        self
    }

    /// What the caller can do.
    #[must_use]
    pub(super) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.fault.hint = Some(hint.into());
        self
    }

    /// These methods are possible.
    #[must_use]
    pub(super) fn allow(mut self, methods: String) -> Self {
        self.allow = Some(methods);
        self
    }

    /// The same request may succeed later.
    #[must_use]
    pub(super) fn retryable(mut self) -> Self {
        self.fault.retryable = true;
        self
    }

    /// Adds fields.
    #[must_use]
    pub(super) fn with(mut self, more: Value) -> Self {
        let before = std::mem::take(&mut self.more);
        self.more = if before.is_null() { more } else { joined(before, more) };
        self
    }

    /// The failure of a request that the nodes know, and that has a name: unless it was refused, it goes on.
    #[must_use]
    pub(super) fn goes_on(self) -> Self {
        if self.fault.code != Code::Unavailable || self.fault.effect != Effect::None {
            return self;
        }
        let fault = Fault { effect: Effect::Unknown, ..self.into_fault() };
        Self::from(fault).hint("ask again with the same Idempotency-Key: the request goes on")
    }

    /// Adds who holds the lock.
    #[must_use]
    pub(super) fn held_by(self, holders: &[Holder]) -> Self {
        let holder = |holder: &Holder| {
            json!({
                "owner": holder.owner,
                "token": long(holder.token.0),
                "mode": mode(holder.mode),
                "expires_in_ms": holder.expires_in_ms,
            })
        };
        self.with(json!({"holders": holders.iter().map(holder).collect::<Value>()}))
    }

    /// The error, for answers that tell of several nodes.
    pub(super) fn into_fault(self) -> Fault {
        self.0.fault
    }

    /// The document.
    pub(super) fn document(&self, request_id: u128) -> Value {
        let fault = &self.fault;
        let outcome = match fault.effect {
            Effect::None => "none",
            Effect::Done => "done",
            Effect::Unknown => "unknown",
        };
        let fields = json!({
            "type": format!("urn:dsync:problem:{}", self.code),
            "title": self.code.replace('_', " "),
            "status": self.status.as_u16(),
            "detail": fault.message,
            "code": self.code,
            "hint": fault.hint,
            "retryable": fault.retryable,
            "outcome": outcome,
            "request_id": hex_id(request_id),
        });
        joined(fields, self.more.clone())
    }
}
