//! `Take` requests, which have a dedicated session whose lease is short until the client has
//! learned of the grant.

use super::acquire::AcquireRequest;
use super::deadlines::Deadline;
use super::levels::Renewer;
use super::machine::{LockMachine, Step};
use super::nested_owners::Nesting;
use super::state::TicketLease;
use super::{Acquire, DAY_MS, Grant, Outcome, RequestKey, SessionId};
use crate::migrate::Replay;
use crate::protocol::name::Name;

impl LockMachine {
    /// Requests locks in a dedicated session, which is opened here unless `key` names one. The
    /// session is closed if the locks are refused.
    pub(super) fn take(
        &mut self,
        step: &mut Step,
        key: RequestKey,
        ask: &Acquire,
        line: &[u128],
        self_renewing: bool,
    ) -> Outcome {
        let (session, owner, ttl_ms) = match self.prepare_take_session(step, key, ask) {
            Ok(found) => found,
            Err(refusal) => return refusal,
        };
        let mut nesting = Nesting::new(line, ttl_ms);
        nesting.has_max_hold = ask.max_hold_ms > 0;
        if let Some(new) = ask.new_session().filter(|_| !self.format.has(Replay::SelfRenewingTake))
        {
            nesting.infer_renewer(&new.meta);
        } else if self_renewing {
            nesting.renewer = Renewer::Client;
        }
        let age = self.register_nesting(session, nesting);
        let is_resumable = ask.is_resumable && ask.new_session().is_some();
        let queued_as = if is_resumable { RequestKey::only_request(session) } else { key };
        // `Ticket::is_take` recognizes a detached key, so only the key of a session needs
        // `TicketLease::Take`.
        let lease = match queued_as {
            RequestKey::Detached(_) => TicketLease::Session,
            RequestKey::Session { .. } => TicketLease::Take,
        };
        let request = AcquireRequest { ask, key: queued_as, session, owner: &owner, age, lease };
        let outcome = self.acquire(step, &request);
        if let Outcome::Granted(grants) = outcome {
            self.keep_alive(session);
            let taken = self.taken_outcome(session, grants);
            if is_resumable {
                self.save_outcome(queued_as, taken.clone());
            }
            return taken;
        }
        if !matches!(outcome, Outcome::Waits { .. }) {
            self.remove_session(step, session, &Outcome::Cancelled);
        } else if is_resumable {
            self.save_outcome(key, Outcome::SessionOpened { session, ttl_ms });
        }
        outcome
    }

    /// Opens or finds the request's dedicated session, and gives it the short lease for waiting.
    /// Returns the session, its owner, and the lease duration that applies after the grant.
    fn prepare_take_session(
        &mut self,
        step: &Step,
        key: RequestKey,
        ask: &Acquire,
    ) -> Result<(SessionId, Name, u64), Outcome> {
        let min_ttl_ms = step.settings.min_ttl_ms;
        if let Some(new) = ask.new_session() {
            self.initialize_history_name(key);
            let opened = self.open_session(step, ask.waiting_ttl_ms, &new.owner, &new.meta, true);
            let Outcome::SessionOpened { session, .. } = opened else { return Err(opened) };
            return Ok((session, new.owner.clone(), new.ttl_ms.max(min_ttl_ms).min(DAY_MS)));
        }
        let RequestKey::Session { session: id, .. } = key else {
            return Err(Outcome::SessionExpired);
        };
        let is_used = self.state.nesting.contains_key(&id);
        let session = self.state.sessions.get_mut(&id).ok_or(Outcome::SessionExpired)?;
        if is_used || !session.ephemeral || !session.is_idle() {
            let text = "TakeInSession needs an ephemeral session of its own: open one";
            return Err(Outcome::Invalid(text.to_owned()));
        }
        let ttl_ms = session.ttl_ms;
        // The session holds no locks, so its lease can safely be shortened.
        self.deadlines.remove(session.expires_at_ms, Deadline::Session(id));
        session.ttl_ms = ttl_ms.min(ask.waiting_ttl_ms.max(min_ttl_ms));
        session.expires_at_ms = step.now_ms.saturating_add(session.ttl_ms);
        self.deadlines.add(session.expires_at_ms, Deadline::Session(id));
        Ok((id, session.owner.clone(), ttl_ms))
    }

    /// Returns the outcome of a granted `Take`.
    pub(super) fn taken_outcome(&self, session: SessionId, grants: Vec<Grant>) -> Outcome {
        let ttl_ms = self.state.sessions.get(&session).map_or(0, |session| session.ttl_ms);
        Outcome::Taken { session, ttl_ms: self.cap_lease_at_max_hold(session, ttl_ms), grants }
    }

    /// Caps the lease reported to a `Take` at the maximum hold time of its grants. The client
    /// relies only on the lease, and may not know that a re-entered grant has such a limit.
    pub(super) fn cap_lease_at_max_hold(&self, id: SessionId, lease_ms: u64) -> u64 {
        let nesting =
            self.state.nesting.get(&id).filter(|_| self.format.has(Replay::LeaseWithinMaxHold));
        let nesting = nesting.filter(|nesting| nesting.has_max_hold || nesting.has_ancestors());
        let Some((nesting, session)) = nesting.zip(self.state.sessions.get(&id)) else {
            return lease_ms;
        };
        let ends = nesting.levels(session).filter_map(|(lock, token)| {
            Some(self.held(lock, *token)?.hold_until_ms?.saturating_sub(self.state.now_ms))
        });
        ends.fold(lease_ms, u64::min)
    }
}
