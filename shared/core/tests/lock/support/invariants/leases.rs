//! Checks that no lease ends early (L7), and that none outlives its deadline (L4).

use dsync_core::lock::{
    Applied, Batch, Command, Event, EventKind, LockMachine, Outcome, SessionId,
};
use dsync_core::raft::LogPosition;

use super::super::suite::Violation;
use super::{Checkers, is_nested, violation};

impl Checkers {
    /// Advances the checker's own cluster time according to rules T1 to T3.
    pub(super) fn advance_time(&mut self, at: LogPosition, batch: &Batch, applied: &Applied) {
        let passed = at.t_ms.saturating_sub(self.now_ms);
        self.now_ms += passed;
        if std::mem::take(&mut self.stands_still) {
            self.leases.values_mut().for_each(|(since, _)| *since += passed);
            self.revoked.values_mut().for_each(|until| *until += passed);
            self.grace_until_ms += passed;
        }
        if at.term > self.term {
            self.term = at.term;
            self.grace_until_ms = self.now_ms + batch.settings.new_term_grace_ms;
        }
        for (session, left) in batch.keep_alives.iter().zip(&applied.keep_alives) {
            if let (Some(lease), Some(left)) = (self.leases.get_mut(session), left) {
                *lease = (self.now_ms, *left);
            }
        }
    }

    /// Checks that nothing expires early, regardless of any clock (L7).
    pub(super) fn check_no_early_expiry(&mut self, event: &Event) -> Result<(), Violation> {
        let due = match &event.kind {
            EventKind::SessionExpired { session, .. } => {
                let Some((since, ttl)) = self.leases.remove(session) else {
                    return Err(violation("L7", format!("{event:?} ends no session")));
                };
                since + ttl
            }
            EventKind::Released { why, lock, token, .. } if why.starts_with("wounded by") => {
                let Some(until) = self.revoked.remove(&(lock.clone(), *token)) else {
                    return Err(violation("L7", format!("{event:?} without a revoke")));
                };
                until
            }
            EventKind::Released { why, .. } if why == "max hold reached" => 0,
            EventKind::Revoke { lock, token, grace_ms, .. } => {
                self.revoked.insert((lock.clone(), *token), event.at_ms + grace_ms);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let due = due.max(self.grace_until_ms);
        if self.now_ms < due || event.at_ms != self.now_ms {
            let now = self.now_ms;
            return Err(violation("L7", format!("{event:?} at {now}, not due before {due}")));
        }
        Ok(())
    }

    /// Records new and renewed leases.
    pub(super) fn record_leases(&mut self, batch: &Batch, applied: &Applied) {
        for (request, outcome) in batch.requests.iter().zip(&applied.outcomes) {
            if self.decided.contains_key(&request.key) || self.pending.contains_key(&request.key) {
                continue;
            }
            // A cancellation returns the earlier outcome of its target, which does not start a new
            // lease.
            match outcome {
                _ if matches!(request.command, Command::Cancel { .. }) => {}
                Outcome::SessionOpened { session, ttl_ms }
                | Outcome::Taken { session, ttl_ms, .. }
                | Outcome::Waits { session, ttl_ms, .. } => {
                    self.leases.insert(*session, (self.now_ms, *ttl_ms));
                }
                Outcome::Renewed { session, expires_in_ms } => {
                    self.leases.insert(*session, (self.now_ms, *expires_in_ms));
                }
                _ => {}
            }
        }
    }

    /// Reads the leases of nested sessions from the machine, because an action on one level may
    /// extend the other levels without any outcome reporting it.
    pub(super) fn record_shared_leases(&mut self, machine: &LockMachine) {
        for view in machine.sessions(SessionId(0), 10_000).0 {
            if let Some(lease) = self.leases.get_mut(&view.session)
                && is_nested(&view.owner)
                && self.now_ms + view.expires_in_ms > lease.0 + lease.1
            {
                *lease = (self.now_ms, view.expires_in_ms);
            }
        }
    }

    /// Checks that every expired deadline is processed by the next entry, so that waiters get the
    /// lock (L4).
    pub(super) fn check_no_overdue_lease(
        &mut self,
        machine: &LockMachine,
    ) -> Result<(), Violation> {
        let live = machine.sessions(SessionId(0), 10_000).0;
        self.leases.retain(|id, _| live.iter().any(|view| view.session == *id));
        for view in live {
            let Some((since, ttl)) = self.leases.get(&view.session) else {
                return Err(violation("L4", format!("{view:?} is over")));
            };
            if (since + ttl).max(self.grace_until_ms) <= self.now_ms {
                return Err(violation("L4", format!("{view:?} outlives its lease")));
            }
        }
        match machine.next_deadline() {
            Some(next) if next <= self.now_ms => {
                Err(violation("L4", format!("due at {next}, undone at {}", self.now_ms)))
            }
            _ => Ok(()),
        }
    }
}
