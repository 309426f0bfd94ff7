//! Waiting requests: entering, leaving and serving the queues.

use std::collections::BTreeSet;

use super::deadlines::Deadline;
use super::grant::Grantee;
use super::machine::{LockMachine, Step};
use super::nested_owners::remove_from_index;
use super::state::{Ticket, TicketId, TicketLease, TicketLock, TicketStatus};
use super::{
    EventKind, Grant, LockSpec, Mode, Outcome, Policy, RequestKey, SessionId, Token, WAITERS_MAX,
};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// Maximum number of grants that one `wound-wait` request preempts, all in one step.
pub(super) const VICTIMS_MAX: usize = 10_000;

impl LockMachine {
    /// Adds a request to the queues, unless a limit, its policy or a deadlock forbids it.
    pub(super) fn wait(
        &mut self,
        step: &mut Step,
        mut ticket: Ticket,
        policy: Policy,
        spares_others: bool,
    ) -> Outcome {
        if let Some(refusal) = self.refuse_if_queue_full(&ticket) {
            return refusal;
        }
        if policy == Policy::WaitDie
            && let Some(wounded) = self.refuse_if_blocked_by_older(&ticket)
        {
            return wounded;
        }
        let victims = match policy {
            Policy::WoundWait => self.select_wound_victims(&ticket, spares_others),
            Policy::Detect | Policy::WaitDie => BTreeSet::new(),
        };
        if victims.len() > VICTIMS_MAX && self.format.has(Replay::VictimLimit) {
            return Outcome::LimitReached(format!(
                "wound-wait can preempt at most {VICTIMS_MAX} grants at once: use another policy"
            ));
        }
        if policy == Policy::WoundWait && self.format.has(Replay::LiftWounds) {
            let queued = ticket.wants.iter_mut().filter(|w| w.status == TicketStatus::Queued);
            queued.for_each(|want| want.status = TicketStatus::Wounding);
        }
        let by = ticket.owner.clone();
        let id = self.insert_ticket(ticket);
        if let Some(cycle) = self.find_cycle(id, &victims) {
            self.remove_ticket(step, id);
            step.emit_event(EventKind::Deadlock(cycle.clone()));
            return Outcome::Deadlock(cycle);
        }
        let no_wait = self.state.tickets.get(&id).is_some_and(|t| t.until_ms <= step.now_ms);
        if no_wait && let Some(ticket) = self.remove_ticket(step, id) {
            return self.would_block_outcome(ticket.session, &ticket.owner, &ticket.wants);
        }
        self.wound(step, victims, id, &by);
        self.queued(id)
    }

    /// Refuses a request of an owner that is already waiting: an owner is a thread of execution,
    /// and can wait for only one request at a time.
    pub(super) fn refuse_if_already_waiting(
        &self,
        session: SessionId,
        owner: &Name,
    ) -> Option<Outcome> {
        let session = self.state.sessions.get(&session)?;
        let other = self.state.tickets.get(session.tickets.get(owner)?)?;
        Some(Outcome::Invalid(format!(
            "{owner} waits already ({}): await or cancel that, or use another owner label",
            describe_key(other.key),
        )))
    }

    /// Refuses a request if a queue is full.
    fn refuse_if_queue_full(&self, ticket: &Ticket) -> Option<Outcome> {
        for TicketLock { want: LockSpec { lock: name, .. }, status } in &ticket.wants {
            let waiters = if *status == TicketStatus::Held {
                self.reentering_tickets(name).count()
            } else {
                self.state.locks.get(name).map_or(0, |lock| lock.queue.len())
            };
            if waiters >= WAITERS_MAX {
                return Some(Outcome::LimitReached(format!(
                    "{waiters} wait for lock {:?} already: try again later",
                    name.as_str()
                )));
            }
        }
        None
    }

    /// Adds a ticket to the queues of its locks.
    fn insert_ticket(&mut self, ticket: Ticket) -> TicketId {
        let id = TicketId(self.state.last_ticket.0.saturating_add(1));
        self.state.last_ticket = id;
        self.index_ticket(id, &ticket);
        self.state.tickets.insert(id, ticket);
        id
    }

    /// Adds a ticket to all indexes.
    pub(super) fn index_ticket(&mut self, id: TicketId, ticket: &Ticket) {
        let mut positions = 0;
        for (name, mode, position) in ticket.positions(id) {
            if !self.state.locks.contains_key(name) {
                self.state.locks.insert(name.clone(), super::state::Lock::default());
            }
            if let Some(lock) = self.state.locks.get_mut(name) {
                lock.queue.insert(position, mode);
                if !self.awaited.contains(name) {
                    self.awaited.insert(name.clone());
                }
                lock.add_permit_user(mode);
                lock.recompute_compatible_prefix();
                positions += 1;
            }
        }
        for want in ticket.reentered() {
            self.reentering.entry(want.lock.clone()).or_default().insert(id);
        }
        if let Some(session) = self.state.sessions.get_mut(&ticket.session) {
            session.tickets.insert(ticket.owner.clone(), id);
            session.positions += positions;
        }
        self.tracked_bytes += ticket.memory();
        self.pending.insert(ticket.key, id);
        self.deadlines.add(ticket.until_ms, Deadline::Wait(id));
    }

    /// Removes a ticket from all queues and indexes (L6), and marks its locks so that `serve` looks
    /// at their remaining waiters.
    pub(super) fn remove_ticket(&mut self, step: &mut Step, id: TicketId) -> Option<Ticket> {
        let ticket = self.state.tickets.remove(&id)?;
        self.tracked_bytes = self.tracked_bytes.saturating_sub(ticket.memory());
        let mut positions = 0;
        for (name, mode, position) in ticket.positions(id) {
            if let Some(lock) = self.state.locks.get_mut(name) {
                lock.queue.remove(&position);
                if lock.queue.is_empty() {
                    self.awaited.remove(name);
                }
                lock.remove_permit_user(mode);
            }
            step.touched.insert(name.clone());
            positions += 1;
        }
        for want in ticket.reentered() {
            remove_from_index(&mut self.reentering, &want.lock, id);
        }
        if let Some(session) = self.state.sessions.get_mut(&ticket.session) {
            session.tickets.remove(&ticket.owner);
            session.positions = session.positions.saturating_sub(positions);
            if session.ephemeral {
                step.maybe_idle.insert(ticket.session);
            }
        }
        self.pending.remove(&ticket.key);
        self.deadlines.remove(ticket.until_ms, Deadline::Wait(id));
        Some(ticket)
    }

    /// Completes a waiting request.
    pub(super) fn complete_ticket(&mut self, step: &mut Step, id: TicketId, outcome: Outcome) {
        if let Some(ticket) = self.remove_ticket(step, id) {
            step.applied.waited_ms.push(step.now_ms.saturating_sub(ticket.since_ms));
            self.record_outcome(step, ticket.key, outcome);
        }
    }

    fn record_outcome(&mut self, step: &mut Step, key: RequestKey, outcome: Outcome) {
        step.applied.settled.push((key, outcome.clone()));
        let ended = match key {
            RequestKey::Session { session, .. } => !self.state.sessions.contains_key(&session),
            RequestKey::Detached(_) => false,
        };
        // There is no need to save the outcome if the session has ended, because retries then get
        // `SessionExpired`.
        if !ended {
            self.save_outcome(key, outcome);
        }
    }

    /// Grants waiting requests after locks were released, in the order of tickets (L5).
    ///
    /// One pass is usually enough, because the *compatible prefix* of a queue (the leading waiters
    /// that conflict neither with the holders nor with each other) already counts a grantable
    /// ticket as a holder. But a ticket that is refused, or that re-enters a grant, frees its queue
    /// positions for the tickets behind it.
    pub(super) fn serve(&mut self, step: &mut Step) {
        while !step.touched.is_empty() && self.serve_queues_once(step) {}
        step.touched.clear();
    }

    /// Makes one pass over the waiters of the locks in `step.touched`, and grants those that it
    /// can. Returns whether another pass is needed: a waiter left a queue without becoming a new
    /// holder, which may unblock those behind it, or nested requests still wait to re-enter a lock.
    fn serve_queues_once(&mut self, step: &mut Step) -> bool {
        let mut candidates = BTreeSet::new();
        for name in &std::mem::take(&mut step.touched) {
            candidates.extend(self.reentering_tickets(name).filter(|id| self.is_turn_of(*id)));
            let Some(lock) = self.state.locks.get_mut(name) else { continue };
            if lock.is_empty() {
                self.state.locks.remove(name);
                continue;
            }
            lock.recompute_compatible_prefix();
            if let Some(end) = lock.run.end {
                candidates.extend(lock.queue.range(..=end).map(|(position, _)| position.ticket));
            }
        }
        let mut unused = false;
        for id in candidates {
            if self.is_grantable(id) && self.is_turn_of(id) {
                unused |= !self.grant_ticket(step, id);
            }
        }
        for name in &step.touched {
            if let Some(lock) = self.state.locks.get_mut(name) {
                lock.recompute_compatible_prefix();
            }
        }
        unused || step.touched.iter().any(|name| self.has_reentering_tickets(name))
    }

    fn is_turn_of(&self, id: TicketId) -> bool {
        self.state.tickets.get(&id).is_some_and(|t| self.has_turn(t.owner_key(), &t.wants))
    }

    /// Returns whether the ticket conflicts with no holder and no earlier waiter of any lock that
    /// it waits for.
    fn is_grantable(&self, id: TicketId) -> bool {
        self.state.tickets.get(&id).is_some_and(|ticket| {
            ticket.positions(id).all(|(name, _, position)| self.is_grantable_at(name, position))
        })
    }

    /// Returns whether the ticket at this queue position can be granted.
    pub(super) fn is_grantable_at(
        &self,
        lock: &Name,
        position: super::state::QueuePosition,
    ) -> bool {
        self.state.locks.get(lock).is_some_and(|lock| lock.run.end >= Some(position))
    }

    /// Grants a waiting request. Returns false if it leaves a queue position unused.
    ///
    /// That happens if it re-enters a lock that an enclosing command was just granted, or is
    /// refused because that command has lost or converted a lock that the request needs.
    pub(super) fn grant_ticket(&mut self, step: &mut Step, id: TicketId) -> bool {
        let Some(mut ticket) = self.remove_ticket(step, id) else { return true };
        let enters =
            self.format.has(Replay::NestedWaiters) && self.mark_reentrant_locks(&mut ticket);
        let outcome = if ticket.is_upgrade() {
            self.finish_upgrade(step, &ticket)
        } else if let Some(lock) = self.lost_reentrant_lock(&ticket) {
            self.not_holder_outcome(lock)
        } else {
            let to = Grantee {
                session: ticket.session,
                owner: &ticket.owner,
                age: ticket.age,
                max_hold_ms: ticket.max_hold_ms,
                note: &ticket.options.note,
                uses_wound_wait: ticket.wants.iter().any(|w| w.status == TicketStatus::Wounding),
            };
            let grants = self.grant_all(step, &ticket.wants, to);
            if ticket.is_take() || ticket.options.lease == TicketLease::Short {
                self.taken_outcome(ticket.session, grants)
            } else {
                Outcome::Granted(grants)
            }
        };
        let granted = !matches!(outcome, Outcome::NotHolder { .. } | Outcome::Invalid(_));
        step.applied.waited_ms.push(step.now_ms.saturating_sub(ticket.since_ms));
        self.record_outcome(step, ticket.key, outcome);
        granted && !enters
    }

    /// Returns whether the ticket's owner, or an enclosing command, holds the lock in a mode that
    /// covers `want`.
    pub(super) fn can_reenter(&self, ticket: &Ticket, want: &LockSpec) -> bool {
        let token = self.held_token(ticket.session, &ticket.owner, &want.lock);
        let held = token.and_then(|token| self.held(&want.lock, token));
        held.is_some_and(|held| held.mode.covers(want.mode))
    }

    /// Returns a lock that the ticket expected to re-enter but no longer can, if any.
    pub(super) fn lost_reentrant_lock<'a>(&self, ticket: &'a Ticket) -> Option<&'a Name> {
        ticket.reentered().find(|want| !self.can_reenter(ticket, want)).map(|want| &want.lock)
    }

    fn finish_upgrade(&mut self, step: &mut Step, ticket: &Ticket) -> Outcome {
        let want = ticket.wants.first().map(|w| &w.want);
        let outcome = want.and_then(|want| {
            let token =
                self.state.sessions.get(&ticket.session)?.token(&ticket.owner, &want.lock)?;
            // Another nested command may have entered the grant while the upgrade waited.
            self.refuse_if_shared_by_siblings(&want.lock, token)
                .or_else(|| self.upgrade(step, &want.lock, token).map(Outcome::Converted))
        });
        outcome.unwrap_or(Outcome::NotHolder { current: Vec::new() })
    }

    /// Upgrades a shared grant to exclusive, with a new token.
    pub(super) fn upgrade(&mut self, step: &mut Step, name: &Name, old: Token) -> Option<Grant> {
        let token = self.new_token();
        let lock = self.state.locks.get_mut(name)?;
        let mut held = lock.holders.remove(&old)?;
        lock.occupancy.remove(held.mode);
        held.mode = Mode::Exclusive;
        lock.occupancy.add(held.mode);
        if let Some(until) = held.hold_until_ms {
            self.deadlines.remove(until, Deadline::Hold(name.clone(), old));
            self.deadlines.add(until, Deadline::Hold(name.clone(), token));
        }
        if let Some(wound) = &held.wound {
            self.deadlines.remove(wound.until_ms, Deadline::Wound(name.clone(), old));
            self.deadlines.add(wound.until_ms, Deadline::Wound(name.clone(), token));
        }
        if let Some(session) = self.state.sessions.get_mut(&held.session) {
            session.record_grant(&held.owner, name, token);
        }
        let grant = Grant { lock: name.clone(), mode: held.mode, token, count: held.count };
        step.emit_event(EventKind::Granted {
            grant: grant.clone(),
            owner: held.owner.clone(),
            session: held.session,
        });
        held.note.publish_to_watchers(step, token);
        lock.holders.insert(token, held);
        lock.recompute_compatible_prefix();
        self.update_reentrant_tokens(name, old, token);
        self.levels(name, token)
            .for_each(|level| self.schedule_recheck_for_level_change(step, level, name));
        Some(grant)
    }
}

/// Formats a request key for error messages.
fn describe_key(key: RequestKey) -> String {
    match key {
        RequestKey::Session { session, seq } => format!("request {seq} of session {}", session.0),
        RequestKey::Detached(id) => format!("request {id:032x}"),
    }
}
