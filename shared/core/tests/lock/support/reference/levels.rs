//! Nested commands and their levels of a grant in the reference model.

use dsync_core::lock::{EventKind, Grant, LockSpec, Mode, Outcome, SessionId, Token};
use dsync_core::protocol::name::Name;

use super::requests::mode_covers;
use super::{HeldGrant, Keeper, Reference, Session, Standing, Ticket};

impl Session {
    pub(super) fn is_renewed_by_token(&self) -> bool {
        self.keeper == Keeper::Token && self.then == 0
    }
}

impl HeldGrant {
    pub(super) fn levels(&self) -> Vec<SessionId> {
        [self.session].into_iter().chain(self.guests.iter().copied()).collect()
    }
}

impl Reference {
    /// Returns the sessions of the commands that enclose this session's command, outermost first.
    pub(super) fn enclosing_sessions(&self, id: SessionId) -> Vec<SessionId> {
        let mut found = Vec::new();
        for named in self.session(id).into_iter().flat_map(|s| &s.line) {
            let others = self.sessions.iter().filter(|s| s.id != id);
            let mut own: Vec<_> =
                others.filter(|s| s.line.last() == Some(named)).map(|s| s.id).collect();
            own.sort();
            found.extend(own);
        }
        found
    }

    /// Returns the grant that a request for `lock` would re-enter, if any.
    pub(super) fn reenterable_grant(&self, ticket: &Ticket, lock: &Name) -> Option<&HeldGrant> {
        let of = |id| self.grants.iter().find(|g| g.lock == *lock && g.levels().contains(&id));
        let own = self.find_grant_of_owner(ticket.session, &ticket.owner, lock);
        own.or_else(|| self.enclosing_sessions(ticket.session).into_iter().find_map(of))
    }

    pub(super) fn can_reenter(&self, ticket: &Ticket, want: &LockSpec) -> bool {
        self.reenterable_grant(ticket, &want.lock)
            .is_some_and(|held| mode_covers(held.mode, want.mode))
    }

    /// Returns a refusal if the request can no longer re-enter a lock that it depends on.
    pub(super) fn refuse_if_reentry_lost(&self, ticket: &Ticket) -> Option<Outcome> {
        let entered = ticket.wants.iter().filter(|(_, standing)| *standing == Standing::Held);
        let lost = entered.map(|(want, _)| want).find(|want| !self.can_reenter(ticket, want));
        lost.map(|want| self.not_holder_outcome(&want.lock))
    }

    /// Returns the levels that must end before the request can enter the grant that it wants.
    pub(super) fn blocking_levels(&self, ticket: &Ticket, want: &LockSpec) -> Vec<SessionId> {
        let held = self.reenterable_grant(ticket, &want.lock);
        let Some(held) = held.filter(|g| mode_covers(g.mode, want.mode)) else { return Vec::new() };
        let around = self.enclosing_sessions(ticket.session);
        let shares = |level| {
            held.mode == Mode::Shared || want.mode == Mode::Shared && held.sharers.contains(level)
        };
        let mut levels = held.levels();
        levels.sort();
        let others = levels.iter().filter(|level| **level != ticket.session);
        others.filter(|level| !around.contains(level) && !shares(*level)).copied().collect()
    }

    /// Returns whether two levels of a grant do not enclose each other.
    pub(super) fn is_shared_by_siblings(&self, held: &HeldGrant) -> bool {
        let encloses = |outer, inner| self.enclosing_sessions(inner).contains(&outer);
        let are_siblings = |a, b| a != b && !encloses(a, b) && !encloses(b, a);
        held.levels().iter().any(|a| held.levels().iter().any(|b| are_siblings(*a, *b)))
    }

    pub(super) fn has_turn(&self, ticket: &Ticket) -> bool {
        ticket.wants.iter().all(|(want, _)| self.blocking_levels(ticket, want).is_empty())
    }

    pub(super) fn reenter_grant(&mut self, ticket: &Ticket, want: &LockSpec) -> Grant {
        let lock = &want.lock;
        let token = self.reenterable_grant(ticket, lock).unwrap().token;
        let held = self.find_grant_mut(lock, token).unwrap();
        held.count += 1;
        if (want.mode, held.mode) == (Mode::Shared, Mode::Exclusive) {
            held.sharers.push(ticket.session);
        }
        if held.session != ticket.session {
            held.guests.push(ticket.session);
            held.guests.sort();
        }
        Grant { lock: lock.clone(), mode: held.mode, token, count: held.count }
    }

    /// Returns whether a grant cannot be released while this request waits.
    pub(super) fn is_held_up_by(&self, grant: &HeldGrant, ticket: &Ticket) -> bool {
        let around = self.enclosing_sessions(ticket.session);
        (grant.session, &grant.owner) == (ticket.session, &ticket.owner)
            || grant.guests.contains(&ticket.session)
            || grant.levels().iter().any(|level| around.contains(level))
    }

    /// Returns a copy of the ticket in which all locks that it can now re-enter are marked as held.
    pub(super) fn with_reentrant_locks(&self, ticket: &Ticket) -> Ticket {
        let mut entering = ticket.clone();
        for (want, standing) in &mut entering.wants {
            if *standing == Standing::Queued && self.can_reenter(ticket, want) {
                *standing = Standing::Held;
            }
        }
        entering
    }

    /// Refuses or updates the oldest request that has lost or gained a lock to re-enter. Returns
    /// whether there was one.
    pub(super) fn recheck_next_request(&mut self) -> bool {
        for (place, ticket) in self.tickets.clone().into_iter().enumerate() {
            if let Some(refusal) = self.refuse_if_reentry_lost(&ticket) {
                self.settle_ticket(ticket.id, refusal);
                return true;
            }
            let entering = self.with_reentrant_locks(&ticket);
            if entering.wants != ticket.wants {
                self.tickets[place] = entering;
                return true;
            }
        }
        false
    }

    /// Refuses one deadlocked request, and returns whether there was one.
    pub(super) fn break_cycle(&mut self) -> bool {
        let stuck = self.stuck_tickets(&[]);
        let chosen = self.victims.iter().find_map(|key| stuck.iter().find(|t| t.key == *key));
        let Some(id) = chosen.or(stuck.last()).map(|t| t.id) else { return false };
        self.emit_event(EventKind::Deadlock(Vec::new()));
        self.settle_ticket(id, Outcome::Deadlock(Vec::new()));
        true
    }

    pub(super) fn transfer_grant(&mut self, lock: &Name, token: Token) {
        let heir = self.held(lock, token).unwrap().guests[0];
        let owner = self.session(heir).unwrap().owner.clone();
        let held = self.find_grant_mut(lock, token).unwrap();
        (held.session, held.owner) = (held.guests.remove(0), owner);
        held.count -= 1;
    }

    fn levels_renewed_by_token(&self, held: &HeldGrant) -> Vec<&Session> {
        let levels = held.levels().into_iter().map(|id| self.session(id).unwrap());
        levels.filter(|session| session.is_renewed_by_token()).collect()
    }

    pub(super) fn release_earliest_level(&mut self, held: &HeldGrant) -> Outcome {
        let mut levels: Vec<Session> =
            self.levels_renewed_by_token(held).into_iter().cloned().collect();
        levels.sort_by_key(|s| (s.expires, s.id));
        if let Some(first) = held.expired.first() {
            self.forget_expired_level(held, *first);
            for level in levels.iter().filter(|_| held.renewed) {
                self.extend_lease_to_match(level.id, levels.last().unwrap());
            }
            return self.not_holder_outcome(&held.lock);
        }
        let Some(youngest) = levels.iter().max_by_key(|s| s.id) else {
            let is_left = |id: &SessionId| self.session(*id).unwrap().keeper == Keeper::Cluster;
            return match held.levels().into_iter().filter(is_left).max() {
                Some(left) => self.end_level(held, left),
                None => self.not_holder_outcome(&held.lock),
            };
        };
        for level in &levels {
            self.extend_lease_to_match(level.id, youngest);
        }
        self.end_level(held, youngest.id)
    }

    fn extend_lease_to_match(&mut self, id: SessionId, like: &Session) {
        let session = self.session_mut(id).unwrap();
        session.expires = session.expires.max(like.expires);
        session.ttl = session.ttl.max(like.ttl);
    }

    fn forget_expired_level(&mut self, held: &HeldGrant, id: SessionId) {
        let held = self.find_grant_mut(&held.lock, held.token).unwrap();
        if let Some(place) = held.expired.iter().position(|expired| *expired == id) {
            held.expired.remove(place);
        }
        held.renewed &= !held.expired.is_empty();
    }

    /// Returns the grant with this token, or its converted successor if the nested session `id` has
    /// a level in it.
    fn find_current_grant(
        &self,
        (lock, token): (&Name, Token),
        id: SessionId,
    ) -> Option<HeldGrant> {
        let has_line = self.session(id).is_some_and(|s| !s.line.is_empty());
        let mut later = self.grants.iter().filter(|g| g.lock == *lock && g.token > token);
        later.find(|g| has_line && g.levels().contains(&id)).or(self.held(lock, token)).cloned()
    }

    /// Extends a keep-alive to the other levels of any grant that the session is waiting to
    /// convert.
    pub(super) fn keep_levels_alive(&mut self, id: SessionId) {
        let converts = |g: &&HeldGrant| {
            let mut own = self.tickets.iter().filter(|t| t.session == id).flat_map(|t| &t.wants);
            g.session == id && own.any(|(w, s)| w.lock == g.lock && *s == Standing::Upgrade)
        };
        let levels =
            self.grants.iter().filter(converts).flat_map(|g| self.levels_renewed_by_token(g));
        for level in levels.map(|s| s.id).collect::<Vec<_>>() {
            self.keep_alive(level);
        }
    }

    pub(super) fn release_level(&mut self, lock: &Name, token: Token, id: SessionId) -> Outcome {
        let Some(held) = self.find_current_grant((lock, token), id) else {
            return self.not_holder_outcome(lock);
        };
        if !held.levels().contains(&id) {
            self.forget_expired_level(&held, id);
            self.not_holder_outcome(lock)
        } else if held.renewed && self.session(id).unwrap().is_renewed_by_token() {
            self.release_earliest_level(&held)
        } else {
            self.end_level(&held, id)
        }
    }

    pub(super) fn end_level(&mut self, held: &HeldGrant, id: SessionId) -> Outcome {
        let lock = &held.lock;
        let token = held.token;
        if held.guests.is_empty() {
            return Outcome::Released {
                token,
                remaining: self.release_grant(lock, token, false).unwrap(),
            };
        }
        self.lost_something.push(id);
        if id == held.session {
            self.transfer_grant(lock, token);
            self.end_dependent_request(held);
        } else {
            let now = self.find_grant_mut(lock, token).unwrap();
            now.guests.retain(|guest| *guest != id);
            now.count -= 1;
        }
        Outcome::Released { token, remaining: held.count - 1 }
    }

    pub(super) fn renew_levels_by_token(
        &mut self,
        lock: &Name,
        token: Token,
        ttl: Option<u64>,
    ) -> Outcome {
        let Some(held) = self.held(lock, token).cloned() else {
            return self.not_holder_outcome(lock);
        };
        let mut levels: Vec<_> = self.levels_renewed_by_token(&held).iter().map(|s| s.id).collect();
        if levels.is_empty() && held.expired.is_empty() {
            levels.push(held.session);
        }
        let is_alone = levels.len() == 1 && held.expired.is_empty();
        let left = levels.into_iter().map(|id| (self.renew_session(id, ttl, is_alone), id));
        let Some((expires_in_ms, session)) = left.min() else {
            return self.not_holder_outcome(lock);
        };
        self.find_grant_mut(lock, token).unwrap().renewed |= !held.expired.is_empty();
        Outcome::Renewed { expires_in_ms, session }
    }

    pub(super) fn renew_level(
        &mut self,
        (lock, token): (&Name, Token),
        session: SessionId,
        ttl: Option<u64>,
    ) -> Outcome {
        if !self
            .find_current_grant((lock, token), session)
            .is_some_and(|held| held.levels().contains(&session))
        {
            return self.not_holder_outcome(lock);
        }
        Outcome::Renewed { expires_in_ms: self.renew_session(session, ttl, true), session }
    }

    fn renew_session(&mut self, id: SessionId, ttl: Option<u64>, may_shorten: bool) -> u64 {
        self.begin_lease(id);
        let min = self.settings.min_ttl_ms;
        let session = self.session_mut(id).unwrap();
        let least = if may_shorten { min } else { min.max(session.ttl) };
        session.ttl = ttl.map_or(session.ttl, |ttl| ttl.max(least));
        self.keep_alive(id).unwrap()
    }

    pub(super) fn close_session_later(&mut self, id: SessionId, after: u64, meta: &str) -> Outcome {
        let now = self.now;
        let after = after.max(1);
        let session = self.session_mut(id).unwrap();
        (session.ttl, session.expires, session.then) = (after, now + after, 0);
        (session.keeper, session.meta) = (Keeper::Cluster, meta.to_owned());
        Outcome::Renewed { expires_in_ms: after, session: id }
    }
}
