//! Releasing, renewing and revoking grants: permissions and effects.

use super::grant::End;
use super::machine::{LockMachine, Step};
use super::{DAY_MS, Outcome, RequestKey, SessionId, Token};
use crate::name::Name;

impl LockMachine {
    /// Releases a grant, found by its token or by (session of the key, owner label).
    pub(super) fn release(
        &mut self,
        step: &mut Step,
        key: RequestKey,
        lock: &Name,
        (token, owner): (Option<Token>, Option<&Name>),
        all: bool,
    ) -> Outcome {
        let token = match token {
            Some(token) => self.own_grant(key, lock, token, owner),
            None => match (session_of(key), owner) {
                (Some(session), Some(owner)) => {
                    self.state.sessions.get(&session).and_then(|s| s.token(owner, lock))
                }
                _ => None,
            },
        };
        let token = token.filter(|token| all || !self.is_kept_by_all(lock, *token));
        let left = token.and_then(|token| {
            self.leave(step, lock, token, all, &End::released()).map(|left| (token, left))
        });
        match left {
            Some((token, remaining)) => Outcome::Released { token, remaining },
            None => Outcome::NotHolder { current: self.holders_shown(lock) },
        }
    }

    /// The token, if it holds the lock and the caller may use it: a session can only use its own
    /// grants; a request without a session can use any grant whose token it knows.
    pub(super) fn own_grant(
        &self,
        key: RequestKey,
        lock: &Name,
        token: Token,
        owner: Option<&Name>,
    ) -> Option<Token> {
        if super::mutant!(ReleaseWithoutOwnerCheck) {
            return self.state.locks.get(lock)?.holders.keys().next().copied();
        }
        let held = self.held(lock, token)?;
        let own = session_of(key).is_none_or(|session| session == held.session)
            && owner.is_none_or(|owner| *owner == held.owner);
        own.then_some(token)
    }

    /// Renews the lease of the session that holds the grant, and of those that have entered it: all
    /// of them use the same token. A command that keeps its session renews that itself, or is dead.
    pub(super) fn renew(
        &mut self,
        step: &Step,
        key: RequestKey,
        (lock, token): (&Name, Token),
        ttl_ms: Option<u64>,
    ) -> Outcome {
        let token = self.own_grant(key, lock, token, None);
        let Some(session) = token.and_then(|token| Some(self.held(lock, token)?.session)) else {
            return Outcome::NotHolder { current: self.holders_shown(lock) };
        };
        let mut guests: Vec<SessionId> = token.into_iter().flat_map(|t| self.guests(t)).collect();
        guests.retain(|guest| !self.keeps(*guest));
        let is_alone = guests.is_empty();
        let mut left = Vec::with_capacity(guests.len() + 1);
        for id in std::iter::once(session).chain(guests) {
            // What is asked for now counts, and not what was asked for before the grant.
            self.begin_lease(id);
            if let Some(live) = self.state.sessions.get_mut(&id)
                && let Some(ttl_ms) = ttl_ms
            {
                let ttl_ms = ttl_ms.max(step.settings.min_ttl_ms).min(DAY_MS);
                live.ttl_ms = if is_alone { ttl_ms } else { ttl_ms.max(live.ttl_ms) };
            }
            left.extend(self.keep_alive(id));
        }
        match left.into_iter().min() {
            Some(expires_in_ms) => Outcome::Renewed { expires_in_ms, session },
            None => Outcome::SessionExpired,
        }
    }

    /// Takes a grant away from its holder.
    pub(super) fn force_release(
        &mut self,
        step: &mut Step,
        (lock, token): (&Name, Token),
        actor: &Name,
        reason: &str,
    ) -> Outcome {
        if self.held(lock, token).is_none() {
            return Outcome::NotHolder { current: self.holders_shown(lock) };
        }
        let why = format!("force-released by {actor}: {reason}");
        self.end_grant(step, lock, token, &End { why: why.clone(), delay: Some(why) });
        Outcome::Released { token, remaining: 0 }
    }
}

/// The session of a key.
pub(super) fn session_of(key: RequestKey) -> Option<SessionId> {
    match key {
        RequestKey::Session { session, .. } => Some(session),
        RequestKey::Detached(_) => None,
    }
}
