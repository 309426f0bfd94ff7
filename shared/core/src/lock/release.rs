//! Releasing, renewing and revoking grants: permissions and effects.

use super::grant::EndReason;
use super::machine::{LockMachine, Step};
use super::{Outcome, RequestKey, SessionId, Token};
use crate::migrate::Replay;
use crate::protocol::name::Name;

impl LockMachine {
    /// Releases a grant, found by its token or by (session of the key, owner label).
    pub(super) fn release(
        &mut self,
        step: &mut Step,
        key: RequestKey,
        lock: &Name,
        token: Option<Token>,
        owner: Option<&Name>,
        all: bool,
    ) -> Outcome {
        let token = match token {
            Some(token) => self.authorized_token(key, lock, token, owner),
            None => match (session_of(key), owner) {
                (Some(session), Some(owner)) => {
                    self.state.sessions.get(&session).and_then(|s| s.token(owner, lock))
                }
                _ => None,
            },
        };
        let Some(token) = token else { return self.not_holder_outcome(lock) };
        if !all && self.format.has(Replay::Levels) && self.has_levels(lock, token) {
            return match session_of(key) {
                Some(own) => self.end_level(step, lock, token, own),
                None => self.release_earliest_level(step, lock, token),
            };
        }
        if !all && !self.format.has(Replay::Levels) && self.all_levels_self_renew(lock, token) {
            return self.not_holder_outcome(lock);
        }
        match self.release_one_or_all(step, lock, token, all, &EndReason::released()) {
            Some(remaining) => Outcome::Released { token, remaining },
            None => self.not_holder_outcome(lock),
        }
    }

    /// Returns the token if it holds the lock and the caller may use it. A session can use only its
    /// own grants, but a request without a session can use any grant whose token it knows.
    pub(super) fn authorized_token(
        &self,
        key: RequestKey,
        lock: &Name,
        token: Token,
        owner: Option<&Name>,
    ) -> Option<Token> {
        let held = self.held(lock, token)?;
        let own = session_of(key).is_none_or(|session| session == held.session)
            && owner.is_none_or(|owner| *owner == held.owner);
        own.then_some(token)
    }

    /// Renews the lease of a grant.
    pub(super) fn renew(
        &mut self,
        step: &Step,
        key: RequestKey,
        lock: &Name,
        token: Token,
        ttl_ms: Option<u64>,
    ) -> Outcome {
        let token = self.authorized_token(key, lock, token, None);
        let Some((token, held)) = token.and_then(|token| Some((token, self.held(lock, token)?)))
        else {
            return self.not_holder_outcome(lock);
        };
        if !self.format.has(Replay::Levels) {
            return self.renew_with_reentrants(step, lock, token, held.session, ttl_ms);
        }
        match session_of(key) {
            Some(own) => self.renew_level(step, lock, token, own, ttl_ms),
            None => self.renew_levels_by_token(step, lock, token, ttl_ms),
        }
    }

    /// Takes a grant away from its holder.
    pub(super) fn force_release(
        &mut self,
        step: &mut Step,
        lock: &Name,
        token: Token,
        actor: &Name,
        reason: &str,
    ) -> Outcome {
        if self.held(lock, token).is_none() {
            return self.not_holder_outcome(lock);
        }
        let why = format!("force-released by {actor}: {reason}");
        self.end_grant(step, lock, token, &EndReason { why: why.clone(), delay: Some(why) });
        Outcome::Released { token, remaining: 0 }
    }
}

/// Returns the session of a key.
pub(super) fn session_of(key: RequestKey) -> Option<SessionId> {
    match key {
        RequestKey::Session { session, .. } => Some(session),
        RequestKey::Detached(_) => None,
    }
}
