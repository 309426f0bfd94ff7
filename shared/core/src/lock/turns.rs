//! Mutual exclusion among the commands that are nested in one grant (`nested_owners.rs`).
//!
//! A command enters a grant once all its levels belong to enclosing commands. So siblings, such as
//! the jobs of `make -j`, take turns, unless both only ask to share the lock. A grant of permits is
//! not divided: one sibling at a time uses it.
//!
//! A command that waits for its turn has no position in the lock's queue, because the waiters there
//! cannot be granted before it ends. Of the commands that can enter, the oldest request goes first.

use std::collections::BTreeSet;

use super::machine::{LockMachine, Step};
use super::nested_owners::Nesting;
use super::state::{Ticket, TicketId, TicketLock, TicketStatus};
use super::{Grant, Holder, LINE_MAX, LockSpec, Mode, Outcome, SessionId, Token};
use crate::migrate::Replay;
use crate::protocol::name::Name;

impl LockMachine {
    /// Returns the grant that an owner would enter, and the levels that must end before it can,
    /// oldest first. Returns `None` if the owner does not have to take turns.
    fn contested_grant(
        &self,
        (session, owner): (SessionId, &Name),
        want: &LockSpec,
    ) -> Option<(Token, Vec<SessionId>)> {
        if !self.format.has(Replay::NestedTurns) {
            return None;
        }
        let line = &self.state.nesting.get(&session).filter(|own| own.has_ancestors())?.ancestors;
        let token = self.held_token(session, owner, &want.lock)?;
        let mode = self.held(&want.lock, token)?.mode;
        if mode == Mode::Shared || !mode.covers(want.mode) {
            return None;
        }
        let mut enclosing: BTreeSet<u128> = line.iter().copied().collect();
        let levels: BTreeSet<SessionId> = self.levels(&want.lock, token).collect();
        let mut blocking = Vec::new();
        for level in levels.into_iter().rev() {
            let Some(other) = self.state.nesting.get(&level) else { continue };
            if other.own_id().is_none_or(|id| enclosing.contains(&id)) {
                // A full line may have lost its outermost ids, which enclosing levels still have.
                if line.len() == LINE_MAX {
                    enclosing.extend(&other.ancestors);
                }
            } else if want.mode != Mode::Shared || other.sharing.get(&want.lock) != Some(&token) {
                blocking.push(level);
            }
        }
        blocking.reverse();
        Some((token, blocking))
    }

    /// Returns the levels that keep an owner from entering the grant of an enclosing command.
    pub(super) fn blocking_levels(
        &self,
        who: (SessionId, &Name),
        want: &LockSpec,
    ) -> Vec<SessionId> {
        self.contested_grant(who, want).map_or_default(|(_, levels)| levels)
    }

    /// Returns the [blocking levels](Self::blocking_levels) as holders of the lock.
    pub(super) fn blocking_level_views(
        &self,
        who: (SessionId, &Name),
        want: &LockSpec,
    ) -> Vec<Holder> {
        let Some((token, levels)) = self.contested_grant(who, want) else { return Vec::new() };
        let Some(held) = self.held(&want.lock, token) else { return Vec::new() };
        let grant = self.holder_view(&want.lock, token, held);
        let view = |session| {
            let owner = self.state.sessions.get(&session)?.owner.clone();
            Some(Holder { owner, session, ..grant })
        };
        levels.into_iter().filter_map(view).collect()
    }

    /// Returns whether no sibling keeps an owner from entering any of these locks.
    pub(super) fn has_turn(&self, who: (SessionId, &Name), wants: &[TicketLock]) -> bool {
        wants.iter().all(|w| self.blocking_levels(who, &w.want).is_empty())
    }

    /// Returns the waiting requests that must end before `ticket` gets its turn, each with the lock
    /// at which it is in the way.
    pub(super) fn tickets_before_turn<'a>(
        &'a self,
        ticket: &'a Ticket,
    ) -> impl Iterator<Item = (TicketId, &'a Name)> {
        ticket.reentered().flat_map(move |want| {
            let levels = self.blocking_levels(ticket.owner_key(), want).into_iter();
            let ids = levels.filter_map(|level| self.state.nesting.get(&level)?.own_id());
            ids.flat_map(|id| self.tickets_with_command_id(id)).map(|id| (id, &want.lock))
        })
    }

    /// Records that a session has entered an exclusive grant only to share the lock.
    pub(super) fn record_sharing(&mut self, session: SessionId, want: &LockSpec, grant: &Grant) {
        if (want.mode, grant.mode) == (Mode::Shared, Mode::Exclusive)
            && self.format.has(Replay::NestedTurns)
            && let Some(nesting) = self.state.nesting.get_mut(&session)
            && nesting.has_ancestors()
        {
            nesting.sharing.insert(want.lock.clone(), grant.token);
        }
    }

    /// Refuses a conversion to exclusive while siblings share the grant. The request has only the
    /// token, so it is not known which of them would have to wait for the others.
    pub(super) fn refuse_if_shared_by_siblings(
        &self,
        lock: &Name,
        token: Token,
    ) -> Option<Outcome> {
        if !self.format.has(Replay::NestedTurns) {
            return None;
        }
        let levels = || self.levels(lock, token).filter_map(|id| self.state.nesting.get(&id));
        let deepest = &levels().max_by_key(|level| level.ancestors.len())?.ancestors;
        let mut ids = levels().filter_map(Nesting::own_id);
        // A full line may have lost the ids of enclosing levels.
        (deepest.len() < LINE_MAX && ids.any(|id| !deepest.contains(&id))).then(|| {
            Outcome::Invalid(format!(
                "parallel commands share lock {:?} under one token: release it, and acquire it \
                 exclusively",
                lock.as_str(),
            ))
        })
    }

    /// Makes all levels of a grant exclusive, because any of them may have asked for a conversion.
    pub(super) fn end_sharing(&mut self, step: &mut Step, lock: &Name, token: Token) {
        for level in self.levels(lock, token).collect::<Vec<_>>() {
            let nesting = self.state.nesting.get_mut(&level);
            if nesting.and_then(|nesting| nesting.sharing.remove(lock)).is_some() {
                self.schedule_recheck_for_level_change(step, level, lock);
            }
        }
    }

    /// Returns the waiting requests that will re-enter a lock, oldest first.
    pub(super) fn reentering_tickets(&self, lock: &Name) -> impl Iterator<Item = TicketId> {
        let tickets = self.reentering.get(lock).filter(|_| self.format.has(Replay::NestedTurns));
        tickets.into_iter().flatten().copied()
    }

    /// Returns whether any waiting request will re-enter a lock.
    pub(super) fn has_reentering_tickets(&self, lock: &Name) -> bool {
        self.reentering_tickets(lock).next().is_some()
    }

    /// Returns the requests that wait for their turn at a lock, oldest first.
    pub(super) fn turn_waiters(&self, lock: &Name) -> impl Iterator<Item = TicketId> {
        self.reentering_tickets(lock).filter(move |id| {
            self.state.tickets.get(id).is_some_and(|ticket| {
                let mut wants = ticket.reentered().filter(|want| want.lock == *lock);
                wants.any(|want| !self.blocking_levels(ticket.owner_key(), want).is_empty())
            })
        })
    }

    /// Returns how many of a lock's first waiters wait for their turn, and not in its queue.
    #[doc(hidden)]
    pub fn turn_waiter_count(&self, lock: &Name) -> usize {
        self.turn_waiters(lock).count()
    }
}

impl Ticket {
    /// Returns the locks that the ticket will re-enter.
    pub(super) fn reentered(&self) -> impl Iterator<Item = &LockSpec> {
        self.wants.iter().filter(|w| w.status == TicketStatus::Held).map(|w| &w.want)
    }
}
