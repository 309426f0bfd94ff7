//! The levels of a grant that several commands have entered (`nested_owners.rs`).
//!
//! Each level is a session, with its own lease and its own release. The grant lasts while any level
//! does: if the session that holds it ends, it passes on to one that has entered it.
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
use crate::compat::format::Rule;
use crate::protocol::name::Name;

/// Which party renews and closes a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum Renewer {
    /// Any caller that has the token of its grant.
    #[default]
    Token,
    /// Its client, which keeps running until it closes the session.
    Client,
    /// Nobody: its client has left, and the cluster closes it when its time is over.
    Cluster,
}

/// The levels of a grant whose leases ended before they were released.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Expired {
    /// Their sessions, the oldest first: each may still send its release.
    sessions: Vec<SessionId>,
    /// A renewal by token was confirmed while there was one. It may have come from that level's
    /// client, which now relies on the lease of another level.
    renewed: bool,
}

impl Expired {
    /// True if no level has expired, or all of them were released since.
    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// The late release of a level has come.
    fn forget(&mut self, session: SessionId) {
        if let Some(position) = self.sessions.iter().position(|expired| *expired == session) {
            self.sessions.remove(position);
        }
        self.renewed &= !self.is_empty();
    }
}

impl LockMachine {
    /// The sessions that have a level of a grant, its holder first.
    pub(super) fn levels(&self, lock: &Name, token: Token) -> impl Iterator<Item = SessionId> {
        let holder = self.held(lock, token).map(|held| held.session);
        holder.into_iter().chain(self.reentrants(lock, token))
    }

    /// The grants of which a session has a level, if it can share them with others.
    fn levels_of(&self, id: SessionId) -> Vec<(Name, Token)> {
        let nesting = self.state.nesting.get(&id).filter(|nesting| nesting.has_ancestors());
        let both = nesting.zip(self.state.sessions.get(&id));
        let levels = both.into_iter().flat_map(|(nesting, session)| nesting.levels(session));
        levels.map(|(lock, token)| (lock.clone(), *token)).collect()
    }

    /// True if a request with the token of this grant may come from one of several commands.
    pub(super) fn has_levels(&self, lock: &Name, token: Token) -> bool {
        self.reentrants(lock, token).next().is_some()
            || self.held(lock, token).is_some_and(|held| !held.expired.is_empty())
    }

    /// True if a session is renewed and released by token. That excludes one whose lease has not
    /// begun: its client does not know of the grant yet.
    fn is_kept_by_token(&self, session: SessionId) -> bool {
        self.state
            .nesting
            .get(&session)
            .is_none_or(|nesting| nesting.renewer == Renewer::Token && nesting.has_begun())
    }

    fn kept_by_token(&self, lock: &Name, token: Token) -> Vec<SessionId> {
        self.levels(lock, token).filter(|level| self.is_kept_by_token(*level)).collect()
    }

    /// Releases the level that ends first.
    pub(super) fn release_first(&mut self, step: &mut Step, lock: &Name, token: Token) -> Outcome {
        let levels = self.kept_by_token(lock, token);
        let end = |id: &SessionId| (self.state.sessions.get(id).map(|s| s.expires_at_ms), *id);
        let last = levels.iter().copied().max_by_key(end);
        if let Some(held) = self.held_mut(lock, token).filter(|held| !held.expired.is_empty()) {
            let was_renewed = held.expired.renewed;
            let first = held.expired.sessions.first().copied().unwrap_or_default();
            held.expired.forget(first);
            // Any of the others may be the one that is left for the client that was renewed.
            if let Some(last) = last.filter(|_| was_renewed) {
                for level in levels {
                    self.extend_lease(level, last);
                }
            }
            return self.not_holder(lock);
        }
        // It most likely comes from the innermost command, and the others need their sessions: these
        // have their ids and labels. So that session ends, and the others last at least as long as it
        // would have.
        let held_on = || self.levels(lock, token).filter(|id| self.closes_later(*id)).max();
        let Some(youngest) = levels.iter().max().copied().or_else(held_on) else {
            return self.not_holder(lock);
        };
        for level in levels {
            self.extend_lease(level, youngest);
        }
        self.end_level(step, lock, token, youngest)
    }

    /// Makes the lease of a session at least that of another one.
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

    /// The token of the grant of which a session has a level: another of its commands may have
    /// converted it since the session was `told` one.
    fn token_of_level(&self, lock: &Name, told: Token, session: SessionId) -> Token {
        let mut levels = self.levels_of(session).into_iter();
        levels.find(|(name, _)| name == lock).map_or(told, |(_, token)| token.max(told))
    }

    /// A keep-alive for a session. If that waits to convert a grant, any command with the token may have
    /// asked for it, so it is for their levels too.
    pub(super) fn keep_alive_with_levels(&mut self, id: SessionId) -> Option<u64> {
        let waits = self.state.sessions.get(&id).is_some_and(|s| !s.tickets.is_empty());
        if waits && self.format.has(Rule::Levels) {
            // While it waits, a session with ids has levels only if it converts one.
            for (lock, token) in self.levels_of(id) {
                for level in self.kept_by_token(&lock, token) {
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
        let is_by_token = self.is_kept_by_token(session);
        let Some(held) = self.held_mut(lock, token) else { return self.not_holder(lock) };
        if !is_live {
            held.expired.forget(session);
            return self.not_holder(lock);
        }
        if held.expired.renewed && is_by_token {
            // The longest lease must remain, regardless of which level has it.
            return self.release_first(step, lock, token);
        }
        self.end_level(step, lock, token, session)
    }

    /// Ends the level of a live session, and with the last one the grant.
    pub(super) fn end_level(
        &mut self,
        step: &mut Step,
        lock: &Name,
        token: Token,
        session: SessionId,
    ) -> Outcome {
        if self.held(lock, token).is_some_and(|held| held.session != session) {
            self.leave_grant(step, lock, token, session);
            self.count_down(lock, token);
        } else if !self.pass_to_reentrant(step, lock, token) {
            self.leave(step, lock, token, false, &EndReason::released());
        }
        Outcome::Released { token, remaining: self.held(lock, token).map_or(0, |held| held.count) }
    }

    /// A session that had entered a grant has left it.
    pub(super) fn count_down(&mut self, lock: &Name, token: Token) {
        if let Some(held) = self.held_mut(lock, token) {
            held.count = held.count.saturating_sub(1).max(1);
        }
    }

    /// Renews all levels that are kept by token.
    pub(super) fn renew_all(
        &mut self,
        step: &Step,
        lock: &Name,
        token: Token,
        ttl_ms: Option<u64>,
    ) -> Outcome {
        let mut levels = self.kept_by_token(lock, token);
        let Some(held) = self.held_mut(lock, token) else { return self.not_holder(lock) };
        let has_expired = !held.expired.is_empty();
        if levels.is_empty() {
            // The others end when their clients like, so nothing can be promised to that level.
            if has_expired {
                return self.not_holder(lock);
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
            return self.not_holder(lock);
        }
        match self.renew_session(step, session, ttl_ms, true) {
            Some(expires_in_ms) => Outcome::Renewed { expires_in_ms, session },
            None => Outcome::SessionExpired,
        }
    }

    /// The lease of a session ends: the grants that outlast it remember its levels, because its client
    /// may not know, and release them later.
    pub(super) fn note_expired(&mut self, id: SessionId) {
        if !self.is_kept_by_token(id) {
            return;
        }
        for (lock, token) in self.levels_of(id) {
            let Some(held) = self.held_mut(&lock, token) else { continue };
            if held.expired.sessions.len() >= EXPIRED_MAX {
                held.expired.sessions.remove(0);
            }
            held.expired.sessions.push(id);
        }
    }

    /// Leaves the session of the key to the cluster, which closes it after a time. Only its client
    /// can do that, so the time may be shorter than the lease.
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
        self.state.nesting.change(id, Nesting::leave_to_cluster);
        Outcome::Renewed { expires_in_ms, session: id }
    }

    /// True if the time of a session is that of a release, not of a lease.
    #[doc(hidden)]
    pub fn closes_later(&self, id: SessionId) -> bool {
        self.state.nesting.get(&id).is_some_and(|nesting| nesting.renewer == Renewer::Cluster)
    }

    /// Recounts the levels after a restore, which may have restored only some of them.
    pub(super) fn recount_levels(&mut self) {
        let grants: BTreeSet<_> =
            self.state.nesting.keys().flat_map(|id| self.levels_of(*id)).collect();
        for (lock, token) in grants {
            let count = u32::try_from(self.levels(&lock, token).count()).unwrap_or(u32::MAX);
            if let Some(held) = self.held_mut(&lock, token) {
                held.count = count;
            }
        }
    }
}
