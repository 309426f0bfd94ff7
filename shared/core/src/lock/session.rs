//! Sessions: open, renew, close and expire them.

use super::deadlines::Deadline;
use super::grant::EndReason;
use super::machine::{LockMachine, Step};
use super::session_replies::SessionReplies;
use super::state::Session;
use super::{DAY_MS, EventKind, Outcome, RequestKey, SESSIONS_MAX, SessionId};
use crate::collections::tree::Tree;
use crate::migrate::Replay;
use crate::protocol::name::Name;

impl LockMachine {
    /// Opens a session. Its id is the log index, or the next free number if one entry opens
    /// several; ids increase and are never reused.
    pub(super) fn open_session(
        &mut self,
        step: &Step,
        ttl_ms: u64,
        owner: &Name,
        meta: &str,
        ephemeral: bool,
    ) -> Outcome {
        if self.state.sessions.len() >= SESSIONS_MAX {
            return Outcome::LimitReached(format!("{SESSIONS_MAX} sessions are open"));
        }
        let Some(next) = self.state.last_session.0.checked_add(1) else {
            return Outcome::LimitReached("all session ids are used".to_owned());
        };
        let session = SessionId(next.max(step.index));
        let ttl_ms = ttl_ms.max(step.settings.min_ttl_ms).min(DAY_MS);
        let expires_at_ms = step.now_ms.saturating_add(ttl_ms);
        self.state.last_session = session;
        self.deadlines.add(expires_at_ms, Deadline::Session(session));
        self.state.sessions.insert(
            session,
            Session {
                owner: owner.clone(),
                meta: meta.to_owned(),
                ttl_ms,
                ephemeral,
                expires_at_ms,
                saved: SessionReplies::default(),
                grants: Tree::default(),
                held: 0,
                tickets: Tree::default(),
                positions: 0,
            },
        );
        self.tracked_bytes += self.state.sessions.get(&session).map_or(0, Session::memory);
        Outcome::SessionOpened { session, ttl_ms }
    }

    /// Renews the lease and returns its length. The lease never ends before a time that was
    /// promised earlier, even if it has been shortened since, because its holder may not know this.
    pub(super) fn keep_alive(&mut self, id: SessionId) -> Option<u64> {
        self.begin_lease(id);
        self.renew_waiting_lease(id);
        let session = self.state.sessions.get_mut(&id)?;
        self.deadlines.remove(session.expires_at_ms, Deadline::Session(id));
        let anew = self.state.now_ms.saturating_add(session.ttl_ms);
        session.expires_at_ms = session.expires_at_ms.max(anew);
        self.deadlines.add(session.expires_at_ms, Deadline::Session(id));
        let left_ms = session.expires_at_ms.saturating_sub(self.state.now_ms);
        Some(self.cap_lease_at_max_hold(id, left_ms))
    }

    /// Returns whether a session ends with its last grant or waiting request.
    pub(super) fn is_ephemeral(&self, id: SessionId) -> bool {
        self.state.sessions.get(&id).is_some_and(|session| session.ephemeral)
    }

    /// Renews the lease with a new duration. It may be shortened only if the request certainly
    /// comes from the session's `own` client, because other clients may rely on the old duration.
    pub(crate) fn renew_session(
        &mut self,
        step: &Step,
        id: SessionId,
        ttl_ms: Option<u64>,
        own: bool,
    ) -> Option<u64> {
        // Start the pending lease first, so that the new duration overrides the one requested
        // before the grant.
        self.begin_lease(id);
        if let Some(live) = self.state.sessions.get_mut(&id)
            && let Some(ttl_ms) = ttl_ms
        {
            let ttl_ms = ttl_ms.max(step.settings.min_ttl_ms).min(DAY_MS);
            live.ttl_ms = if own { ttl_ms } else { ttl_ms.max(live.ttl_ms) };
        }
        self.keep_alive(id)
    }

    /// Ends an expired session. Its tickets are removed first, so that none of them is granted.
    pub(super) fn expire_session(&mut self, step: &mut Step, id: SessionId) {
        if self.format.has(Replay::Levels) {
            self.record_expired_levels(id);
        }
        let Some(session) = self.remove_session(step, id, &Outcome::SessionExpired) else { return };
        step.emit_event(EventKind::SessionExpired { session: id, owner: session.owner });
        for (owner, locks) in session.grants {
            let end = EndReason {
                why: "lease expired".to_owned(),
                delay: Some(format!("lease of {owner} expired")),
            };
            for (lock, token) in locks {
                if !self.transfer_grant(&lock, token) {
                    self.end_grant(step, &lock, token, &end);
                }
            }
        }
    }

    /// Closes a session on request, and releases its grants.
    pub(super) fn close_session(&mut self, step: &mut Step, key: RequestKey) -> Outcome {
        let RequestKey::Session { session, .. } = key else { return Outcome::SessionExpired };
        if self.end_session(step, session) {
            Outcome::SessionClosed
        } else {
            Outcome::SessionExpired
        }
    }

    /// Ends a session and releases its grants. Returns false if it has ended already.
    pub(super) fn end_session(&mut self, step: &mut Step, id: SessionId) -> bool {
        let Some(session) = self.remove_session(step, id, &Outcome::Cancelled) else {
            return false;
        };
        for (lock, token) in session.grants.into_iter().flat_map(|(_, locks)| locks) {
            if !self.transfer_grant(&lock, token) {
                self.end_grant(step, &lock, token, &EndReason::released());
            }
        }
        true
    }

    /// Ends ephemeral sessions without grants and tickets. Their outcomes are saved, because their
    /// clients may still ask.
    pub(super) fn end_idle_sessions(&mut self, step: &mut Step) {
        while let Some(id) = step.maybe_idle.pop_first() {
            let is_idle = |s: &Session| s.ephemeral && s.is_idle() && !self.is_reentrant(id);
            if !self.state.sessions.get(&id).is_some_and(is_idle) {
                continue;
            }
            let Some(session) = self.remove_session(step, id, &Outcome::Cancelled) else {
                continue;
            };
            for (seq, outcome) in session.saved.into_outcomes() {
                let key = RequestKey::Session { session: id, seq };
                self.save_detached_outcome(step.now_ms, key, outcome);
            }
        }
    }

    /// Removes a session; its tickets get `outcome`.
    pub(super) fn remove_session(
        &mut self,
        step: &mut Step,
        id: SessionId,
        outcome: &Outcome,
    ) -> Option<Session> {
        let session = self.state.sessions.remove(&id)?;
        self.tracked_bytes = self.tracked_bytes.saturating_sub(session.memory());
        self.state.history.restored_from.remove(&id);
        self.remove_waiting_lease(id);
        self.deadlines.remove(session.expires_at_ms, Deadline::Session(id));
        for ticket in session.tickets.values() {
            self.complete_ticket(step, *ticket, outcome.clone());
        }
        self.leave_reentered_grants(step, id, &session);
        Some(session)
    }
}
