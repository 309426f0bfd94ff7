//! Wound-wait and wait-die, based on age: a smaller number is older.

use std::collections::BTreeSet;

use super::deadlines::Deadline;
use super::machine::{LockMachine, Step};
use super::queue::VICTIMS_MAX;
use super::state::{HeldGrant, Lock, Ticket, TicketId, TicketLock, TicketStatus, Wound};
use super::{EventKind, Mode, Outcome, Token};
use crate::migrate::Replay;
use crate::protocol::name::Name;

impl LockMachine {
    /// Applies wait-die: refuses the request if a conflicting holder or waiter is older.
    pub(super) fn refuse_if_blocked_by_older(&self, ticket: &Ticket) -> Option<Outcome> {
        for (name, mode, _) in ticket.positions(TicketId(0)) {
            let Some(lock) = self.state.locks.get(name).filter(|lock| !lock.open_to(mode)) else {
                continue;
            };
            let holder = lock
                .holders
                .values()
                .find(|held| held.age < ticket.age && blocks_ticket(held, mode, ticket))
                .map(|held| &held.owner);
            let waiter = || {
                lock.queue
                    .iter()
                    .filter(|(_, ahead)| ahead.conflicts(mode))
                    .filter_map(|(position, _)| self.state.tickets.get(&position.ticket))
                    .find(|ahead| ahead.age < ticket.age && ahead.owner_key() != ticket.owner_key())
                    .map(|ahead| &ahead.owner)
            };
            if let Some(by) = holder.or_else(waiter) {
                return Some(Outcome::Wounded { lock: name.clone(), by: by.clone() });
            }
        }
        None
    }

    /// Applies wound-wait: returns the grants to revoke for this request, among those that chose
    /// this policy too. For permits, it picks only as many as needed, youngest first. Stops as soon
    /// as they exceed [`VICTIMS_MAX`].
    pub(super) fn select_wound_victims(
        &self,
        ticket: &Ticket,
        spares_others: bool,
    ) -> BTreeSet<(Name, Token)> {
        let meta = |session| self.state.sessions.get(&session).map(|session| &session.meta);
        let mut victims = BTreeSet::new();
        for (name, mode, _) in ticket.positions(TicketId(0)) {
            let Some(lock) = self.state.locks.get(name).filter(|lock| !lock.open_to(mode)) else {
                continue;
            };
            let mut missing = missing_permits(lock, mode);
            let mut younger: Vec<_> = lock
                .holders
                .iter()
                .filter(|(_, h)| {
                    h.wound.is_none() && h.age > ticket.age && blocks_ticket(h, mode, ticket)
                })
                .filter(|(_, h)| h.is_preemptible || !self.format.has(Replay::WoundsNeedConsent))
                .filter(|(_, h)| !spares_others || meta(h.session) == meta(ticket.session))
                .collect();
            younger.sort_by_key(|(token, held)| std::cmp::Reverse((held.age, **token)));
            for (token, held) in younger {
                match (&mut missing, held.mode) {
                    (Some(0), _) => break,
                    (Some(left), Mode::Permits { take, .. }) => {
                        *left = left.saturating_sub(u64::from(take));
                    }
                    _ => {}
                }
                victims.insert((name.clone(), *token));
                if victims.len() > VICTIMS_MAX && self.format.has(Replay::VictimLimit) {
                    return victims;
                }
            }
        }
        victims
    }

    /// Lets a wounded holder keep its grant if the older request has given up, and returns whether
    /// it does.
    ///
    /// But not if this would complete a cycle: deadlock detection has ignored the grant, because it
    /// was about to end.
    pub(super) fn lift_wound(&mut self, name: &Name, token: Token) -> bool {
        let Some(lock) = self.state.locks.get_mut(name) else { return false };
        let Some(held) = lock.holders.get_mut(&token) else { return false };
        let wants = |id: &TicketId, mode: &Mode| {
            self.state.tickets.get(id).is_some_and(|ticket| {
                let by_wound =
                    |w: &TicketLock| w.status == TicketStatus::Wounding && w.want.lock == *name;
                ticket.age < held.age
                    && blocks_ticket(held, *mode, ticket)
                    && ticket.wants.iter().any(by_wound)
            })
        };
        if lock.queue.iter().any(|(position, mode)| wants(&position.ticket, mode)) {
            return false;
        }
        let wound = held.wound.take();
        if !self.is_on_a_cycle(name, token) {
            return true;
        }
        if let Some(held) = self.held_grant_mut(name, token) {
            held.wound = wound;
        }
        false
    }

    /// Returns whether the holder of a grant, or a command nested in it, waits in a cycle.
    fn is_on_a_cycle(&self, name: &Name, token: Token) -> bool {
        let Some(held) = self.held(name, token) else { return false };
        if self.format.has(Replay::NestedDeadlocks) {
            return self.tickets_of(name, token, held).any(|id| self.cycle_through(id).is_some());
        }
        let own = self.ticket_of(held);
        own.is_some_and(|ticket| self.find_cycle(ticket, &BTreeSet::new()).is_some())
    }

    /// Asks the victims to release their locks within the grace period, on behalf of the request
    /// `of`. Their owners' waiting requests end immediately, so that the owners are free to
    /// release.
    pub(super) fn wound(
        &mut self,
        step: &mut Step,
        victims: BTreeSet<(Name, Token)>,
        of: TicketId,
        by: &Name,
    ) {
        let grace_ms = step.settings.wound_grace_ms;
        let until_ms = step.now_ms.saturating_add(grace_ms);
        for (name, token) in victims {
            let Some(held) = self.held_grant_mut(&name, token) else { continue };
            held.wound = Some(Wound { by: by.clone(), until_ms });
            let session = held.session;
            self.deadlines.add(until_ms, Deadline::Wound(name.clone(), token));
            step.emit_event(EventKind::Revoke {
                lock: name.clone(),
                token,
                session,
                by: by.clone(),
                grace_ms,
            });
            let Some(held) = self.held(&name, token) else { continue };
            let waiting: BTreeSet<TicketId> = if self.format.has(Replay::NestedDeadlocks) {
                self.tickets_of(&name, token, held).filter(|id| *id != of).collect()
            } else {
                self.ticket_of(held).into_iter().collect()
            };
            for ticket in waiting {
                self.complete_ticket(
                    step,
                    ticket,
                    Outcome::Wounded { lock: name.clone(), by: by.clone() },
                );
            }
        }
    }
}

/// Returns whether a grant belongs to another owner and is incompatible with `mode`.
fn blocks_ticket(held: &HeldGrant, mode: Mode, ticket: &Ticket) -> bool {
    held.mode.conflicts(mode) && held.owner_key() != ticket.owner_key()
}

/// Returns how many permits must be freed to grant `mode`, or `None` if `mode` or a holder does not
/// use permits.
fn missing_permits(lock: &Lock, mode: Mode) -> Option<u64> {
    let Mode::Permits { take, of } = mode else { return None };
    if lock.holders.values().any(|held| held.mode.permits_of().is_none()) {
        return None;
    }
    let wounded: u64 = lock
        .holders
        .values()
        .filter(|held| held.wound.is_some())
        .map(|held| if let Mode::Permits { take, .. } = held.mode { u64::from(take) } else { 0 })
        .sum();
    let wanted = lock.occupancy.permits().saturating_add(u64::from(take));
    Some(wanted.saturating_sub(wounded).saturating_sub(u64::from(of)))
}
