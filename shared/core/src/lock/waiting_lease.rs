//! The short lease of waiting requests in a session whose own lease is long.
//!
//! Without this lease, a lock could be granted to a dead client for the rest of its session's
//! lease. A keep-alive shows that the client is alive: it renews this lease for the requests that
//! still wait, and confirms the grants of the others. If this lease expires, waiting and
//! unconfirmed requests are cancelled, and the session keeps its other grants.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::deadlines::Deadline;
use super::grant::EndReason;
use super::machine::{LockMachine, Step};
use super::{RequestKey, SessionId};

/// The lease of the waiting requests of one session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct WaitingLease {
    ttl_ms: u64,
    pub(super) until_ms: u64,
    /// The request numbers of the session's requests that have been queued at any time since the
    /// last keep-alive.
    requests: BTreeSet<u64>,
}

impl LockMachine {
    /// Adds a queued request to the session's waiting lease. The lease is never shortened.
    pub(super) fn begin_waiting_lease(
        &mut self,
        step: &Step,
        session: SessionId,
        seq: u64,
        ttl_ms: u64,
    ) {
        let mut lease = self.remove_waiting_lease(session).unwrap_or_default();
        lease.ttl_ms = lease.ttl_ms.max(ttl_ms).max(step.settings.min_ttl_ms);
        lease.requests.insert(seq);
        self.extend_waiting_lease(session, lease);
    }

    /// Handles a keep-alive: renews the waiting lease, or removes it if no request is still queued.
    pub(super) fn renew_waiting_lease(&mut self, session: SessionId) {
        let Some(mut lease) = self.remove_waiting_lease(session) else { return };
        let waits =
            |seq: &u64| self.pending.contains_key(&RequestKey::Session { session, seq: *seq });
        lease.requests.retain(waits);
        if !lease.requests.is_empty() {
            self.extend_waiting_lease(session, lease);
        }
    }

    fn extend_waiting_lease(&mut self, session: SessionId, mut lease: WaitingLease) {
        lease.until_ms = self.state.now_ms.saturating_add(lease.ttl_ms);
        self.deadlines.add(lease.until_ms, Deadline::WaitingLease(session));
        self.state.waiting_leases.insert(session, lease);
    }

    /// Cancels the requests of an expired waiting lease. No lock delay follows, because a client
    /// confirms a grant before it uses it.
    pub(super) fn end_waiting_lease(&mut self, step: &mut Step, session: SessionId) {
        let Some(lease) = self.remove_waiting_lease(session) else { return };
        let end = EndReason { why: "not confirmed by its waiter".to_owned(), delay: None };
        for seq in lease.requests {
            self.cancel_without_owner_check(step, RequestKey::Session { session, seq }, &end);
        }
    }

    /// Removes the waiting lease without cancelling its requests.
    pub(super) fn remove_waiting_lease(&mut self, session: SessionId) -> Option<WaitingLease> {
        let lease = self.state.waiting_leases.remove(&session)?;
        self.deadlines.remove(lease.until_ms, Deadline::WaitingLease(session));
        Some(lease)
    }
}
