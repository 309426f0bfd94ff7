//! The levels of a grant that several commands have entered (`nested_owners.rs`).
//!
//! Each level is a session, with its own lease and its own release. The grant lasts as long as any
//! level does. If the holding session ends, the grant is transferred to a session that has
//! re-entered it.
//!
//! All levels have the same token, so a request that has only the token does not identify a level.
//! Such a release removes the level that ends first, an expired one before all others: the
//! remaining ones then last at least as long as any holder was promised. Such a renewal applies to
//! all levels. Neither affects a level that its own client renews.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::deadlines::Deadline;
use super::grant::EndReason;
use super::machine::{LockMachine, Step};
use super::nested_owners::Nesting;
use super::{EXPIRED_MAX, Outcome, RequestKey, SessionId, Token};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// Which party renews and closes a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Renewer {
    /// The session is renewed by any caller that has the token of its grant.
    #[default]
    Token,
    /// The session is renewed by its own client, which keeps running until it closes the session.
    Client,
    /// The client has exited, and the cluster closes the session at its deadline.
    Cluster,
}

/// The levels of a grant whose leases ended before they were released.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Expired {
    /// The sessions of the expired levels, oldest first. Each may still send its release.
    sessions: Vec<SessionId>,
    /// Whether a renewal by token succeeded while an expired level existed. The renewal may have
    /// come from that level's client, which now relies on the lease of another level.
    renewed: bool,
}

impl Expired {
    /// Returns whether no expired level is still awaiting its release.
    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Removes an expired level after its late release has arrived.
    fn forget(&mut self, session: SessionId) {
        if let Some(position) = self.sessions.iter().position(|expired| *expired == session) {
            self.sessions.remove(position);
        }
        self.renewed &= !self.is_empty();
    }
}

impl LockMachine {
    /// Returns the sessions that have a level of a grant, its holder first.
    pub(crate) fn levels(&self, lock: &Name, token: Token) -> impl Iterator<Item = SessionId> {
        let holder = self.held(lock, token).map(|held| held.session);
        holder.into_iter().chain(self.reentrants(lock, token))
    }

    /// Returns the grants in which a nested session has a level. The result is empty for other
    /// sessions.
    fn levels_of(&self, id: SessionId) -> Vec<(Name, Token)> {
        let nesting = self.state.nesting.get(&id).filter(|nesting| nesting.has_ancestors());
        let both = nesting.zip(self.state.sessions.get(&id));
        let levels = both.into_iter().flat_map(|(nesting, session)| nesting.levels(session));
        levels.map(|(lock, token)| (lock.clone(), *token)).collect()
    }

    /// Returns whether a request with the token of this grant may come from one of several
    /// commands.
    pub(super) fn has_levels(&self, lock: &Name, token: Token) -> bool {
        self.reentrants(lock, token).next().is_some()
            || self.held(lock, token).is_some_and(|held| !held.expired.is_empty())
    }

    /// Returns whether a session is renewed and released by token. This excludes a session whose
    /// lease has not begun, because its client does not know of the grant yet.
    fn is_renewed_by_token(&self, session: SessionId) -> bool {
        self.state
            .nesting
            .get(&session)
            .is_none_or(|nesting| nesting.renewer == Renewer::Token && nesting.has_lease_begun())
    }

    fn levels_renewed_by_token(&self, lock: &Name, token: Token) -> Vec<SessionId> {
        self.levels(lock, token).filter(|level| self.is_renewed_by_token(*level)).collect()
    }

    /// Handles a release that has only the token, by releasing the level that ends first.
    pub(super) fn release_earliest_level(
        &mut self,
        step: &mut Step,
        lock: &Name,
        token: Token,
    ) -> Outcome {
        let levels = self.levels_renewed_by_token(lock, token);
        let end = |id: &SessionId| (self.state.sessions.get(id).map(|s| s.expires_at_ms), *id);
        let last = levels.iter().copied().max_by_key(end);
        if let Some(held) = self.held_grant_mut(lock, token).filter(|held| !held.expired.is_empty())
        {
            let was_renewed = held.expired.renewed;
            let first = held.expired.sessions.first().copied().unwrap_or_default();
            held.expired.forget(first);
            // The client whose renewal succeeded may end up relying on any remaining level, so
            // extend all of them to the longest lease.
            if let Some(last) = last.filter(|_| was_renewed) {
                for level in levels {
                    self.extend_lease(level, last);
                }
            }
            return self.not_holder_outcome(lock);
        }
        // The release most likely comes from the innermost command, and the other commands need
        // their sessions, which carry their ids and labels. So end the youngest session, and extend
        // the others to last at least as long as it would have.
        let held_on =
            || self.levels(lock, token).filter(|id| self.is_scheduled_to_close(*id)).max();
        let Some(youngest) = levels.iter().max().copied().or_else(held_on) else {
            return self.not_holder_outcome(lock);
        };
        for level in levels {
            self.extend_lease(level, youngest);
        }
        self.end_level(step, lock, token, youngest)
    }

    /// Extends the lease of session `id` so that it is at least as long as the lease of `like`.
    fn extend_lease(&mut self, id: SessionId, like: SessionId) {
        let other = self.state.sessions.get(&like).map(|s| (s.expires_at_ms, s.ttl_ms));
        let Some(((until_ms, ttl_ms), session)) = other.zip(self.state.sessions.get_mut(&id))
        else {
            return;
        };
        self.deadlines.remove(session.expires_at_ms, Deadline::Session(id));
        session.expires_at_ms = session.expires_at_ms.max(until_ms);
        session.ttl_ms = session.ttl_ms.max(ttl_ms);
        self.deadlines.add(session.expires_at_ms, Deadline::Session(id));
    }

    /// Returns the current token of the grant in which `session` has a level. It differs from
    /// `told` if another command has converted the grant since.
    fn token_of_level(&self, lock: &Name, told: Token, session: SessionId) -> Token {
        let mut levels = self.levels_of(session).into_iter();
        levels.find(|(name, _)| name == lock).map_or(told, |(_, token)| token.max(told))
    }

    /// Handles a keep-alive for a session. If the session is waiting to convert a grant, any
    /// command with the token may have requested the conversion, so their levels are renewed too.
    pub(super) fn keep_alive_with_levels(&mut self, id: SessionId) -> Option<u64> {
        let waits = self.state.sessions.get(&id).is_some_and(|s| !s.tickets.is_empty());
        if waits && self.format.has(Replay::Levels) {
            // A waiting nested session has levels only if it is converting a grant.
            for (lock, token) in self.levels_of(id) {
                for level in self.levels_renewed_by_token(&lock, token) {
                    self.keep_alive(level);
                }
            }
        }
        self.keep_alive(id)
    }

    /// Releases the level of one session.
    pub(super) fn release_level(
        &mut self,
        step: &mut Step,
        lock: &Name,
        token: Token,
        session: SessionId,
    ) -> Outcome {
        let token = self.token_of_level(lock, token, session);
        let is_live = self.levels(lock, token).any(|level| level == session);
        let is_by_token = self.is_renewed_by_token(session);
        let Some(held) = self.held_grant_mut(lock, token) else {
            return self.not_holder_outcome(lock);
        };
        if !is_live {
            held.expired.forget(session);
            return self.not_holder_outcome(lock);
        }
        if held.expired.renewed && is_by_token {
            // The longest lease must remain, regardless of which level has it.
            return self.release_earliest_level(step, lock, token);
        }
        self.end_level(step, lock, token, session)
    }

    /// Ends the level of a live session, and ends the grant if that was its last level.
    pub(super) fn end_level(
        &mut self,
        step: &mut Step,
        lock: &Name,
        token: Token,
        session: SessionId,
    ) -> Outcome {
        if self.held(lock, token).is_some_and(|held| held.session != session) {
            self.leave_grant(step, lock, token, session);
            self.decrement_level_count(lock, token);
        } else if !self.pass_to_reentrant(step, lock, token) {
            self.release_one_or_all(step, lock, token, false, &EndReason::released());
        }
        Outcome::Released { token, remaining: self.held(lock, token).map_or(0, |held| held.count) }
    }

    /// Decrements the level count of a grant after a re-entrant session has left it.
    pub(super) fn decrement_level_count(&mut self, lock: &Name, token: Token) {
        if let Some(held) = self.held_grant_mut(lock, token) {
            held.count = held.count.saturating_sub(1).max(1);
        }
    }

    /// Renews all levels of a grant that are renewed by token.
    pub(super) fn renew_levels_by_token(
        &mut self,
        step: &Step,
        lock: &Name,
        token: Token,
        ttl_ms: Option<u64>,
    ) -> Outcome {
        let mut levels = self.levels_renewed_by_token(lock, token);
        let Some(held) = self.held_grant_mut(lock, token) else {
            return self.not_holder_outcome(lock);
        };
        let has_expired = !held.expired.is_empty();
        if levels.is_empty() {
            // The remaining levels can end at any time, so no lease can be promised to the client
            // of the expired level.
            if has_expired {
                return self.not_holder_outcome(lock);
            }
            levels.push(held.session);
        }
        held.expired.renewed |= has_expired;
        let is_alone = levels.len() == 1 && !has_expired;
        let renewed = levels.into_iter().filter_map(|session| {
            Some((self.renew_session(step, session, ttl_ms, is_alone)?, session))
        });
        match renewed.min() {
            Some((expires_in_ms, session)) => Outcome::Renewed { expires_in_ms, session },
            None => Outcome::SessionExpired,
        }
    }

    /// Renews the level of one session.
    pub(super) fn renew_level(
        &mut self,
        step: &Step,
        lock: &Name,
        token: Token,
        session: SessionId,
        ttl_ms: Option<u64>,
    ) -> Outcome {
        let token = self.token_of_level(lock, token, session);
        if !self.levels(lock, token).any(|level| level == session) {
            return self.not_holder_outcome(lock);
        }
        match self.renew_session(step, session, ttl_ms, true) {
            Some(expires_in_ms) => Outcome::Renewed { expires_in_ms, session },
            None => Outcome::SessionExpired,
        }
    }

    /// Records the levels of an expiring session in their grants, because its client may not know
    /// of the expiry and may release them later.
    pub(super) fn record_expired_levels(&mut self, id: SessionId) {
        if !self.is_renewed_by_token(id) {
            return;
        }
        for (lock, token) in self.levels_of(id) {
            let Some(held) = self.held_grant_mut(&lock, token) else { continue };
            if held.expired.sessions.len() >= EXPIRED_MAX {
                held.expired.sessions.remove(0);
            }
            held.expired.sessions.push(id);
        }
    }

    /// Schedules the request's session to be closed after `after_ms`. Only the session's own client
    /// can request this, so the delay may be shorter than the lease.
    pub(super) fn close_later(
        &mut self,
        step: &Step,
        key: RequestKey,
        after_ms: u64,
        meta: &str,
    ) -> Outcome {
        let RequestKey::Session { session: id, .. } = key else { return Outcome::SessionExpired };
        let Some(session) = self.state.sessions.get_mut(&id) else {
            return Outcome::SessionExpired;
        };
        self.deadlines.remove(session.expires_at_ms, Deadline::Session(id));
        // A time of 0 would be a deadline that has passed.
        session.ttl_ms = after_ms.max(1);
        session.expires_at_ms = step.now_ms.saturating_add(session.ttl_ms);
        self.tracked_bytes = self.tracked_bytes.saturating_sub(session.memory());
        meta.clone_into(&mut session.meta);
        self.tracked_bytes += session.memory();
        self.deadlines.add(session.expires_at_ms, Deadline::Session(id));
        let expires_in_ms = session.ttl_ms;
        self.state.nesting.update_or_default(id, Nesting::mark_closed_by_cluster);
        Outcome::Renewed { expires_in_ms, session: id }
    }

    /// Returns whether the session's deadline is a scheduled close instead of a lease expiry.
    #[doc(hidden)]
    pub fn is_scheduled_to_close(&self, id: SessionId) -> bool {
        self.state.nesting.get(&id).is_some_and(|nesting| nesting.renewer == Renewer::Cluster)
    }

    /// Recounts the levels after a restore, which may have restored only some of them.
    pub(super) fn recount_levels(&mut self) {
        let grants: BTreeSet<_> =
            self.state.nesting.keys().flat_map(|id| self.levels_of(*id)).collect();
        for (lock, token) in grants {
            let count = u32::try_from(self.levels(&lock, token).count()).unwrap_or(u32::MAX);
            if let Some(held) = self.held_grant_mut(&lock, token) {
                held.count = count;
            }
        }
    }
}
