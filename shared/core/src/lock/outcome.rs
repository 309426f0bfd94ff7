//! Answers and events of the lock machine: sent over the network, and saved for repetitions.
//!
//! Append only: the number of a variant is stored on disk and sent over the network (checked by
//! golden-byte tests).

use serde::{Deserialize, Serialize};

use super::{MIN_TTL_MS, Mode, SessionId, Token};
use crate::protocol::name::Name;

/// The reason that is reported when a lock is released because it reached its maximum hold time.
pub const MAX_HOLD: &str = "max hold reached";

/// A granted lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The name of the lock.
    pub lock: Name,
    /// The mode in which the lock is held.
    pub mode: Mode,
    /// The fencing token.
    pub token: Token,
    /// How many times this owner has entered the lock; 1 for a new grant.
    pub count: u32,
}

/// A holder, as shown to others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The owner label of the holder.
    pub owner: Name,
    /// The session of the holder.
    pub session: SessionId,
    /// The mode in which the lock is held.
    pub mode: Mode,
    /// The fencing token of the grant.
    pub token: Token,
    /// How many times the holder has entered the lock.
    pub count: u32,
    /// Time until the grant expires without a keep-alive, capped by its maximum hold time. If
    /// several sessions share the grant, the lease that ends last counts.
    pub expires_in_ms: u64,
}

impl Holder {
    /// Returns the lease duration to assume when renewing this holder's session while a conversion
    /// waits.
    ///
    /// For a re-entered grant only the latest expiry is known, so the result is capped at the
    /// minimum lease.
    #[doc(hidden)]
    pub fn shortest_lease_ms(&self) -> u64 {
        if self.count > 1 { self.expires_in_ms.min(MIN_TTL_MS) } else { self.expires_in_ms }
    }
}

/// A waiter, as shown to others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiter {
    /// The owner label of the waiter.
    pub owner: Name,
    /// The session of the waiter.
    pub session: SessionId,
    /// Requested mode.
    pub mode: Mode,
    /// Position in the queue, from 1.
    pub position: u32,
    /// How long the request has been waiting.
    pub waiting_ms: u64,
    /// The other locks that the same request is waiting for.
    pub group: Vec<Name>,
    /// Whether the waiter is upgrading a grant that it already holds.
    pub upgrade: bool,
}

/// A step of a cycle: `waiter` waits for `lock`, which `holder` holds or is queued ahead for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CycleStep {
    /// Owner of the waiting request.
    pub waiter: Name,
    /// Session of the waiter.
    pub session: SessionId,
    /// The lock that the waiter is waiting for.
    pub lock: Name,
    /// The owner that blocks the waiter.
    pub holder: Name,
}

/// Why a free lock is not granted yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delay {
    /// The time until the lock delay ends.
    pub remaining_ms: u64,
    /// The cause of the delay, such as "lease of ci@build7 expired" or "force-released by root@ops:
    /// …".
    pub reason: String,
}

/// The outcome of a request.
///
/// Sessions store their outcomes, so the messages in them are part of the replicated state, and
/// must be identical across versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// A session was opened.
    SessionOpened {
        /// The id of the session.
        session: SessionId,
        /// The lease duration of the session.
        ttl_ms: u64,
    },
    /// The session was closed.
    SessionClosed,
    /// The locks were granted, in the requested order.
    Granted(Vec<Grant>),
    /// The request is waiting; use its key to wait for the outcome.
    Queued {
        /// Position in the first queue where it is not at the head, from 1.
        position: u32,
        /// The holders that block the request. A long list is truncated.
        blockers: Vec<Holder>,
    },
    /// The lock is not available, and the request does not allow waiting.
    WouldBlock {
        /// The current holders of the lock.
        holders: Vec<Holder>,
        /// The running lock delay, if there is no holder.
        delay: Option<Delay>,
    },
    /// The maximum wait has expired; the request is no longer in the queue.
    Timeout,
    /// The request would have closed this cycle.
    Deadlock(Vec<CycleStep>),
    /// An older request has or gets the lock (wound-wait, wait-die).
    Wounded {
        /// The lock that the older request holds or is about to get.
        lock: Name,
        /// Owner of the older request.
        by: Name,
    },
    /// The request was cancelled.
    Cancelled,
    /// One level, or all levels, of the grant were released.
    Released {
        /// The token of the grant.
        token: Token,
        /// Remaining levels; 0: the lock is free.
        remaining: u32,
    },
    /// The lease of the session was renewed.
    Renewed {
        /// Time until the lease expires.
        expires_in_ms: u64,
        /// The session that holds the grant.
        session: SessionId,
    },
    /// The grant was converted. Contains the grant in its new mode.
    Converted(Grant),
    /// The session has ended, or never existed.
    SessionExpired,
    /// The token or owner does not hold the lock.
    NotHolder {
        /// The current holders.
        current: Vec<Holder>,
    },
    /// A limit was reached; the message names the limit.
    LimitReached(String),
    /// The request is older than those that the client still waits for.
    StaleSeq,
    /// The request is invalid; the message names the value and the rule.
    Invalid(String),
    /// Result of `Acknowledge`.
    Acknowledged,
    /// Result of `RaiseToken`.
    TokenRaised {
        /// All later tokens are larger than this one.
        last: Token,
    },
    /// The locks of a `Take` were granted, in the requested order. Also returned for an
    /// `Acquire` that was queued with a `waiting_ttl_ms`, and now needs a keep-alive.
    Taken {
        /// The session of the holder.
        session: SessionId,
        /// The lease duration. If the request had to wait, this is the waiting lease, which applies
        /// until the first keep-alive.
        ttl_ms: u64,
        /// The grants of the requested locks.
        grants: Vec<Grant>,
    },
    /// A `Take` is waiting; use its key to wait for the outcome.
    Waits {
        /// The session of the request, which needs keep-alives.
        session: SessionId,
        /// The lease duration while the request waits.
        ttl_ms: u64,
        /// Position in the first queue where it is not at the head, from 1.
        position: u32,
        /// The holders that block the request. A long list is truncated.
        blockers: Vec<Holder>,
    },
    /// The key of a request with [`reports_repetition`](super::Acquire::reports_repetition) was
    /// granted or queued earlier. Without that option, the request gets the earlier outcome.
    Repeated,
}

/// An event for waiters, watchers and logs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The index of the event's log entry, plus the base of the cluster. Several events can share
    /// an index.
    pub index: u64,
    /// The cluster time at which the event happened.
    pub at_ms: u64,
    /// The kind of the event, with its details.
    pub kind: EventKind,
}

/// Kinds of [`Event`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// A lock was granted.
    Granted {
        /// The new grant.
        grant: Grant,
        /// The owner label of the new holder.
        owner: Name,
        /// The session of the holder.
        session: SessionId,
    },
    /// A lock was released.
    Released {
        /// The name of the released lock.
        lock: Name,
        /// The token of the grant.
        token: Token,
        /// The previous holder.
        owner: Name,
        /// Why the grant ended: "released", "lease expired", "force-released by …", "wounded by …",
        /// "max hold reached" or "not confirmed by its waiter".
        why: String,
    },
    /// An older request wants a lock that this session holds: release it within the grace period.
    Revoke {
        /// The name of the lock that must be released.
        lock: Name,
        /// The token of the grant.
        token: Token,
        /// The holder's session.
        session: SessionId,
        /// Owner of the older request.
        by: Name,
        /// Time until the grant ends.
        grace_ms: u64,
    },
    /// A session expired without a keep-alive.
    SessionExpired {
        /// The id of the expired session.
        session: SessionId,
        /// The owner of the session.
        owner: Name,
    },
    /// A request was refused because it would have closed this cycle.
    Deadlock(Vec<CycleStep>),
}

/// A lock as shown to others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockView {
    /// The name of the lock.
    pub name: Name,
    /// The mode in which the lock is held; `None` if it is free (but waited for or delayed).
    pub mode: Option<Mode>,
    /// The current holders of the lock.
    pub holders: Vec<Holder>,
    /// The waiters, in order.
    pub waiters: Vec<Waiter>,
    /// The lock delay that is running because a holder lost its grant, if any.
    pub delay: Option<Delay>,
    /// Number of holders that are not listed.
    pub more_holders: u32,
    /// Number of waiters that are not listed.
    pub more_waiters: u32,
}

/// A session as shown to others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionView {
    /// The id of the session.
    pub session: SessionId,
    /// The owner of the session.
    pub owner: Name,
    /// The description of the session.
    pub meta: String,
    /// The lease duration of the session.
    pub ttl_ms: u64,
    /// Time until the session expires without a keep-alive.
    pub expires_in_ms: u64,
    /// Number of locks that the session holds.
    pub grants: u32,
    /// Number of lock queues in which the session's requests are waiting.
    pub tickets: u32,
}
