//! Deadlock detection: when a request starts to wait and would close a cycle (L9).
//!
//! A waiter waits for the holders and for those ahead of it in the queue, so the queues already
//! form the wait-for graph. There are two steps:
//! 1. A depth-first search from the new ticket. If no reachable ticket waits for the owner of the
//!    new one, there is no cycle. The search visits each ticket and queue position once, and
//!    nothing at all if no one waits for the locks of the owner.
//! 2. Otherwise a reduction: a ticket is not stuck if it could be granted after all owners that are
//!    not stuck have released everything. The remaining tickets are deadlocked. This is also exact
//!    for permits, where a ticket waits for enough permits of several holders, but not for each of
//!    them.
//!
//! When a waiter is granted its lock, this changes who is a holder and who is ahead, but not who
//! waits for whom. So only a new ticket can close a cycle, or a grant to an owner that waits
//! elsewhere too (`nested_waiters.rs`). Wounded grants do not count, because they end by
//! themselves. A command that waits for its turn (`turns.rs`) waits for the requests of the
//! siblings in its way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::machine::LockMachine;
use super::mode_compatibility::Occupancy;
use super::state::{HeldGrant, Lock, QueuePosition, Ticket, TicketId};
use super::{CycleStep, Mode, Token};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// Maximum number of steps of a reported cycle.
const CYCLE_SHOWN_MAX: usize = 64;

/// The grants that are about to be revoked. Waiting for one of them cannot cause a deadlock.
type Victims = BTreeSet<(Name, Token)>;

/// Returns whether a ticket at this queue position could be granted with this occupancy.
fn is_grantable_at_position(position: QueuePosition, mode: Mode, taken: Occupancy) -> bool {
    if position.ordinary { taken.fits(mode) } else { taken == Occupancy::ONE_SHARER }
}

/// Caches results for each lock during the search for the shortest cycle. Otherwise the search
/// would scan all holders and waiters of a lock once for each of its waiters.
#[derive(Default)]
struct Visited<'a> {
    /// How far each queue has been listed for each mode.
    queues: BTreeMap<(&'a Name, Mode), QueuePosition>,
    /// The result of [`Search::waiting_holders`] for each lock.
    holders: BTreeMap<&'a Name, Vec<(Vec<TicketId>, &'a HeldGrant)>>,
}

struct Search<'a> {
    machine: &'a LockMachine,
    victims: &'a Victims,
}

impl LockMachine {
    /// Returns the cycle that a new ticket closes, if any. The ticket must already be in its
    /// queues.
    pub(super) fn find_cycle(&self, start: TicketId, victims: &Victims) -> Option<Vec<CycleStep>> {
        let search = Search { machine: self, victims };
        let ticket = self.state.tickets.get(&start)?;
        if search.owner_has_no_waiters(ticket) {
            return None;
        }
        let (reached, back) = search.reachable_tickets(&[start], Some((start, ticket)));
        back.then(|| search.cycle_among(start, reached)).flatten()
    }

    /// Returns the cycle that contains this ticket, if any, including cycles through requests that
    /// are queued behind it.
    pub(super) fn cycle_through(&self, start: TicketId) -> Option<Vec<CycleStep>> {
        let search = Search { machine: self, victims: &Victims::new() };
        let (reached, _) = search.reachable_tickets(&[start], None);
        search.cycle_among(start, reached)
    }

    /// Returns the tickets that are reachable from `starts` and can never be granted. Only these
    /// can be on a cycle, and finding them takes about as long as checking one ticket.
    pub(super) fn stuck_tickets(&self, starts: &[TicketId]) -> BTreeSet<TicketId> {
        let search = Search { machine: self, victims: &Victims::new() };
        let (reached, _) = search.reachable_tickets(starts, None);
        search.reduce_to_stuck(reached).into_iter().map(|(id, _)| id).collect()
    }

    /// Returns the request that the holder of a grant is waiting for, if any.
    pub(super) fn ticket_of(&self, held: &HeldGrant) -> Option<TicketId> {
        self.state.sessions.get(&held.session)?.tickets.get(&held.owner).copied()
    }

    /// Returns the waiting requests of a holder and of the commands nested in it. All of them must
    /// end before the holder can release the grant.
    pub(super) fn tickets_of(
        &self,
        lock: &Name,
        token: Token,
        held: &HeldGrant,
    ) -> impl Iterator<Item = TicketId> + use<> {
        self.ticket_of(held).into_iter().chain(self.nested_tickets(held.session, lock, token))
    }
}

impl<'a> Search<'a> {
    /// Returns the cycle through `start`, if it is stuck among the tickets that it reaches.
    fn cycle_among(&self, start: TicketId, reached: BTreeSet<TicketId>) -> Option<Vec<CycleStep>> {
        let stuck = self.reduce_to_stuck(reached);
        if !stuck.iter().any(|(id, _)| *id == start) {
            return None;
        }
        self.shortest_cycle(start, &stuck)
    }

    /// Returns whether a ticket can wait for one of its enclosing commands. That command cannot end
    /// before the ticket does, so the ticket alone forms a cycle.
    fn can_wait_for_itself(&self, ticket: &Ticket) -> bool {
        self.machine.format.has(Replay::NestedDeadlocks)
            && self.machine.has_ancestors(ticket.session)
    }

    /// Returns true if no lock of the ticket's owner has waiters. Returns false without checking if
    /// the owner has many grants, because the full search is then cheaper.
    fn owner_has_no_waiters(&self, ticket: &Ticket) -> bool {
        let state = &self.machine.state;
        self.machine.owner_and_enclosing_grants(ticket.session, &ticket.owner).all(|grants| {
            let is_free = |name| {
                state.locks.get(name).is_none_or(|l: &Lock| l.queue.is_empty())
                    && !self.machine.has_reentering_tickets(name)
            };
            grants.len() <= 64 && grants.keys().all(is_free)
        })
    }

    /// Returns all tickets reachable from `starts`, and whether any of them waits for a lock held
    /// by the owner of the `new` ticket (step 1).
    fn reachable_tickets(
        &self,
        starts: &[TicketId],
        new: Option<(TicketId, &Ticket)>,
    ) -> (BTreeSet<TicketId>, bool) {
        let state = &self.machine.state;
        let own = new
            .iter()
            .flat_map(|(_, new)| self.machine.owner_and_enclosing_grants(new.session, &new.owner));
        let own: Vec<_> = own.collect();
        let mut seen: BTreeSet<TicketId> = starts.iter().copied().collect();
        let mut covered: BTreeMap<&Name, Option<QueuePosition>> = BTreeMap::new();
        let mut open = starts.to_vec();
        let mut back = false;
        while let Some(id) = open.pop() {
            let Some(ticket) = state.tickets.get(&id) else { continue };
            for (other, _) in self.machine.tickets_before_turn(ticket) {
                back |= new.is_some_and(|(start, _)| other == start);
                open.extend(seen.insert(other).then_some(other));
            }
            for (name, _, position) in ticket.positions(id) {
                let Some(lock) = state.locks.get(name) else { continue };
                back = back
                    || new.is_some_and(|(start, new)| id != start || self.can_wait_for_itself(new))
                        && own
                            .iter()
                            .filter_map(|grants| lock.holders.get_key_value(grants.get(name)?))
                            .any(|(token, held)| !self.is_being_revoked(name, *token, held));
                let (first, done) = match covered.insert(name, Some(position)) {
                    None => (true, None),
                    Some(done) => (false, done),
                };
                if done >= Some(position) {
                    covered.insert(name, done);
                    continue;
                }
                let from = done.map_or(Bound::Unbounded, Bound::Excluded);
                let ahead = lock.queue.range((from, Bound::Excluded(position)));
                open.extend(ahead.map(|(p, _)| p.ticket).filter(|t| seen.insert(*t)));
                if first {
                    let holders = lock.holders.iter();
                    let waiting = holders
                        .filter(|(token, held)| !self.is_being_revoked(name, **token, held))
                        .flat_map(|(token, held)| self.machine.tickets_of(name, *token, held));
                    open.extend(waiting.filter(|t| seen.insert(*t)));
                }
            }
        }
        seen.retain(|id| !self.depends_on_ending_grant(*id));
        (seen, back)
    }

    /// Returns the tickets that can never be granted, with the locks at which they are stuck (step
    /// 2).
    fn reduce_to_stuck(&self, tickets: BTreeSet<TicketId>) -> BTreeSet<(TicketId, &'a Name)> {
        let mut tickets = self.remove_grantable(tickets);
        // Usually the remaining tickets are already stuck; only rare orders of locks need more
        // passes.
        loop {
            let stuck = self.stuck_among(&tickets);
            let ids: BTreeSet<TicketId> = stuck.iter().map(|(id, _)| *id).collect();
            if ids.len() == tickets.len() {
                return stuck;
            }
            tickets = ids;
        }
    }

    /// Removes tickets that can be granted after those before them have released everything. Only
    /// the affected locks are checked again, so the cost of a chain is linear.
    fn remove_grantable(&self, mut tickets: BTreeSet<TicketId>) -> BTreeSet<TicketId> {
        let state = &self.machine.state;
        // The locks that each ticket still waits for, as far as known.
        let mut waits: BTreeMap<TicketId, BTreeSet<&'a Name>> = BTreeMap::new();
        for id in &tickets {
            let ticket = state.tickets.get(id).into_iter();
            let queued = ticket.flat_map(|ticket| ticket.positions(*id)).map(|(name, ..)| name);
            // No queue clears a wait for a turn, so such a ticket is left to `stuck_among`.
            let turns = self.turn_blockers(*id, &tickets).map(|(_, name)| name);
            waits.insert(*id, queued.chain(turns).collect());
        }
        let all: BTreeSet<&'a Name> = waits.values().flatten().copied().collect();
        let mut open = all.clone();
        while let Some(name) = open.pop_first() {
            let Some(lock) = state.locks.get(name) else { continue };
            let served = self.grantable_at(name, lock, &tickets, &mut waits);
            for id in &served {
                tickets.remove(id);
            }
            open.extend(served.into_iter().flat_map(|id| self.affected_locks(id, &all)));
        }
        tickets
    }

    /// Returns those of `tickets` that must end before ticket `id` gets its turn, with the lock.
    fn turn_blockers(
        &self,
        id: TicketId,
        tickets: &BTreeSet<TicketId>,
    ) -> impl Iterator<Item = (TicketId, &'a Name)> {
        let machine = self.machine;
        let ticket = machine.state.tickets.get(&id).into_iter();
        let before = ticket.flat_map(move |ticket| machine.tickets_before_turn(ticket));
        before.filter(move |(other, _)| tickets.contains(other))
    }

    /// Returns the tickets that can be granted at a lock now, and wait for no other lock.
    fn grantable_at(
        &self,
        name: &'a Name,
        lock: &'a Lock,
        tickets: &BTreeSet<TicketId>,
        waits: &mut BTreeMap<TicketId, BTreeSet<&'a Name>>,
    ) -> Vec<TicketId> {
        let mut taken = Occupancy::default();
        for (_, held) in self.waiting_holders(name, lock, tickets) {
            taken.add(held.mode);
        }
        let mut served = Vec::new();
        for (position, mode) in &lock.queue {
            let Some(left) = waits.get_mut(&position.ticket) else { continue };
            if !tickets.contains(&position.ticket) {
                continue;
            }
            if is_grantable_at_position(*position, *mode, taken) {
                left.remove(name);
                if left.is_empty() {
                    served.push(position.ticket);
                    continue;
                }
            }
            taken.add(*mode);
        }
        served
    }

    /// Returns the locks in `all` that the ticket waits for or that its owner holds.
    fn affected_locks(&self, id: TicketId, all: &BTreeSet<&'a Name>) -> Vec<&'a Name> {
        let state = &self.machine.state;
        let Some(ticket) = state.tickets.get(&id) else { return Vec::new() };
        let mut held: Vec<&'a Name> = Vec::new();
        for grants in self.machine.owner_and_enclosing_grants(ticket.session, &ticket.owner) {
            if grants.len() < all.len() {
                held.extend(grants.keys().filter_map(|name| all.get(name).copied()));
            } else {
                held.extend(all.iter().copied().filter(|name| grants.contains_key(*name)));
            }
        }
        held.into_iter().chain(ticket.positions(id).map(|(name, ..)| name)).collect()
    }

    /// Returns the tickets that could not be granted even if all other owners released everything.
    fn stuck_among(&self, tickets: &BTreeSet<TicketId>) -> BTreeSet<(TicketId, &'a Name)> {
        let state = &self.machine.state;
        let names: BTreeSet<&'a Name> = tickets
            .iter()
            .filter_map(|id| Some((*id, state.tickets.get(id)?)))
            .flat_map(|(id, ticket)| ticket.positions(id).map(|(name, _, _)| name))
            .collect();
        let mut stuck = BTreeSet::new();
        for id in tickets {
            stuck.extend(self.turn_blockers(*id, tickets).map(|(_, name)| (*id, name)));
        }
        for name in names {
            let Some(lock) = state.locks.get(name) else { continue };
            let mut taken = Occupancy::default();
            for (_, held) in self.waiting_holders(name, lock, tickets) {
                taken.add(held.mode);
            }
            for (position, mode) in &lock.queue {
                if !tickets.contains(&position.ticket) {
                    continue;
                }
                if !is_grantable_at_position(*position, *mode, taken) {
                    stuck.insert((position.ticket, name));
                } else if state.tickets.get(&position.ticket).is_some_and(|t| t.wants.len() == 1) {
                    // This ticket waits for no other lock, so it will be granted and then release
                    // everything. Without this shortcut, the reduction would need one pass for each
                    // waiter.
                    continue;
                }
                taken.add(*mode);
            }
        }
        stuck
    }

    /// Returns the shortest path from `start` through stuck tickets back to its owner.
    fn shortest_cycle(
        &self,
        start: TicketId,
        stuck: &BTreeSet<(TicketId, &'a Name)>,
    ) -> Option<Vec<CycleStep>> {
        let ids: BTreeSet<TicketId> = stuck.iter().map(|(id, _)| *id).collect();
        let mut came: BTreeMap<TicketId, (TicketId, &'a Name)> = BTreeMap::new();
        let mut open = VecDeque::from([start]);
        let mut visited = Visited::default();
        while let Some(id) = open.pop_front() {
            for (next, name) in self.blocking_tickets(id, &ids, stuck, &mut visited) {
                if next == start {
                    return Some(self.build_cycle_steps(start, id, name, &came));
                }
                if let std::collections::btree_map::Entry::Vacant(entry) = came.entry(next) {
                    entry.insert((id, name));
                    open.push_back(next);
                }
            }
        }
        None
    }

    /// Returns the stuck tickets that block ticket `id`, because their owners hold a lock at which
    /// it is stuck, or are ahead in its queue. Omits waiters returned by an earlier call.
    fn blocking_tickets(
        &self,
        id: TicketId,
        ids: &BTreeSet<TicketId>,
        stuck: &BTreeSet<(TicketId, &'a Name)>,
        visited: &mut Visited<'a>,
    ) -> Vec<(TicketId, &'a Name)> {
        let state = &self.machine.state;
        let Some(ticket) = state.tickets.get(&id) else { return Vec::new() };
        let mut found: Vec<_> = self.turn_blockers(id, ids).collect();
        for (name, mode, position) in ticket.positions(id) {
            let Some(lock) = state.locks.get(name).filter(|_| stuck.contains(&(id, name))) else {
                continue;
            };
            let lasting = || self.waiting_holders(name, lock, ids).collect();
            let holders = visited.holders.entry(name).or_insert_with(lasting).iter();
            let holders = holders.filter(|(_, held)| held.mode.conflicts(mode));
            // An upgrade does not wait for the grant that it converts.
            let itself = self.can_wait_for_itself(ticket);
            let holders =
                holders.filter(|(_, held)| !itself || held.owner_key() != ticket.owner_key());
            let holders = holders.flat_map(|(waiting, _)| waiting).copied();
            let holders = holders.filter(|other| itself || *other != id);
            let done = visited.queues.get(&(name, mode)).copied();
            visited.queues.insert((name, mode), done.map_or(position, |done| done.max(position)));
            let from = done.map_or(Bound::Unbounded, |done| Bound::Included(done.min(position)));
            let ahead = lock.queue.range((from, Bound::Excluded(position)));
            let ahead = ahead.filter(|(p, other)| ids.contains(&p.ticket) && other.conflicts(mode));
            found.extend(holders.map(|t| (t, name)));
            found.extend(ahead.map(|(p, _)| (p.ticket, name)));
        }
        found
    }

    /// Returns the holders of a lock that are waiting for any of `tickets`, except those whose
    /// grants are about to be revoked.
    fn waiting_holders(
        &self,
        name: &'a Name,
        lock: &'a Lock,
        tickets: &BTreeSet<TicketId>,
    ) -> impl Iterator<Item = (Vec<TicketId>, &'a HeldGrant)> {
        lock.holders
            .iter()
            .filter(|(token, held)| !self.is_being_revoked(name, **token, held))
            .map(|(token, held)| {
                let waiting = self.machine.tickets_of(name, *token, held);
                let waiting = waiting.filter(|id| tickets.contains(id));
                (waiting.collect::<Vec<_>>(), held)
            })
            .filter(|(waiting, _)| !waiting.is_empty())
    }

    /// Returns whether the ticket depends on a grant that is about to be revoked, in which case the
    /// ticket ends too.
    fn depends_on_ending_grant(&self, id: TicketId) -> bool {
        let state = &self.machine.state;
        let Some(ticket) = state.tickets.get(&id) else { return false };
        ticket.wants.iter().filter(|w| !w.status.is_ordinary()).any(|w| {
            let name = &w.want.lock;
            let held = self
                .machine
                .held_token(ticket.session, &ticket.owner, name)
                .and_then(|token| Some((token, self.machine.held(name, token)?)));
            held.is_some_and(|(token, held)| self.is_being_revoked(name, token, held))
        })
    }

    fn is_being_revoked(&self, name: &Name, token: Token, held: &HeldGrant) -> bool {
        held.wound.is_some()
            || (!self.victims.is_empty() && self.victims.contains(&(name.clone(), token)))
    }

    /// Reconstructs the steps of a cycle from the predecessors that the search recorded in `came`.
    fn build_cycle_steps(
        &self,
        start: TicketId,
        last: TicketId,
        at: &Name,
        came: &BTreeMap<TicketId, (TicketId, &'a Name)>,
    ) -> Vec<CycleStep> {
        let mut edges = vec![(last, at, start)];
        let mut id = last;
        while let Some((before, name)) = came.get(&id) {
            edges.push((*before, name, id));
            id = *before;
        }
        let step = |(from, name, to): &(TicketId, &Name, TicketId)| {
            let tickets = &self.machine.state.tickets;
            let from = tickets.get(from)?;
            let to = tickets.get(to)?;
            Some(CycleStep {
                waiter: from.owner.clone(),
                session: from.session,
                lock: (*name).clone(),
                holder: to.owner.clone(),
            })
        };
        edges.iter().rev().take(CYCLE_SHOWN_MAX).filter_map(step).collect()
    }
}
