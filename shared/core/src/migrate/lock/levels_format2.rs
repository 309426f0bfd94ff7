//! The rules of format 2 for the levels of a grant.
//!
//! These rules count levels without tracking their owners, and recognize a client that renews its
//! own session by the session's description.

use crate::lock::levels::Renewer;
use crate::lock::machine::{LockMachine, Step};
use crate::lock::nested_owners::Nesting;
use crate::lock::state::State;
use crate::lock::{Outcome, SessionId, Token};
use crate::protocol::name::Name;

/// The session descriptions of `lock run` and `lock acquire --keepalive`, which renew their
/// sessions themselves and keep a lock until they close them.
///
/// Logs and snapshots of format 2 contain these texts, so they must not change.
const SELF_RENEWING_LABELS: [&str; 2] = ["dsctl lock run", "dsctl lock acquire --keepalive"];

impl Nesting {
    /// Derives the renewer from the session's description, for use after the upgrade.
    pub(crate) fn infer_renewer(&mut self, meta: &str) {
        if self.has_ancestors() && SELF_RENEWING_LABELS.contains(&meta) {
            self.renewer = Renewer::Client;
        }
    }
}

impl State {
    /// Derives the renewers of all sessions, for a snapshot that does not store them.
    pub(crate) fn infer_renewers(&mut self) {
        for (id, nesting) in self.nesting.iter_mut() {
            if let Some(session) = self.sessions.get(id) {
                nesting.infer_renewer(&session.meta);
            }
        }
    }
}

impl LockMachine {
    /// Removes a session from a grant after one level was released. If each session has only one
    /// level left, the release is attributed to the last session that is not self-renewing.
    pub(crate) fn drop_last_reentrant(
        &mut self,
        step: &mut Step,
        lock: &Name,
        token: Token,
        count: u32,
    ) {
        let Some(holder) = self.held(lock, token).map(|held| held.session) else { return };
        let reentrants: Vec<SessionId> = self.reentrants(lock, token).collect();
        if reentrants.is_empty() || reentrants.len() < usize::try_from(count).unwrap_or(0) {
            return;
        }
        let last = reentrants
            .iter()
            .rev()
            .find(|reentrant| !self.has_self_renewing_label(**reentrant))
            .copied();
        match last
            .or_else(|| reentrants.last().copied().filter(|_| self.has_self_renewing_label(holder)))
        {
            Some(last) => self.leave_grant(step, lock, token, last),
            None => {
                self.pass_to_reentrant(step, lock, token);
            }
        }
    }

    /// Returns whether several commands share this grant and all of them are self-renewing, in
    /// which case there is no level to release by token.
    pub(crate) fn all_levels_self_renew(&self, lock: &Name, token: Token) -> bool {
        let Some(held) = self.held(lock, token) else { return false };
        let levels: Vec<SessionId> = self.levels(lock, token).collect();
        levels.len() > 1
            && usize::try_from(held.count) == Ok(levels.len())
            && levels.iter().all(|level| self.has_self_renewing_label(*level))
    }

    /// Renews the holder and the sessions that have re-entered its grant. Self-renewing re-entrants
    /// are skipped, because their clients either renew them or are dead.
    pub(crate) fn renew_with_reentrants(
        &mut self,
        step: &Step,
        lock: &Name,
        token: Token,
        session: SessionId,
        ttl_ms: Option<u64>,
    ) -> Outcome {
        let reentrants: Vec<_> =
            self.reentrants(lock, token).filter(|id| !self.has_self_renewing_label(*id)).collect();
        let is_alone = reentrants.is_empty();
        let all = std::iter::once(session).chain(reentrants);
        match all.filter_map(|id| self.renew_session(step, id, ttl_ms, is_alone)).min() {
            Some(expires_in_ms) => Outcome::Renewed { expires_in_ms, session },
            None => Outcome::SessionExpired,
        }
    }

    fn has_self_renewing_label(&self, session: SessionId) -> bool {
        self.state
            .sessions
            .get(&session)
            .is_some_and(|s| SELF_RENEWING_LABELS.contains(&s.meta.as_str()))
    }
}
