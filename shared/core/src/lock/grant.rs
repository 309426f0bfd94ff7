//! Grants: creating, re-entering, releasing and revoking them.

use super::deadlines::Deadline;
use super::levels::Expired;
use super::machine::{LockMachine, Step};
use super::notes::GrantNote;
use super::state::{HeldGrant, LostGrant};
use super::{EventKind, Grant, LockSpec, MAX_HOLD, Mode, SessionId, Token};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// The recipient of a grant.
#[derive(Debug, Clone, Copy)]
pub(super) struct Grantee<'a> {
    pub(super) session: SessionId,
    pub(super) owner: &'a Name,
    pub(super) age: u64,
    pub(super) max_hold_ms: u64,
    pub(super) note: &'a str,
    pub(super) uses_wound_wait: bool,
}

/// How a grant ends.
#[derive(Debug)]
pub(super) struct EndReason {
    /// Why the grant ended, as reported to watchers.
    pub(super) why: String,
    /// The reason for the lock delay, which keeps the lock blocked for a while after a grant was
    /// taken away. `None` if there is no delay.
    pub(super) delay: Option<String>,
}

impl EndReason {
    /// Returns the end reason for a release by the owner, which has no lock delay.
    pub(super) fn released() -> Self {
        Self { why: "released".to_owned(), delay: None }
    }
}

impl LockMachine {
    /// Grants a free lock to `to`. The caller must then call `recompute_compatible_prefix` on the lock.
    pub(super) fn grant(&mut self, step: &mut Step, want: &LockSpec, to: Grantee<'_>) -> Grant {
        let token = self.new_token();
        let hold_until_ms =
            (to.max_hold_ms > 0).then(|| step.now_ms.saturating_add(to.max_hold_ms));
        if let Some(until) = hold_until_ms {
            self.deadlines.add(until, Deadline::Hold(want.lock.clone(), token));
        }
        self.state.locks.update_or_default(want.lock.clone(), |lock| {
            let held = HeldGrant {
                session: to.session,
                owner: to.owner.clone(),
                mode: want.mode,
                count: 1,
                age: to.age,
                hold_until_ms,
                wound: None,
                expired: Expired::default(),
                note: GrantNote::new(to.note, step.now_ms, self.format),
                is_preemptible: to.uses_wound_wait && self.format.has(Replay::WoundsNeedConsent),
            };
            self.tracked_bytes += held.memory(&want.lock);
            self.grant_starts.add(&held.note);
            held.note.publish_to_watchers(step, token);
            lock.holders.insert(token, held);
            lock.occupancy.add(want.mode);
            lock.add_permit_user(want.mode);
        });
        if let Some(session) = self.state.sessions.get_mut(&to.session) {
            session.record_grant(to.owner, &want.lock, token);
        }
        self.grants += 1;
        let grant = Grant { lock: want.lock.clone(), mode: want.mode, token, count: 1 };
        step.emit_event(EventKind::Granted {
            grant: grant.clone(),
            owner: to.owner.clone(),
            session: to.session,
        });
        grant
    }

    /// Lets an owner re-enter a lock that it holds: the same token, one level deeper.
    pub(super) fn reenter_grant(&mut self, lock: &Name, token: Token) -> Option<Grant> {
        let held = self.state.locks.get_mut(lock)?.holders.get_mut(&token)?;
        held.count = held.count.saturating_add(1);
        Some(Grant { lock: lock.clone(), mode: held.mode, token, count: held.count })
    }

    /// Releases one level of a grant, or `all`; returns the number of remaining levels.
    pub(super) fn release_one_or_all(
        &mut self,
        step: &mut Step,
        lock: &Name,
        token: Token,
        all: bool,
        end: &EndReason,
    ) -> Option<u32> {
        let held = self.state.locks.get_mut(lock)?.holders.get_mut(&token)?;
        if !all && held.count > 1 {
            held.count -= 1;
            let count = held.count;
            if !self.format.has(Replay::Levels) {
                self.drop_last_reentrant(step, lock, token, count);
            }
            return Some(count);
        }
        self.end_grant(step, lock, token, end);
        Some(0)
    }

    /// Ends a grant, and any waiting request of its owner that depends on the grant.
    pub(super) fn end_grant(
        &mut self,
        step: &mut Step,
        name: &Name,
        token: Token,
        end: &EndReason,
    ) {
        let Some(lock) = self.state.locks.get_mut(name) else { return };
        let Some(held) = lock.holders.remove(&token) else { return };
        let delay_ms = step.settings.lock_delay_ms;
        match &end.delay {
            Some(reason) if delay_ms > 0 => {
                let until_ms = step.now_ms.saturating_add(delay_ms);
                let lost = LostGrant { mode: held.mode, until_ms, reason: reason.clone() };
                lock.lost.insert(token, lost);
                self.deadlines.add(until_ms, Deadline::Delay(name.clone(), token));
            }
            Some(_) | None => {
                lock.occupancy.remove(held.mode);
                lock.remove_permit_user(held.mode);
            }
        }
        self.grants = self.grants.saturating_sub(1);
        self.grant_starts.remove(&held.note);
        step.applied.held_ms.extend(held.note.age_ms(step.now_ms));
        self.tracked_bytes = self.tracked_bytes.saturating_sub(held.memory(name));
        if let Some(until) = held.hold_until_ms {
            self.deadlines.remove(until, Deadline::Hold(name.clone(), token));
        }
        if let Some(wound) = &held.wound {
            self.deadlines.remove(wound.until_ms, Deadline::Wound(name.clone(), token));
        }
        self.drop_reentrants(step, name, token);
        self.schedule_recheck_for_level_change(step, held.session, name);
        step.touched.insert(name.clone());
        step.emit_event(EventKind::Released {
            lock: name.clone(),
            token,
            owner: held.owner.clone(),
            why: end.why.clone(),
        });
        if let Some(session) = self.state.sessions.get_mut(&held.session) {
            session.forget_grant(&held.owner, name);
            if session.ephemeral {
                step.maybe_idle.insert(held.session);
            }
        }
        self.end_dependent_request(step, held.session, &held.owner, name, None);
    }

    /// Ends the pending request of an owner that depends on its grant of `lock`, if that grant has
    /// ended (`now` is `None`) or was converted to a mode `now` that does not cover the request.
    pub(super) fn end_dependent_request(
        &mut self,
        step: &mut Step,
        session: SessionId,
        owner: &Name,
        lock: &Name,
        now: Option<Mode>,
    ) {
        let ticket = self.state.sessions.get(&session).and_then(|s| s.tickets.get(owner)).copied();
        let Some(ticket) = ticket else { return };
        let depends_on_grant = self.state.tickets.get(&ticket).is_some_and(|t| {
            t.wants.iter().any(|w| {
                !w.status.is_ordinary()
                    && w.want.lock == *lock
                    && !now.is_some_and(|mode| mode.covers(w.want.mode))
            })
        });
        if depends_on_grant {
            let outcome = self.not_holder_outcome(lock);
            self.complete_ticket(step, ticket, outcome);
        }
    }

    /// Handles the end of the maximum hold time of a grant.
    pub(super) fn handle_max_hold_expiry(&mut self, step: &mut Step, lock: &Name, token: Token) {
        let Some(held) = self.held(lock, token) else { return };
        let end = EndReason {
            why: MAX_HOLD.to_owned(),
            delay: Some(format!("max hold of {} reached", held.owner)),
        };
        self.end_grant(step, lock, token, &end);
    }

    /// Ends a grant that an older request has preempted (wounded), once its grace period is over.
    /// There is no lock delay, because the holder had time to release it.
    pub(super) fn handle_wound_grace_expiry(&mut self, step: &mut Step, lock: &Name, token: Token) {
        if self.format.has(Replay::LiftWounds) && self.lift_wound(lock, token) {
            return;
        }
        let Some(wound) = self.held(lock, token).and_then(|h| h.wound.as_ref()) else { return };
        let end = EndReason { why: format!("wounded by {}", wound.by), delay: None };
        self.end_grant(step, lock, token, &end);
    }

    /// Handles the end of the lock delay after a lost grant.
    pub(super) fn handle_lock_delay_expiry(&mut self, step: &mut Step, name: Name, token: Token) {
        let Some(lock) = self.state.locks.get_mut(&name) else { return };
        let Some(lost) = lock.lost.remove(&token) else { return };
        lock.occupancy.remove(lost.mode);
        lock.remove_permit_user(lost.mode);
        step.touched.insert(name);
    }

    /// Returns a mutable reference to the grant with this token.
    pub(super) fn held_grant_mut(&mut self, lock: &Name, token: Token) -> Option<&mut HeldGrant> {
        self.state.locks.get_mut(lock)?.holders.get_mut(&token)
    }

    /// Returns the grant with that token.
    pub(crate) fn held(&self, lock: &Name, token: Token) -> Option<&HeldGrant> {
        self.state.locks.get(lock)?.holders.get(&token)
    }
}
