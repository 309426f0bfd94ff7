//! The client side of a lock request that may have to wait.
//!
//! This is a pure state machine, driven by the library, `dsctl` and the HTTP gateway.
//! [`Wait::next`] returns what to send, and the driver reports each reply. All times come from one
//! clock, which should keep running while the computer is suspended.
//!
//! # Rules
//! - **W1 Poll.** A queued request is polled until it is decided, or until [`Limits::until`]. A
//!   failed poll is retried if that may help, until [`Limits::deadline`] or until polls have failed
//!   for [`Limits::patience`].
//! - **W2 Renew.** The lease is renewed concurrently with the polls, so that a frozen node does not
//!   block renewals. A renewal never ends a wait: when a session ends, its requests are decided,
//!   and the next poll returns the outcome.
//! - **W3 Unknown.** Polls are linearizable, so an unknown request is not the result of a stale
//!   read. A request created with [`Wait::with_unsent_request`] is resent, because a live session keeps
//!   every reply that its client still awaits. Any other request may have been executed and
//!   forgotten, and ends as [`End::Forgotten`].
//! - **W4 Confirm.** A reply may be stale, because it was delayed or replayed. A grant with its own
//!   lease therefore counts only after a renewal, which also starts the requested lease. The
//!   exception is a new request that is immediately granted its full lease. A grant whose lease has
//!   expired is never reported.
//! - **W5 Park.** If the caller will resume the wait later with a ticket, the wait ends with a
//!   fresh lease.
//! - **W6 Withdraw.** Until the wait ends, [`Wait::withdrawal`] returns the action that undoes
//!   whatever the request may have done, or may still do.
//!
//! `tests/lock/wait` checks these rules with transcripts, and against the
//! [`LockMachine`](super::LockMachine) over a network that drops, delays and duplicates messages.

mod machine;

use std::time::Duration;

pub use machine::Wait;

use super::{Command, Grant, Lease, LockSpec, Lookup, Outcome, Request, RequestKey, SessionId};

/// The time limits of a [`Wait`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The time at which the wait ends if the request is still queued.
    pub until: Duration,
    /// Whether the request keeps its queue position at `until` ([`End::Parked`]) instead of timing
    /// out.
    pub parks: bool,
    /// Failed polls are not retried after this time.
    pub deadline: Duration,
    /// How long polls may fail continuously before the wait gives up.
    pub patience: Duration,
}

/// A lock request with a dedicated session, regardless of which commands created it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Take {
    /// The key that identifies the request.
    pub key: RequestKey,
    /// The session that was opened for the request.
    pub session: SessionId,
    /// The current lease of the session.
    pub lease: Lease,
    /// The requested locks, or empty if the caller does not know them.
    pub wants: Vec<LockSpec>,
    /// The lease duration to renew the grants with, or `None` if the cluster already knows it.
    pub ttl: Option<Duration>,
    /// The last known status of the request.
    pub status: Status,
}

/// The last known status of a [`Take`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// The request is waiting in the queue.
    Queued,
    /// The request has left the queue, but its outcome is not known yet. Renewals are suspended,
    /// because a renewal after a grant would start the full lease.
    Decided,
    /// The locks were granted.
    Granted {
        /// The grants.
        grants: Vec<Grant>,
        /// The requested lease duration.
        asked: Duration,
        /// Whether the reply may be that of an earlier call with the same request id.
        may_be_repeated: bool,
    },
}

/// The next action for the code that drives a [`Wait`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Make this call, and pass the result to [`Wait::on_reply`] or [`Wait::on_call_failed`]. At
    /// most one call is in flight.
    Call(Call),
    /// Send a keep-alive concurrently with any call, and pass the result to
    /// [`Wait::on_renewal_result`]. At most one renewal is in flight.
    Renew {
        /// The session.
        session: SessionId,
        /// How long to wait for the reply.
        timeout: Duration,
    },
    /// The driver should wait for a pending reply, or until this time if one is given.
    Idle(Option<Duration>),
    /// The wait has ended with this result.
    End(End),
}

/// A request to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Sends the lock request. The reply is [`Reply::Outcome`].
    Ask(Request),
    /// A long poll; the reply is [`Reply::Lookup`].
    Poll {
        /// The key of the request to poll.
        key: RequestKey,
        /// How long the node may wait for the decision.
        wait: Duration,
    },
    /// Checks that all these grants are still held. The reply is [`Reply::Valid`].
    Validate(Vec<Grant>),
    /// Confirms a grant by sending this renewal with a new key. The reply is [`Reply::Outcome`].
    Confirm(Command),
    /// A keep-alive; the reply is [`Reply::KeptAlive`].
    KeepAlive(SessionId),
}

/// The answer to a [`Call`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The outcome of a command.
    Outcome(Outcome),
    /// The state of the request.
    Lookup(Lookup),
    /// Whether all grants are held.
    Valid(bool),
    /// The remaining lease, or `None` if the session has ended.
    KeptAlive(Option<Duration>),
}

/// How a wait has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The locks are held.
    Held {
        /// The grants.
        grants: Vec<Grant>,
        /// The lease that covers the grants.
        lease: Lease,
    },
    /// An outcome that needs no confirmation: a refusal, a conversion, or a grant in a session that
    /// the client already renews. The outcome is also `Timeout` if the cluster did not decide in
    /// time.
    Decided(Outcome),
    /// The request is still queued, and the caller can resume waiting later.
    Parked {
        /// The position of the request in the queue.
        position: u32,
        /// The request keeps its position until this lease expires.
        lease: Lease,
    },
    /// The cluster does not know the request.
    Forgotten,
    /// The locks were granted, but their lease has ended.
    Lapsed,
    /// Several locks were granted, but at least one is no longer held.
    PartlyLost,
    /// The key belongs to a request for other locks.
    KeyReused,
}

/// The action that undoes a lock request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withdrawal {
    /// Cancel the request with this key. This also releases its grants, and stops the request if it
    /// has not arrived yet.
    Cancel(RequestKey),
    /// Close the session that was opened for the request.
    Close(SessionId),
}
