//! The client's side of a request that may have to wait: a pure state machine, which the library, `dsctl` and
//! the HTTP gateway drive. [`Wait::next`] says what to send, and the driver reports each answer. Times are
//! readings of one clock, which should continue while the machine is suspended.
//!
//! # Rules
//! - **W1 Poll.** A queued request is polled until it is decided, or until [`Limits::until`]. A poll that
//!   fails is repeated if that may help, until [`Limits::deadline`] or the end of [`Limits::patience`].
//! - **W2 Renew.** Its lease is renewed beside the polls, so that a frozen node holds up no renewal. A
//!   renewal never ends a wait: the end of a session decides its requests, and the next poll tells how.
//! - **W3 Unknown.** Polls are linearizable, so a request that the cluster does not know will not turn up
//!   later. One that began with [`Wait::ask`] is sent again: a live session forgets no answer that its client
//!   awaits. Any other may have been executed and forgotten, and ends as [`End::Forgotten`].
//! - **W4 Confirm.** An answer may be old: it has waited, or was remembered. So a grant with a lease of its
//!   own counts only once it is renewed, which also begins the lease that was asked for. The exception is a new
//!   request that is granted its whole lease at once. No grant is reported whose lease is over.
//! - **W5 Park.** A caller that comes back with a ticket leaves with a fresh lease.
//! - **W6 Withdraw.** At any moment [`Wait::withdrawal`] undoes whatever the request may have done, or may
//!   still do.
//!
//! `tests/lock/wait` checks them: with transcripts, and against the [`LockMachine`](super::LockMachine) over a
//! network that loses, delays and repeats messages.

mod machine;

use std::time::Duration;

pub use machine::Wait;

use super::{Command, Grant, Lease, LockSpec, Lookup, Outcome, Request, RequestKey, SessionId};

/// How long a caller waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// A request that is still queued at this time ends the wait.
    pub until: Duration,
    /// It then keeps its place ([`End::Parked`]), and does not time out.
    pub parks: bool,
    /// No failed poll is repeated after this time.
    pub deadline: Duration,
    /// Nor after polls have failed for this long.
    pub patience: Duration,
}

/// A request that has a session of its own, whatever commands have made it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Take {
    /// Its key.
    pub key: RequestKey,
    /// Its session.
    pub session: SessionId,
    /// The current lease of that session.
    pub lease: Lease,
    /// The locks; empty if the caller does not know them.
    pub wants: Vec<LockSpec>,
    /// The lease that its grants are renewed with; `None`: the cluster knows it.
    pub ttl: Option<Duration>,
    /// What the caller knows of it.
    pub status: Status,
}

/// What is known of a [`Take`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// It waits.
    Queued,
    /// It waits no more. Its lease is not renewed before the outcome is known: after a grant, that would
    /// begin the whole lease.
    Decided,
    /// It was granted.
    Granted {
        /// The grants.
        grants: Vec<Grant>,
        /// The lease that was asked for.
        asked: Duration,
        /// The caller has chosen the id, so the answer may be that of an earlier attempt.
        may_be_repeated: bool,
    },
}

/// What the driver does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Makes this call, and reports to [`Wait::answered`] or [`Wait::failed`]. One is in flight at a time.
    Call(Call),
    /// Sends a keep-alive beside the calls, and reports to [`Wait::renewed`]. One is in flight at a time.
    Renew {
        /// The session.
        session: SessionId,
        /// Time for the answer.
        timeout: Duration,
    },
    /// Waits for an answer, at most until this time.
    Idle(Option<Duration>),
    /// The wait is over.
    End(End),
}

/// A request to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// The request itself; the reply is [`Reply::Outcome`].
    Ask(Request),
    /// A long poll; the reply is [`Reply::Lookup`].
    Poll {
        /// The request.
        key: RequestKey,
        /// How long the node may wait for the decision.
        wait: Duration,
    },
    /// Whether all of these are held; the reply is [`Reply::Valid`].
    Validate(Vec<Grant>),
    /// A command under a new key; the reply is [`Reply::Outcome`].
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
    /// What is left of the lease; `None`: the session has ended.
    KeptAlive(Option<Duration>),
}

/// How a wait has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The locks are held.
    Held {
        /// The grants.
        grants: Vec<Grant>,
        /// Their lease.
        lease: Lease,
    },
    /// An outcome that needs no confirmation: a refusal, a conversion, or a grant under the lease of a session
    /// that its client renews anyway. `Timeout` also if the cluster has not decided in time.
    Decided(Outcome),
    /// The request still waits.
    Parked {
        /// Its place in the queue.
        position: u32,
        /// How long it keeps that.
        lease: Lease,
    },
    /// The cluster does not know the request.
    Forgotten,
    /// The locks were granted, but their lease has ended.
    Lapsed,
    /// Of several locks that were granted, not all are still held.
    PartlyLost,
    /// The key belongs to a request for other locks.
    KeyReused,
}

/// What undoes a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withdrawal {
    /// Cancelling this key, which also releases its grants, and stops a request that has not arrived yet.
    Cancel(RequestKey),
    /// Closing the session that was opened for it.
    Close(SessionId),
}
