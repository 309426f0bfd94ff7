//! Takes: sessions with a single request, whose lease is short until the client has learned of the grant.

use super::acquire::AcquireRequest;
use super::deadlines::Deadline;
use super::levels::Renewer;
use super::machine::{LockMachine, Step};
use super::nested_owners::Nesting;
use super::state::TicketLease;
use super::{Command, DAY_MS, Grant, Outcome, RequestKey, SessionId, WITH_LEVELS};

impl LockMachine {
    /// Opens a session and makes its only request. Nothing remains after a refusal.
    pub(super) fn take(&mut self, step: &mut Step, key: RequestKey, command: &Command) -> Outcome {
        let (Command::Take { wants, owner, meta, ttl_ms, waiting_ttl_ms, wait_ms, policy, line }
        | Command::TakeAndKeep {
            wants,
            owner,
            meta,
            ttl_ms,
            waiting_ttl_ms,
            wait_ms,
            policy,
            line,
        }) = command
        else {
            return Outcome::SessionExpired;
        };
        let opened = self.open_session(step, *waiting_ttl_ms, owner, meta, true);
        let Outcome::SessionOpened { session, .. } = opened else { return opened };
        let mut nesting = Nesting::new(line, (*ttl_ms).max(step.settings.min_ttl_ms).min(DAY_MS));
        if self.format < WITH_LEVELS {
            nesting.read_renewer(meta);
        } else if matches!(command, Command::TakeAndKeep { .. }) {
            nesting.renewer = Renewer::Client;
        }
        let request = AcquireRequest {
            key,
            session,
            owner,
            wants,
            wait_ms: *wait_ms,
            policy: *policy,
            age: self.nest(session, nesting),
            max_hold_ms: 0,
            note: "",
            lease: TicketLease::Session,
        };
        self.only_request(step, &request)
    }

    /// The same in a session that was opened for it. After a refusal, the session has ended.
    pub(super) fn take_in_session(
        &mut self,
        step: &mut Step,
        key: RequestKey,
        command: &Command,
    ) -> Outcome {
        let (
            RequestKey::Session { session: id, .. },
            Command::TakeInSession {
                wants,
                waiting_ttl_ms,
                wait_ms,
                policy,
                line,
                self_renewing,
                max_hold_ms,
                note,
            },
        ) = (key, command)
        else {
            return Outcome::SessionExpired;
        };
        let is_used = self.state.nesting.contains_key(&id);
        let Some(session) = self.state.sessions.get_mut(&id) else {
            return Outcome::SessionExpired;
        };
        if is_used || !session.ephemeral || !session.is_idle() {
            let text = "TakeInSession needs an ephemeral session of its own: open one";
            return Outcome::Invalid(text.to_owned());
        }
        let mut nesting = Nesting::new(line, session.ttl_ms);
        nesting.has_max_hold = *max_hold_ms > 0;
        if *self_renewing {
            nesting.renewer = Renewer::Client;
        }
        // Nothing is held, so nobody relies on the lease that was promised.
        self.deadlines.remove(session.expires_at_ms, Deadline::Session(id));
        session.ttl_ms = session.ttl_ms.min((*waiting_ttl_ms).max(step.settings.min_ttl_ms));
        session.expires_at_ms = step.now_ms.saturating_add(session.ttl_ms);
        self.deadlines.add(session.expires_at_ms, Deadline::Session(id));
        let owner = session.owner.clone();
        let request = AcquireRequest {
            key,
            session: id,
            owner: &owner,
            wants,
            wait_ms: *wait_ms,
            policy: *policy,
            age: self.nest(id, nesting),
            max_hold_ms: *max_hold_ms,
            note,
            lease: TicketLease::Take,
        };
        self.only_request(step, &request)
    }

    fn only_request(&mut self, step: &mut Step, request: &AcquireRequest<'_>) -> Outcome {
        let outcome = self.acquire(step, request);
        if let Outcome::Granted(grants) = outcome {
            self.keep_alive(request.session);
            return self.taken(request.session, grants);
        }
        if !matches!(outcome, Outcome::Waits { .. }) {
            self.remove_session(step, request.session, &Outcome::Cancelled);
        }
        outcome
    }

    /// The outcome of a granted `Take`.
    pub(super) fn taken(&self, session: SessionId, grants: Vec<Grant>) -> Outcome {
        let ttl_ms = self.state.sessions.get(&session).map_or(0, |session| session.ttl_ms);
        Outcome::Taken { session, ttl_ms: self.within_max_hold(session, ttl_ms), grants }
    }

    /// As much of a lease as a take can be promised. Its client relies on that alone, and may not know
    /// that a grant which it has entered has a maximum hold time.
    pub(super) fn within_max_hold(&self, id: SessionId, lease_ms: u64) -> u64 {
        let nesting = self.state.nesting.get(&id).filter(|_| self.format >= WITH_LEVELS);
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
