//! The short lease of waiting requests in a session whose own lease is long.
//!
//! Without it, a free lock would go to a dead client for the rest of that session's lease. A keep-alive
//! shows that the client lives: it renews this lease for the requests that still wait, and confirms the
//! grants of the others. If this lease ends, both kinds are cancelled, and the session keeps the rest.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::deadlines::Deadline;
use super::grant::EndReason;
use super::machine::{LockMachine, Step};
use super::{RequestKey, SessionId};

/// The lease of the waiting requests of one session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct WaitingLease {
    ttl_ms: u64,
    pub(super) until_ms: u64,
    /// Numbers of the requests that have waited since the last keep-alive.
    requests: BTreeSet<u64>,
}

impl LockMachine {
    /// Puts a queued request under the lease, which never ends before a time that was promised.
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

    /// Handles a keep-alive.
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

    /// Handles the end of the lease. No lock delay follows: a client confirms a grant before it uses it.
    pub(super) fn end_waiting_lease(&mut self, step: &mut Step, session: SessionId) {
        let Some(lease) = self.remove_waiting_lease(session) else { return };
        let end = EndReason { why: "not confirmed by its waiter".to_owned(), delay: None };
        for seq in lease.requests {
            self.withdraw(step, RequestKey::Session { session, seq }, &end);
        }
    }

    /// Removes the lease, and leaves its requests as they are.
    pub(super) fn remove_waiting_lease(&mut self, session: SessionId) -> Option<WaitingLease> {
        let lease = self.state.waiting_leases.remove(&session)?;
        self.deadlines.remove(lease.until_ms, Deadline::WaitingLease(session));
        Some(lease)
    }
}
