//! The levels of a grant by the rules of format 2, which hold until an upgrade is finished: nodes of
//! that version apply the same log.
//!
//! They count levels without knowing whose they are, and know a client that keeps its session by the
//! session's description.

use super::levels::Keeper;
use super::machine::{LockMachine, Step};
use super::nested_owners::Kin;
use super::state::State;
use super::{Command, Outcome, SessionId, Token};
use crate::name::Name;

/// What `lock run` and `lock acquire --keepalive` say about their sessions. These keep a lock until
/// they close them.
pub const KEEPERS: [&str; 2] = ["dsctl lock run", "dsctl lock acquire --keepalive"];

impl Command {
    /// The request of a `dsctl` that does not know `TakeAndKeep`, as a later one would make it.
    #[must_use]
    #[doc(hidden)]
    pub fn with_keeper_named(self) -> Self {
        if let Self::Take { meta, .. } = &self
            && KEEPERS.contains(&meta.as_str())
            && let Self::Take { wants, owner, meta, ttl_ms, waiting_ttl_ms, wait_ms, policy, line } =
                self
        {
            return Self::TakeAndKeep {
                wants,
                owner,
                meta,
                ttl_ms,
                waiting_ttl_ms,
                wait_ms,
                policy,
                line,
            };
        }
        self
    }
}

impl Kin {
    /// Takes the keeper from the description of the session, for the time after the upgrade.
    pub(super) fn read_keeper(&mut self, meta: &str) {
        if self.has_line() && KEEPERS.contains(&meta) {
            self.keeper = Keeper::Client;
        }
    }
}

impl State {
    /// The same for all sessions of a snapshot that has no keepers.
    pub(super) fn read_keepers(&mut self) {
        for (id, kin) in self.kin.iter_mut() {
            if let Some(session) = self.sessions.get(id) {
                kin.read_keeper(&session.meta);
            }
        }
    }
}

impl LockMachine {
    /// One level of a grant was released. If each session has only one left, it was that of the last
    /// one that does not keep its own until it ends.
    pub(super) fn dismiss(&mut self, step: &mut Step, lock: &Name, token: Token, count: u32) {
        let Some(holder) = self.held(lock, token).map(|held| held.session) else { return };
        let guests: Vec<SessionId> = self.guests(lock, token).collect();
        if guests.is_empty() || guests.len() < usize::try_from(count).unwrap_or(0) {
            return;
        }
        let last = guests.iter().rev().find(|guest| !self.keeps(**guest)).copied();
        match last.or_else(|| guests.last().copied().filter(|_| self.keeps(holder))) {
            Some(last) => self.let_go(step, lock, token, last),
            None => {
                self.hand_on(step, lock, token);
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
        (lock, token): (&Name, Token),
        session: SessionId,
        ttl_ms: Option<u64>,
    ) -> Outcome {
        let guests: Vec<_> = self.guests(lock, token).filter(|id| !self.keeps(*id)).collect();
        let is_alone = guests.is_empty();
        let all = std::iter::once(session).chain(guests);
        match all.filter_map(|id| self.renew_session(step, id, ttl_ms, is_alone)).min() {
            Some(expires_in_ms) => Outcome::Renewed { expires_in_ms, session },
            None => Outcome::SessionExpired,
        }
    }

    fn keeps(&self, session: SessionId) -> bool {
        self.state.sessions.get(&session).is_some_and(|s| KEEPERS.contains(&s.meta.as_str()))
    }
}
