//! Messages of the lock service.

use dsync_core::lock::{
    CycleStep, EventDetails, GrantStatus, Holder, HolderDetails, LockView, Lookup, Outcome,
    Request, RequestKey, SessionId, SessionView, Token,
};
use dsync_core::protocol::name::Name;
use serde::{Deserialize, Serialize};

/// Requests of the lock service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockRequest {
    /// Executes a command that changes the state of locks or sessions.
    Do(Request),
    /// Extends a session's lease. The answer is sent after the commit.
    KeepAlive {
        /// The session to renew.
        session: SessionId,
    },
    /// Waits up to `wait_ms` (maximum 5 s) until a queued request is decided.
    Await {
        /// The key of the queued request.
        key: RequestKey,
        /// How long to wait for the request's outcome.
        wait_ms: u64,
    },
    /// Returns the state of one lock.
    Get {
        /// The name of the lock.
        lock: Name,
    },
    /// Lists locks whose names begin with `prefix`, sorted by name. A page can be shorter than
    /// `limit` even if more follow.
    List {
        /// Prefix of the names.
        prefix: String,
        /// Whether to list only locks that have waiters.
        waiting: bool,
        /// If set, the page starts after this name.
        after: Option<Name>,
        /// Maximum number of locks to return (up to 1 000).
        limit: u32,
    },
    /// Checks whether a fencing token currently holds a lock.
    Validate {
        /// The name of the lock.
        lock: Name,
        /// The fencing token to check.
        token: Token,
    },
    /// Returns the wait-for graph: which owners are blocked by which holders or earlier waiters.
    WaitGraph,
    /// Lists active sessions with an id above `after`.
    Sessions {
        /// The last id of the previous page.
        after: SessionId,
        /// Maximum number of sessions to return (up to 1 000).
        limit: u32,
    },
    /// Returns events from `from_index` on. Waits up to `wait_ms` for the first one.
    Events {
        /// The index to start from, taken from an event or from `next_index`. Zero selects only
        /// future events.
        from_index: u64,
        /// Maximum wait (up to 5 s).
        wait_ms: u64,
    },
    /// Returns the state of a grant. Waits up to `wait_ms` until it differs from `known`.
    Holding {
        /// The name of the lock.
        lock: Name,
        /// The grant's token.
        token: Token,
        /// The state that the client knows.
        known: GrantStatus,
        /// Maximum wait (up to 5 s).
        wait_ms: u64,
    },
    /// Returns the holders of some locks, with the notes and ages of their grants.
    Holders {
        /// The locks (up to 1 000).
        locks: Vec<Name>,
        /// Maximum number of holders to return per lock (up to 1 000).
        each: u32,
    },
    /// Reports whether requests repeatedly fail to acquire `lock`, or any lock if `lock` is `None`.
    Skipped { lock: Option<Name> },
}

/// Replies of the lock service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockReply {
    /// Reply to `Do`.
    Outcome(Outcome),
    /// Reply to `KeepAlive`: the time left, counted from the commit.
    KeptAlive {
        /// The remaining lease, in milliseconds.
        expires_in_ms: u64,
    },
    /// Reply to `Await`.
    Lookup(Lookup),
    /// Reply to `Get`. Contains `None` if the lock has no holders, no waiters and no lock-delay.
    Lock(Option<LockView>),
    /// Reply to `List`.
    Locks {
        /// The locks on this page.
        items: Vec<LockView>,
        /// Whether more pages follow.
        more: bool,
    },
    /// Reply to `Validate`: the holder, if the token is valid.
    Valid(Option<Holder>),
    /// Reply to `WaitGraph`.
    WaitGraph {
        /// The edges of the graph, each with a waiter, a lock and the owner that blocks the waiter.
        steps: Vec<CycleStep>,
        /// Whether the graph was truncated because it is too large.
        more: bool,
    },
    /// Reply to `Sessions`.
    Sessions {
        /// The sessions on this page.
        items: Vec<SessionView>,
        /// Whether more pages follow.
        more: bool,
    },
    /// Reply to `Events`.
    Events(EventPage),
    /// Reply to `Holding`.
    Holding(GrantStatus),
    /// Reply to `Holders`, in the order of the locks. The list is truncated after about 512 KiB.
    Holders(Vec<HolderDetails>),
    /// Reply to `Skipped`.
    Skipped(Vec<(Name, dsync_core::work::Finding)>),
}

/// A page of lock events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPage {
    /// The events.
    pub items: Vec<EventDetails>,
    /// The index for the next request.
    pub next_index: u64,
    /// Whether events are missing, because they are no longer stored or one log entry has too many
    /// for a page. If so, the client should list the locks again.
    pub gap: bool,
}

impl LockReply {
    /// Returns the events, if this is the reply to `Events`.
    pub fn into_events(self) -> Option<EventPage> {
        if let Self::Events(page) = self { Some(page) } else { None }
    }
}
