//! Rechecks the waiting requests of nested commands (`nested_owners.rs`) after an enclosing command
//! has gained or lost a level.
//!
//! Other owners cannot gain locks while they wait. But a nested request may now be able to re-enter
//! the lock that it waits for, or may have lost one that it expected to re-enter. And requests that
//! wait for the new level now wait for this request too, which can close a cycle.

use std::collections::{BTreeMap, BTreeSet};

use super::machine::{LockMachine, Step};
use super::nested_owners::Nesting;
use super::state::{Ticket, TicketId, TicketStatus};
use super::{EventKind, Outcome, SessionId};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// The requests that must be checked again before a log entry is complete.
#[derive(Debug, Default)]
pub(super) struct Rechecks {
    /// The ids of commands whose levels have changed, each with whether an affected lock has
    /// waiters.
    owners: BTreeMap<u128, bool>,
    /// Requests whose status at their locks may have changed.
    statuses: BTreeSet<TicketId>,
    /// Requests that may be on a cycle.
    cycles: BTreeSet<TicketId>,
}

impl Rechecks {
    fn add_ticket(&mut self, id: TicketId) {
        self.statuses.insert(id);
        self.cycles.insert(id);
    }
}

impl LockMachine {
    /// Schedules a recheck after a session has gained, lost or converted a level of this lock.
    pub(super) fn schedule_recheck_for_level_change(
        &self,
        step: &mut Step,
        session: SessionId,
        lock: &Name,
    ) {
        if self.format.has(Replay::NestedWaiters)
            && let Some(id) = self.state.nesting.get(&session).and_then(Nesting::own_id)
        {
            let has_turns = self.has_reentering_tickets(lock);
            *step.rechecks.owners.entry(id).or_default() |=
                has_turns || self.awaited.contains(lock);
            if has_turns {
                step.touched.insert(lock.clone());
            }
        }
    }

    /// Schedules a recheck of all nested requests, because a restore may have added levels for any
    /// owner.
    pub(super) fn recheck_all(&self, step: &mut Step) {
        let inside = self.state.tickets.iter().filter(|(_, t)| self.has_ancestors(t.session));
        inside.for_each(|(id, _)| step.rechecks.add_ticket(*id));
    }

    /// Updates or refuses the next request that is affected by a change of levels. Returns false if
    /// there is none. Otherwise the queues must be served again.
    pub(super) fn recheck_next_request(&mut self, step: &mut Step) -> bool {
        for (owner, is_awaited) in std::mem::take(&mut step.rechecks.owners) {
            for id in self.tickets_with_command_id(owner) {
                let depends_on_grant = |t: &Ticket| t.wants.iter().any(|w| !w.status.is_ordinary());
                if is_awaited || self.state.tickets.get(&id).is_some_and(depends_on_grant) {
                    step.rechecks.add_ticket(id);
                }
            }
        }
        while let Some(id) = step.rechecks.statuses.pop_first() {
            if self.update_lock_statuses(step, id) {
                return true;
            }
        }
        let suspects: Vec<TicketId> = step.rechecks.cycles.iter().copied().collect();
        let stuck = self.stuck_tickets(&suspects);
        // As always, the youngest request of a cycle is refused.
        while let Some(id) = step.rechecks.cycles.pop_last() {
            if stuck.contains(&id)
                && let Some(cycle) = self.cycle_through(id)
            {
                step.emit_event(EventKind::Deadlock(cycle.clone()));
                self.complete_ticket(step, id, Outcome::Deadlock(cycle));
                return true;
            }
        }
        false
    }

    /// Marks the locks that an enclosing command has acquired since the request began to wait, so
    /// that the request re-enters them. Returns whether there are any.
    pub(super) fn mark_reentrant_locks(&self, ticket: &mut Ticket) -> bool {
        if !self.has_ancestors(ticket.session) {
            return false;
        }
        let wants = ticket.wants.iter();
        let enters: Vec<bool> =
            wants.map(|w| w.status.is_ordinary() && self.can_reenter(ticket, &w.want)).collect();
        for (want, _) in ticket.wants.iter_mut().zip(&enters).filter(|(_, enters)| **enters) {
            want.status = TicketStatus::Held;
        }
        enters.contains(&true)
    }

    /// Refuses a request if it can no longer re-enter a lock that it depends on, or removes it from
    /// the queues of the locks that it can now re-enter. Returns whether it did either.
    fn update_lock_statuses(&mut self, step: &mut Step, id: TicketId) -> bool {
        let Some(ticket) = self.state.tickets.get(&id) else { return false };
        if let Some(lock) = self.lost_reentrant_lock(ticket) {
            let outcome = self.not_holder_outcome(lock);
            self.complete_ticket(step, id, outcome);
            return true;
        }
        let mut ticket = ticket.clone();
        if !self.mark_reentrant_locks(&mut ticket) {
            return false;
        }
        self.remove_ticket(step, id);
        let waits = ticket.positions(id).next().is_some()
            || !self.has_turn(ticket.owner_key(), &ticket.wants);
        self.index_ticket(id, &ticket);
        self.state.tickets.insert(id, ticket);
        if !waits {
            self.grant_ticket(step, id);
        }
        true
    }
}
