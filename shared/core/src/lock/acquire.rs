//! Acquiring locks: a single one, or a group at once.

use super::grant::Grantee;
use super::machine::{LockMachine, Step};
use super::state::{Ticket, TicketLease, TicketLock, TicketOptions, TicketStatus};
use super::{
    Acquire, GRANTS_MAX, Grant, LOCKS_MAX, LockSpec, Mode, Outcome, Policy, RequestKey, Requester,
    SessionId,
};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// An acquire request together with its resolved session and owner.
#[derive(Debug)]
pub(super) struct AcquireRequest<'a> {
    pub(super) ask: &'a Acquire,
    pub(super) key: RequestKey,
    pub(super) session: SessionId,
    pub(super) owner: &'a Name,
    pub(super) age: u64,
    pub(super) lease: TicketLease,
}

impl LockMachine {
    /// Handles a request for locks.
    pub(super) fn request_locks(
        &mut self,
        step: &mut Step,
        key: RequestKey,
        ask: &Acquire,
    ) -> Outcome {
        match &ask.requester {
            Requester::Owner { owner, age } => self.acquire_as_owner(step, key, ask, owner, *age),
            Requester::Take { line, self_renewing, .. } => {
                self.take(step, key, ask, line, *self_renewing)
            }
        }
    }

    fn acquire_as_owner(
        &mut self,
        step: &mut Step,
        key: RequestKey,
        ask: &Acquire,
        owner: &Name,
        age: u64,
    ) -> Outcome {
        let RequestKey::Session { session, seq } = key else { return Outcome::SessionExpired };
        // The session of a nested command (a `Take` inside another) may make no other request, so
        // that each of the nested holds of a grant belongs to exactly one session.
        if self.format.has(Replay::Levels) && self.has_ancestors(session) {
            let text = "a Take with ids makes no other request in its session: send another Take";
            return Outcome::Invalid(text.to_owned());
        }
        let is_short = ask.waiting_ttl_ms > 0 && !self.is_ephemeral(session);
        let age = if age == 0 { session.0 } else { age };
        let lease = if is_short { TicketLease::Short } else { TicketLease::Session };
        let request = AcquireRequest { ask, key, session, owner, age, lease };
        let outcome = self.acquire(step, &request);
        if is_short && matches!(outcome, Outcome::Queued { .. }) {
            self.begin_waiting_lease(step, session, seq, ask.waiting_ttl_ms);
        }
        outcome
    }

    /// Grants the locks, starts to wait, or returns why neither is possible.
    pub(super) fn acquire(&mut self, step: &mut Step, request: &AcquireRequest<'_>) -> Outcome {
        if let Some(refusal) = self.refuse_if_already_waiting(request.session, request.owner) {
            return refusal;
        }
        let wants = match self.resolve_lock_statuses(request) {
            Ok(wants) => wants,
            Err(outcome) => return outcome,
        };
        if let Some(limit) = self.exceeded_limit(request, &wants) {
            return Outcome::LimitReached(limit);
        }
        let is_open = |w: &TicketLock| {
            w.status == TicketStatus::Held || self.is_grantable_without_waiting(&w.want)
        };
        if wants.iter().all(is_open) && self.has_turn((request.session, request.owner), &wants) {
            let to = Grantee {
                session: request.session,
                owner: request.owner,
                age: request.age,
                max_hold_ms: request.ask.max_hold_ms,
                note: &request.ask.note,
                uses_wound_wait: request.ask.policy == Policy::WoundWait,
            };
            let grants = self.grant_all(step, &wants, to);
            for grant in &grants {
                if let Some(lock) = self.state.locks.get_mut(&grant.lock) {
                    lock.recompute_compatible_prefix();
                }
            }
            return Outcome::Granted(grants);
        }
        if request.ask.wait_ms == 0 {
            return self.would_block_outcome(request.session, request.owner, &wants);
        }
        let ticket = Ticket {
            key: request.key,
            session: request.session,
            owner: request.owner.clone(),
            wants,
            since_ms: step.now_ms,
            until_ms: step.now_ms.saturating_add(request.ask.wait_ms),
            age: request.age,
            max_hold_ms: request.ask.max_hold_ms,
            options: TicketOptions { note: request.ask.note.as_str().into(), lease: request.lease },
        };
        self.wait(step, ticket, request.ask.policy, request.ask.spares_others)
    }

    /// Finds the locks that the owner already holds, and those that it must queue for.
    fn resolve_lock_statuses(
        &self,
        request: &AcquireRequest<'_>,
    ) -> Result<Vec<TicketLock>, Outcome> {
        if !self.state.sessions.contains_key(&request.session) {
            return Err(Outcome::SessionExpired);
        }
        let mut wants = Vec::with_capacity(request.ask.wants.len());
        for want in &request.ask.wants {
            let held = self.held_token(request.session, request.owner, &want.lock);
            let held = held.and_then(|token| Some((token, self.held(&want.lock, token)?)));
            let status = match held {
                None => TicketStatus::Queued,
                Some((_, held)) if held.mode.covers(want.mode) => TicketStatus::Held,
                Some((token, held)) => {
                    return Err(Outcome::Invalid(format!(
                        "{} holds lock {:?} {} with token {}, which does not cover {}: \
                         convert the grant, release it first, or use another owner label",
                        request.owner,
                        want.lock.as_str(),
                        describe_mode(held.mode),
                        token.0,
                        describe_mode(want.mode),
                    )));
                }
            };
            let lock = self.state.locks.get(&want.lock);
            if let Some(of) = lock.and_then(|lock| lock.conflicting_permit_total(want.mode)) {
                return Err(Outcome::Invalid(format!(
                    "lock {:?} is in use with {of} permits, not {}: all users must name one number",
                    want.lock.as_str(),
                    want.mode.permits_of().unwrap_or_default(),
                )));
            }
            wants.push(TicketLock { want: want.clone(), status });
        }
        Ok(wants)
    }

    /// Returns an error message if this request would exceed a limit.
    fn exceeded_limit(&self, request: &AcquireRequest<'_>, wants: &[TicketLock]) -> Option<String> {
        let session = self.state.sessions.get(&request.session)?;
        let new = wants.iter().filter(|w| w.status.is_ordinary()).count();
        if session.held + session.positions + new > GRANTS_MAX {
            return Some(format!(
                "session {} has {} grants and tickets, {new} more make over {GRANTS_MAX}: \
                 release some or use more sessions",
                request.session.0,
                session.held + session.positions,
            ));
        }
        // Counting the locks that do not exist yet takes a lookup each, so do it only near the
        // limit.
        if self.state.locks.len() + wants.len() > LOCKS_MAX {
            let fresh = wants.iter().filter(|w| !self.state.locks.contains_key(&w.want.lock));
            if self.state.locks.len() + fresh.count() > LOCKS_MAX {
                return Some(format!("{LOCKS_MAX} locks are in use: release some"));
            }
        }
        None
    }

    /// Returns whether a new request can be granted this lock without waiting.
    pub(super) fn is_grantable_without_waiting(&self, want: &LockSpec) -> bool {
        self.state.locks.get(&want.lock).is_none_or(|lock| lock.open_to(want.mode))
    }

    /// Grants all requested locks, in the given order.
    pub(super) fn grant_all(
        &mut self,
        step: &mut Step,
        wants: &[TicketLock],
        to: Grantee<'_>,
    ) -> Vec<Grant> {
        let mut grants = Vec::with_capacity(wants.len());
        for TicketLock { want, status } in wants {
            let held = (*status == TicketStatus::Held)
                .then(|| self.held_token(to.session, to.owner, &want.lock))
                .flatten()
                .and_then(|token| self.enter(to.session, &want.lock, token));
            let grant = held.unwrap_or_else(|| self.grant(step, want, to));
            self.record_sharing(to.session, want, &grant);
            grants.push(grant);
            self.schedule_recheck_for_level_change(step, to.session, &want.lock);
        }
        grants
    }
}

/// Formats a mode for error messages.
pub(super) fn describe_mode(mode: Mode) -> String {
    match mode {
        Mode::Exclusive => "exclusive".to_owned(),
        Mode::Shared => "shared".to_owned(),
        Mode::Permits { take, of } => format!("{take} of {of} permits"),
    }
}
