//! Requests of the reference model that wait under a shorter lease than their session was opened
//! with.

use dsync_core::lock::{Acquire, Outcome, RequestKey, SessionId};

use super::{Keeper, Kind, Reference, ShortLease, Ticket};

impl Reference {
    pub(super) fn begin_short_lease(&mut self, id: SessionId, seq: u64, ttl: u64) {
        let now = self.now;
        let least = self.settings.min_ttl_ms;
        let short = &mut self.session_mut(id).unwrap().short;
        let lease = short.get_or_insert(ShortLease { ttl: least, until: 0, requests: Vec::new() });
        lease.ttl = lease.ttl.max(ttl);
        lease.until = now + lease.ttl;
        lease.requests.push(seq);
        lease.requests.sort_unstable();
    }

    pub(super) fn renew_short_lease(&mut self, session: SessionId) {
        let Some(mut lease) = self.session_mut(session).and_then(|s| s.short.take()) else {
            return;
        };
        let key = |seq: &u64| RequestKey::Session { session, seq: *seq };
        lease.requests.retain(|seq| self.tickets.iter().any(|t| t.key == key(seq)));
        lease.until = self.now + lease.ttl;
        self.session_mut(session).unwrap().short = (!lease.requests.is_empty()).then_some(lease);
    }

    pub(super) fn end_short_lease(&mut self, session: SessionId) {
        let Some(lease) = self.session_mut(session).and_then(|s| s.short.take()) else { return };
        for seq in lease.requests {
            self.withdraw(RequestKey::Session { session, seq }, "not confirmed by its waiter");
        }
    }

    /// Executes a take in an existing session. Generated histories never give it command ids or a
    /// maximum hold time.
    pub(super) fn take_in_session(&mut self, key: RequestKey, ask: &Acquire) -> Outcome {
        let RequestKey::Session { session: id, .. } = key else { unreachable!("{ask:?}") };
        let Acquire { wants, waiting_ttl_ms, wait_ms, policy, .. } = ask;
        let is_busy = self.grants.iter().any(|g| g.levels().contains(&id))
            || self.tickets.iter().any(|t| t.session == id);
        let now = self.now;
        let waiting = (*waiting_ttl_ms).max(self.settings.min_ttl_ms);
        let session = self.session_mut(id).unwrap();
        let is_take =
            session.then > 0 || !session.line.is_empty() || session.keeper != Keeper::Token;
        if is_busy || is_take || !session.ephemeral {
            return Outcome::Invalid(String::new());
        }
        (session.then, session.ttl) = (session.ttl, session.ttl.min(waiting));
        session.expires = now + session.ttl;
        let owner = session.owner.clone();
        let ticket = Ticket { kind: Kind::Take, ..self.new_ticket(key, id, &owner, *wait_ms) };
        self.request_in_dedicated_session(ticket, wants, *policy)
    }
}
