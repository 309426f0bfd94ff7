//! The properties of each request that govern access control, retries, the audit log, metrics and
//! upgrades. Clients and nodes consult them instead of matching on the request.
//!
//! Each type of command or request has a method `spec` that names all of its variants, so a new
//! variant does not compile without its description.

use std::time::Duration;

use crate::access::Right;
use crate::collections::priority_queue::Priority;
use crate::compat::format::Format;

/// The properties of a request that govern access control, retries, auditing and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spec {
    /// The name of the request in the audit log and in error messages.
    pub name: &'static str,
    /// The minimum right that the caller needs.
    pub right: Right,
    /// The label of the request in the metrics.
    pub kind: RequestKind,
    /// Whether a client may retry the request after a lost reply.
    pub idempotency: Idempotency,
    /// The oldest format that supports this request. It matters only for a request that some served
    /// format lacks, which gets that of a new [`Rule`](crate::compat::format::Rule).
    pub since: Format,
    /// Whether the request is recorded in the audit log.
    pub is_audited: bool,
    /// Whether the request may take the caller's whole timeout. For other requests, a client tries
    /// the next node when one does not answer.
    pub is_slow: bool,
    /// Whether the request is refused while the disks of the cluster are nearly full.
    pub needs_disk_space: bool,
    /// The priority of this request relative to other waiting requests.
    pub priority: Priority,
}

impl Spec {
    /// Creates a description. The request is audited if it needs the admin right. It counts as slow
    /// if it is not idempotent, because the client then cannot try another node.
    #[inline]
    pub const fn new(
        name: &'static str,
        right: Right,
        kind: RequestKind,
        idempotency: Idempotency,
    ) -> Self {
        let is_audited = matches!(right, Right::Admin);
        let is_slow = matches!(idempotency, Idempotency::NotIdempotent);
        let needs_disk_space = false;
        let priority = Priority::Work;
        Self {
            name,
            right,
            kind,
            idempotency,
            since: Format::FIRST,
            is_audited,
            is_slow,
            needs_disk_space,
            priority,
        }
    }

    /// Sets [`is_slow`](Self::is_slow).
    #[inline]
    #[must_use]
    pub const fn slow(self) -> Self {
        Self { is_slow: true, ..self }
    }

    /// Clears [`is_audited`](Self::is_audited).
    #[inline]
    #[must_use]
    pub const fn unaudited(self) -> Self {
        Self { is_audited: false, ..self }
    }

    /// Sets [`needs_disk_space`](Self::needs_disk_space).
    #[inline]
    #[must_use]
    pub const fn adds_data(self) -> Self {
        Self { needs_disk_space: true, ..self }
    }

    /// Sets the priority for a request that extends a lease.
    #[inline]
    #[must_use]
    pub const fn with_renewal_priority(self) -> Self {
        Self { priority: Priority::Renewal, ..self }
    }

    /// Sets the priority for a request that frees resources, for example by ending a lease.
    #[inline]
    #[must_use]
    pub const fn with_release_priority(self) -> Self {
        Self { priority: Priority::Release, ..self }
    }

    /// Sets the priority for a request of `bytes` bytes that ends a lease. Large requests get a
    /// lower priority.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_release_priority_for_size(self, bytes: usize) -> Self {
        if bytes > 4_096 {
            Self { priority: Priority::LargeRelease, ..self }
        } else {
            self.with_release_priority()
        }
    }
}

/// Describes whether a request can be retried safely with the same request id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotency {
    /// The request changes nothing.
    ReadOnly,
    /// A retry has no additional effect, however late it arrives. The request renews a lease, or
    /// names something that is never reused.
    Idempotent,
    /// A retry has no additional effect for this long after the request was executed. After that,
    /// the cluster forgets the request id.
    Deduplicated(Duration),
    /// The request may take effect twice, so clients do not retry it.
    NotIdempotent,
}

impl Idempotency {
    /// Creates a `Deduplicated` value with a window of `ms` milliseconds.
    #[inline]
    pub const fn for_ms(ms: u64) -> Self {
        Self::Deduplicated(Duration::from_millis(ms))
    }

    /// How long after its execution a client can retry the request without a second effect.
    #[inline]
    pub const fn window(self) -> Duration {
        match self {
            Self::ReadOnly | Self::Idempotent => Duration::MAX,
            Self::Deduplicated(window) => window,
            Self::NotIdempotent => Duration::ZERO,
        }
    }
}

macro_rules! request_kinds {
    ($($(#[$doc:meta])* $variant:ident = $text:literal,)*) => {
        /// The value of the `kind` label in request metrics. Similar requests share a value, which
        /// keeps the number of time series small.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum RequestKind {
            $($(#[$doc])* $variant,)*
        }

        impl RequestKind {
            /// All values.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The label value.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }
        }
    };
}

request_kinds! {
    /// Opens a session.
    OpenSession = "open_session",
    /// Ends a session.
    CloseSession = "close_session",
    /// Requests locks.
    Acquire = "acquire",
    /// Cancels a request.
    Cancel = "cancel",
    /// Releases a lock.
    Release = "release",
    /// Renews a lease by token.
    Renew = "renew",
    /// Converts a lock to another mode.
    Convert = "convert",
    /// Takes a lock away by force.
    ForceRelease = "force_release",
    /// Acknowledges the answers of a session.
    Acknowledge = "acknowledge",
    /// Raises the counter of fencing tokens.
    RaiseToken = "raise_token",
    /// Renews the lease of a session.
    KeepAlive = "keep_alive",
    /// Waits for the outcome of a queued request.
    Await = "await",
    /// Reads locks and sessions.
    Read = "read",
    /// Waits for events or log lines.
    Events = "events",
    /// All requests about nodes.
    Admin = "admin",
    /// Pushes jobs.
    Push = "push",
    /// Pops jobs.
    Pop = "pop",
    /// Ends or extends the lease of jobs.
    Settle = "settle",
    /// Manages a queue, or many of its jobs.
    Manage = "manage",
    /// Reads queues.
    Look = "look",
    /// Reads cached keys.
    Get = "get",
    /// Changes cached keys.
    Change = "change",
    /// Deletes many cached keys.
    Invalidate = "invalidate",
    /// Reads information about the cache.
    LookAtCache = "look_at_cache",
    /// Claims the load of a cached key, waits for one, or renews one.
    Load = "load",
}
