//! Messages of the lock service.

use dsync_core::lock::{
    CycleStep, Event, EventDetails, GrantStatus, Holder, HolderDetails, LockView, Lookup, Outcome,
    Request, RequestKey, SessionId, SessionView, Token,
};
use dsync_core::name::Name;
use serde::{Deserialize, Serialize};

/// Requests of the lock service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockRequest {
    /// Changes state.
    Do(Request),
    /// Extends a session's lease. The answer is sent after the commit.
    KeepAlive {
        /// The session.
        session: SessionId,
    },
    /// Waits up to `wait_ms` (maximum 5 s) until a queued request is decided.
    Await {
        /// The request.
        key: RequestKey,
        /// Maximum wait.
        wait_ms: u64,
    },
    /// One lock.
    Get {
        /// Its name.
        lock: Name,
    },
    /// Locks whose names begin with `prefix`, sorted by name. A page can be shorter than `limit`
    /// even if more follow.
    List {
        /// Prefix of the names.
        prefix: String,
        /// Only locks with waiters.
        waiting: bool,
        /// Names after this one.
        after: Option<Name>,
        /// Maximum number (up to 1 000).
        limit: u32,
    },
    /// Whether this token holds the lock.
    Validate {
        /// The lock.
        lock: Name,
        /// The token.
        token: Token,
    },
    /// Who waits for whom.
    WaitGraph,
    /// Active sessions with an id above `after`.
    Sessions {
        /// The last id of the previous page.
        after: SessionId,
        /// Maximum number (up to 1 000).
        limit: u32,
    },
    /// Events from `from_index` on. Waits up to `wait_ms` for the first one.
    Events {
        /// The first index, as events and `next_index` have it; 0: from now on.
        from_index: u64,
        /// Maximum wait (up to 5 s).
        wait_ms: u64,
    },
    /// The state of a grant. Waits up to `wait_ms` until it differs from `known`.
    Holding {
        /// The lock.
        lock: Name,
        /// The grant's token.
        token: Token,
        /// The state that the client knows.
        known: GrantStatus,
        /// Maximum wait (up to 5 s).
        wait_ms: u64,
    },
    /// The holders of some locks, with the notes and ages of their grants. Since format 3.
    Holders {
        /// The locks (up to 1 000).
        locks: Vec<Name>,
        /// Maximum number of holders of each (up to 1 000).
        each: u32,
    },
    /// `Events` with their notes and times of day. Since format 4: earlier nodes get `Events`, and reply to that.
    #[doc(hidden)]
    Watch { from_index: u64, wait_ms: u64 },
    /// Whether requests keep giving up on this lock, or on any lock. Since format 5.
    #[doc(hidden)]
    Skipped { lock: Option<Name> },
}

/// Replies of the lock service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockReply {
    /// Reply to `Do`.
    Outcome(Outcome),
    /// Reply to `KeepAlive`: the time left, counted from the commit.
    KeptAlive {
        /// Time left.
        expires_in_ms: u64,
    },
    /// Reply to `Await`.
    Lookup(Lookup),
    /// Reply to `Get`; `None`: nobody holds it or waits for it.
    Lock(Option<LockView>),
    /// Reply to `List`.
    Locks {
        /// One page.
        items: Vec<LockView>,
        /// More follow.
        more: bool,
    },
    /// Reply to `Validate`: the holder, if the token is valid.
    Valid(Option<Holder>),
    /// Reply to `WaitGraph`.
    WaitGraph {
        /// Who waits for which lock, and who holds it.
        steps: Vec<CycleStep>,
        /// There are more than fit into one reply.
        more: bool,
    },
    /// Reply to `Sessions`.
    Sessions {
        /// One page.
        items: Vec<SessionView>,
        /// More follow.
        more: bool,
    },
    /// Reply to `Events`.
    Events {
        /// The events.
        items: Vec<Event>,
        /// The index for the next request.
        next_index: u64,
        /// Events are missing, before these or from the last entry: start again with a listing.
        gap: bool,
    },
    /// Reply to `GrantStatus`.
    Holding(GrantStatus),
    /// Reply to `Holders`, in the order of the locks. It ends after about 512 KiB.
    Holders(Vec<HolderDetails>),
    /// Reply to `Watch`.
    #[doc(hidden)]
    Watched(EventPage),
    /// Reply to `Skipped`.
    #[doc(hidden)]
    Skipped(Vec<(Name, dsync_core::work::Finding)>),
}

/// Some events; the fields are those of [`LockReply::Events`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct EventPage {
    pub items: Vec<EventDetails>,
    pub next_index: u64,
    pub gap: bool,
}

impl LockReply {
    /// The reply to `Watch`, from a node of any version.
    #[doc(hidden)]
    pub fn into_events(self) -> Option<EventPage> {
        if let Self::Events { items, next_index, gap } = self {
            return Some(EventPage {
                items: items.into_iter().map(Into::into).collect(),
                next_index,
                gap,
            });
        }
        if let Self::Watched(page) = self { Some(page) } else { None }
    }
}
