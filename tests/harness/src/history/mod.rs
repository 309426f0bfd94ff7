//! Histories of lock clients, and checkers for the invariants that every history must satisfy.
//!
//! Each checker names the invariant that it verifies (L1-L10 of the lock service). An unknown
//! result never counts as a success: a request whose answer was lost may or may not have taken
//! effect, and a checker that exceeds its limit reports a violation.

mod abandoned_waiters;
mod cycles;
mod fence;
mod holds;
mod leases;
mod linear;
mod model;
mod op;
mod order;
mod recorder;
#[cfg(test)]
mod sample;
mod search;
mod tokens;
mod violation;
mod waits;

pub use fence::Fence;
pub use op::{Action, Answer, Edge, Granted, LockSpec, ObservedHolder, Op, modes_conflict};
pub use recorder::{Invocation, Pending, Recorder, SharedHistory};
pub use tokens::check_log_order;
pub use violation::{Report, Violation};

use std::collections::BTreeMap;

use dsync_core::lock::Mode;

/// Microseconds since the history began, on one clock for all clients.
pub type Us = u64;

/// A session's lease, as its client tracks it.
#[derive(Debug, Clone, Default)]
pub struct Lease {
    /// The id of the session.
    pub session: u64,
    /// The number of the client that owns the session.
    pub client: u32,
    /// The TTL of the lease.
    pub ttl: Us,
    /// The send time and the acknowledgement time of every acknowledged keep-alive, and of the
    /// request that opened the session.
    pub renewals: Vec<(Us, Us)>,
    /// When the last keep-alive was sent, acknowledged or not.
    pub last_sent: Us,
    /// When the client was told that the session is over.
    pub told_expired: Option<Us>,
    /// When the client died, paused or closed the session. It relies on no lock after that.
    pub ended: Option<Us>,
    /// When the close was acknowledged, if the client closed the session. Its locks were free by
    /// then.
    pub closed: Option<Us>,
}

/// A write to a resource that remembers the largest token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Write {
    /// The time of the write.
    pub at: Us,
    /// The number of the resource. Each lock guards one resource.
    pub resource: u64,
    /// The fencing token that the writer presented.
    pub token: u64,
    /// Whether the resource accepted the write.
    pub accepted: bool,
}

/// Everything that the clients observed in one run.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The requests of all clients, with their answers.
    pub ops: Vec<Op>,
    /// The lease of every session.
    pub leases: Vec<Lease>,
    /// Writes to guarded resources.
    pub writes: Vec<Write>,
    /// The intervals in which a fault was active. They do not count toward the limits on waiting.
    pub outages: Vec<(Us, Us)>,
    /// How often each expected fault actually happened.
    pub faults: BTreeMap<String, u64>,
    /// The holders and waiters that remained after all clients were gone and all leases had
    /// expired. `None` if this was not checked.
    pub remains: Option<Vec<String>>,
    /// The cluster's configured maximum lock-delay, which is the time between a lost lease and the
    /// next grant.
    pub lock_delay: Us,
}

/// An interval in which a client can be sure to hold a lock in one mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// The number of the client that holds the lock.
    pub client: u32,
    /// The id of the holder's session.
    pub session: u64,
    /// The holder's owner label.
    pub owner: String,
    /// The lock.
    pub lock: String,
    /// The mode in which the lock is held.
    pub mode: Mode,
    /// The fencing token of the grant.
    pub token: u64,
    /// When the request that produced this hold was sent.
    pub called: Us,
    /// When the client became sure that it held the lock.
    pub from: Us,
    /// When the client stopped being sure, because it sent a release or conversion, died, or passed
    /// its own deadline.
    pub until: Us,
    /// When the lock was certainly free, if it was released or its session was closed.
    pub freed: Option<Us>,
}

impl History {
    /// Checks the history against every invariant.
    ///
    /// # Errors
    /// Returns every violation found. A run without any grant, or in which an expected fault did
    /// not happen, also fails.
    pub fn check(&self) -> Result<Report, Vec<Violation>> {
        let mut found = Vec::new();
        found.extend(self.check_not_vacuous());
        found.extend(tokens::check(self));
        found.extend(holds::check(self));
        found.extend(fence::check(self));
        found.extend(waits::check(self));
        found.extend(order::check(self));
        found.extend(abandoned_waiters::check(self));
        found.extend(leases::check(self));
        found.extend(cycles::check(self));
        found.extend(linear::check(self));
        if found.is_empty() { Ok(Report::of(self)) } else { Err(found) }
    }

    /// Like [`Self::check`], but panics on a violation.
    pub fn assert(&self) -> Report {
        self.check().unwrap_or_else(|found| {
            let lines: Vec<String> = found.iter().take(20).map(ToString::to_string).collect();
            panic!("{} violations:\n{}", found.len(), lines.join("\n"))
        })
    }

    fn check_not_vacuous(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        if !self.ops.iter().any(|op| matches!(op.answer, Answer::Granted(_))) {
            found.push(Violation::new("vacuous", "no lock was ever granted".to_owned()));
        }
        for (fault, count) in &self.faults {
            if *count == 0 {
                found.push(Violation::new("vacuous", format!("the fault {fault:?} never fired")));
            }
        }
        found
    }

    /// Total time of outages that overlap `from..until`.
    pub(crate) fn outage_within(&self, from: Us, until: Us) -> Us {
        self.outages.iter().map(|(b, e)| e.min(&until).saturating_sub(*b.max(&from))).sum()
    }
}
