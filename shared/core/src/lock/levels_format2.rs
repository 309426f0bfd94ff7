//! The levels of a grant by the rules of format 2, which hold until an upgrade is finished: nodes of
//! that version apply the same log.
//!
//! They count levels without knowing whose they are, and know a client that keeps its session by the
//! session's description.

use super::levels::Renewer;
use super::machine::{LockMachine, Step};
use super::nested_owners::Nesting;
use super::state::State;
use super::{Command, Outcome, Requester, SessionId, Token};
use crate::protocol::name::Name;

/// The session descriptions of `lock run` and `lock acquire --keepalive`, which renew their sessions
/// themselves and keep a lock until they close them.
///
/// Never change these texts. Format 3 has a command for this, [`Command::TakeAndKeep`], and its rules
/// do not look at descriptions. But `dsctl` of format 2 sends a plain `Take`, which nodes translate by
/// its description; and logs and snapshots of format 2 must be applied as that version applies them.
pub const SELF_RENEWING_LABELS: [&str; 2] = ["dsctl lock run", "dsctl lock acquire --keepalive"];

impl Command {
    /// The request of a `dsctl` that does not know `TakeAndKeep`, as a later one would make it.
    #[must_use]
    #[doc(hidden)]
    pub fn with_keeper_named(self) -> Self {
        let mut command = self.into_current();
        if let Self::Lock(request) = &mut command
            && let Requester::Take { session: Some(new), self_renewing, .. } =
                &mut request.requester
        {
            *self_renewing |= SELF_RENEWING_LABELS.contains(&new.meta.as_str());
        }
        command
    }
}

impl Nesting {
    /// Takes the keeper from the description of the session, for the time after the upgrade.
    pub(super) fn read_renewer(&mut self, meta: &str) {
        if self.has_ancestors() && SELF_RENEWING_LABELS.contains(&meta) {
            self.renewer = Renewer::Client;
        }
    }
}

impl State {
    /// The same for all sessions of a snapshot that has no keepers.
    pub(super) fn read_renewers(&mut self) {
        for (id, nesting) in self.nesting.iter_mut() {
            if let Some(session) = self.sessions.get(id) {
                nesting.read_renewer(&session.meta);
            }
        }
    }
}

impl LockMachine {
    /// One level of a grant was released. If each session has only one left, it was that of the last
    /// one that does not keep its own until it ends.
    pub(super) fn drop_last_reentrant(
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
        let last = reentrants.iter().rev().find(|reentrant| !self.keeps(**reentrant)).copied();
        match last.or_else(|| reentrants.last().copied().filter(|_| self.keeps(holder))) {
            Some(last) => self.leave_grant(step, lock, token, last),
            None => {
                self.pass_to_reentrant(step, lock, token);
            }
        }
    }

    /// True if several commands have this grant, and each keeps its level until it ends: then there is
    /// none to release.
    pub(super) fn is_kept_by_all(&self, lock: &Name, token: Token) -> bool {
        let Some(held) = self.held(lock, token) else { return false };
        let levels: Vec<SessionId> = self.levels(lock, token).collect();
        levels.len() > 1
            && usize::try_from(held.count) == Ok(levels.len())
            && levels.iter().all(|level| self.keeps(*level))
    }

    /// Renews the holder, and those that have entered its grant. A command that keeps its session
    /// renews that itself, or is dead.
    pub(super) fn renew_with_guests(
        &mut self,
        step: &Step,
        lock: &Name,
        token: Token,
        session: SessionId,
        ttl_ms: Option<u64>,
    ) -> Outcome {
        let reentrants: Vec<_> =
            self.reentrants(lock, token).filter(|id| !self.keeps(*id)).collect();
        let is_alone = reentrants.is_empty();
        let all = std::iter::once(session).chain(reentrants);
        match all.filter_map(|id| self.renew_session(step, id, ttl_ms, is_alone)).min() {
            Some(expires_in_ms) => Outcome::Renewed { expires_in_ms, session },
            None => Outcome::SessionExpired,
        }
    }

    fn keeps(&self, session: SessionId) -> bool {
        self.state
            .sessions
            .get(&session)
            .is_some_and(|s| SELF_RENEWING_LABELS.contains(&s.meta.as_str()))
    }
}
