//! Read-only views of the locks and sessions, as of the last applied log entry.

use std::ops::Bound;

use super::machine::LockMachine;
use super::page::{PAGE_BYTES, PageBudget, take_fitting};
use super::state::{HeldGrant, Lock, QueuePosition, TicketId, TicketLock, TicketStatus};
use super::{
    CycleStep, Delay, Holder, LockView, Mode, Outcome, SessionId, SessionView, Token, Waiter,
};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// Maximum number of holders in an outcome.
pub const HOLDERS_SHOWN_MAX: usize = 16;
/// Maximum number of holders in the view of one lock.
const VIEW_HOLDERS_MAX: usize = 1_000;
/// Byte limit for each of the holder and waiter lists in the view of one lock. Together, the two
/// lists fill a page.
const VIEW_BYTES: usize = PAGE_BYTES / 2;
/// Byte limit for each of a lock's holder and waiter lists when many locks are listed, so that a
/// single lock cannot fill the page.
const LISTED_BYTES: usize = PAGE_BYTES / 16;
/// Maximum number of steps in the wait-for graph.
pub const WAIT_GRAPH_MAX: usize = 10_000;
/// Maximum number of queue positions scanned to build the wait-for graph, which takes a few
/// milliseconds.
const SCAN_MAX: usize = 200_000;

/// Number of objects in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Open sessions.
    pub sessions: usize,
    /// Locks that are held, delayed or waited for.
    pub locks: usize,
    /// Grants.
    pub grants: usize,
    /// Waiting requests.
    pub tickets: usize,
    /// Saved outcomes of requests without a live session.
    pub remembered: usize,
    /// The largest fencing token issued so far.
    pub last_token: Token,
}

impl LockMachine {
    /// Returns the view of one lock, or `None` if it is free and has no waiters.
    ///
    /// # Limits
    /// Lists at most 1 000 holders, those with the smallest tokens, and about 256 KiB each of
    /// holders and waiters; the rest is only counted.
    pub fn get(&self, lock: &str) -> Option<LockView> {
        let (name, lock) = self.state.locks.get_key_value(lock)?;
        Some(self.lock_view(name, lock, VIEW_BYTES))
    }

    /// Returns whether any request waits for this lock.
    pub fn has_waiters(&self, lock: &Name) -> bool {
        self.awaited.contains(lock) || self.turn_waiters(lock).next().is_some()
    }

    /// Returns the locks with waiters, starting at `from`, sorted by name.
    fn locks_with_waiters(&self, from: Bound<&str>) -> impl Iterator<Item = &Name> {
        let range = (from, Bound::Unbounded);
        let mut queued = self.awaited.range::<str, _>(range).peekable();
        let entered = self.reentering.range::<str, _>(range).map(|(name, _)| name);
        let mut others = entered
            .filter(|name| !self.awaited.contains(*name) && self.has_waiters(name))
            .peekable();
        std::iter::from_fn(move || {
            let other = others.next_if(|other| queued.peek().is_none_or(|next| other < next));
            other.or_else(|| queued.next())
        })
    }

    /// Returns the locks with this `prefix` after `after`, sorted by name, and whether there are
    /// more. With `waiting`, only locks with waiters are listed.
    ///
    /// # Limits
    /// A page ends early, with `true`, before it exceeds about [`PAGE_BYTES`]. Each lock lists
    /// about 32 KiB each of holders and waiters; the rest is only counted.
    pub fn list(
        &self,
        prefix: &str,
        waiting: bool,
        after: Option<&Name>,
        limit: usize,
    ) -> (Vec<LockView>, bool) {
        let from = match after.map(Name::as_str) {
            Some(after) if after >= prefix => Bound::Excluded(after),
            _ => Bound::Included(prefix),
        };
        let mut items = Vec::new();
        let mut budget = PageBudget::new(PAGE_BYTES);
        let locks = &self.state.locks;
        let range: Box<dyn Iterator<Item = (&Name, &Lock)>> = if waiting {
            // Use the index: few of a million locks may have waiters, and a scan would block all
            // requests.
            Box::new(self.locks_with_waiters(from).filter_map(|name| locks.get_key_value(name)))
        } else {
            Box::new(locks.range_from::<str>(from))
        };
        for (name, lock) in range.take_while(|(name, _)| name.as_str().starts_with(prefix)) {
            if items.len() >= limit {
                return (items, true);
            }
            let view = self.lock_view(name, lock, LISTED_BYTES);
            if !budget.try_reserve(&view) {
                return (items, true);
            }
            items.push(view);
        }
        (items, false)
    }

    /// Returns the holder if this token holds the lock. If the grant is wounded, its expiry is
    /// capped at the grace period.
    pub fn validate(&self, lock: &str, token: Token) -> Option<Holder> {
        let (name, lock) = self.state.locks.get_key_value(lock)?;
        let holder = self.holder_view(name, token, lock.holders.get(&token)?);
        let expires_in_ms =
            self.cap_lease_to_wound_grace(name.as_str(), token, holder.expires_in_ms);
        Some(Holder { expires_in_ms, ..holder })
    }

    /// Returns the wait-for graph, and whether there is more. A waiter that is blocked by holders
    /// waits for them; one further back in the queue waits for the nearest incompatible waiter
    /// ahead.
    ///
    /// # Limits
    /// The result has at most [`WAIT_GRAPH_MAX`] steps and about [`PAGE_BYTES`], and the scan stops
    /// after a few milliseconds. The longest waiting requests come first.
    pub fn wait_graph(&self) -> (Vec<CycleStep>, bool) {
        let mut steps = Vec::new();
        let mut budget = PageBudget::new(PAGE_BYTES);
        let mut looks = 0;
        for (id, ticket) in &self.state.tickets {
            let mut add = |lock: &Name, holder: &Name| {
                let step = CycleStep {
                    waiter: ticket.owner.clone(),
                    session: ticket.session,
                    lock: lock.clone(),
                    holder: holder.clone(),
                };
                let fits = steps.len() < WAIT_GRAPH_MAX && budget.try_reserve(&step);
                steps.extend(fits.then_some(step));
                fits
            };
            for want in ticket.reentered() {
                let levels = self.blocking_level_views(ticket.owner_key(), want);
                if !levels.iter().all(|level| add(&want.lock, &level.owner)) {
                    return (steps, true);
                }
            }
            for (name, mode, position) in ticket.positions(*id) {
                let Some(lock) = self.state.locks.get(name) else { continue };
                if self.is_grantable_at(name, position) {
                    continue;
                }
                let ahead = self.nearest_conflicting_waiter(lock, position, mode, &mut looks);
                if looks > SCAN_MAX {
                    return (steps, true);
                }
                let holders = lock
                    .holders
                    .values()
                    .filter(|h| {
                        ahead.is_none()
                            && h.mode.conflicts(mode)
                            && h.owner_key() != ticket.owner_key()
                    })
                    .map(|h| &h.owner);
                if !ahead.into_iter().chain(holders).all(|holder| add(name, holder)) {
                    return (steps, true);
                }
            }
        }
        (steps, false)
    }

    /// Returns the live sessions with an id above `after`, and whether there are more.
    ///
    /// # Limits
    /// A page ends early, with `true`, before it exceeds about [`PAGE_BYTES`].
    pub fn sessions(&self, after: SessionId, limit: usize) -> (Vec<SessionView>, bool) {
        let above = self.state.sessions.range_from(Bound::Excluded(&after));
        let views = above.take(limit).map(|(id, session)| SessionView {
            session: *id,
            owner: session.owner.clone(),
            meta: session.meta.clone(),
            ttl_ms: session.ttl_ms,
            expires_in_ms: self.lease_left(*id),
            grants: saturating_u32(session.held),
            // A request that only waits for its turn has no queue position.
            tickets: saturating_u32(session.positions.max(session.tickets.len())),
        });
        let items = take_fitting(views, PAGE_BYTES);
        let last = items.last().map_or(after, |view| view.session);
        let mut rest = self.state.sessions.range_from(Bound::Excluded(&last));
        (items, rest.next().is_some())
    }

    /// Returns the number of objects in the state.
    pub fn counts(&self) -> Counts {
        Counts {
            sessions: self.state.sessions.len(),
            locks: self.state.locks.len(),
            grants: self.grants,
            tickets: self.state.tickets.len(),
            remembered: self.state.remembered.len(),
            last_token: self.state.last_token,
        }
    }

    /// Returns the view of a lock, whose holder and waiter lists are each limited to `bytes`.
    fn lock_view(&self, name: &Name, lock: &Lock, bytes: usize) -> LockView {
        let holders = lock.holders.iter().map(|(token, held)| self.holder_view(name, *token, held));
        let holders = take_fitting(holders.take(VIEW_HOLDERS_MAX), bytes);
        let turns: Vec<TicketId> = self.turn_waiters(name).collect();
        let total = turns.len() + lock.queue.len();
        let all = turns.into_iter().chain(lock.queue.keys().map(|position| position.ticket));
        let waiters = all.zip(1_u32..).filter_map(|(id, at)| self.waiter_view(name, id, at));
        let waiters = take_fitting(waiters, bytes);
        LockView {
            name: name.clone(),
            mode: lock.holders.values().next().map(|held| held.mode),
            more_holders: saturating_u32(lock.holders.len().saturating_sub(holders.len())),
            more_waiters: saturating_u32(total.saturating_sub(waiters.len())),
            holders,
            waiters,
            delay: self.delay_view(lock),
        }
    }

    /// Returns the view of a grant.
    pub(super) fn holder_view(&self, lock: &Name, token: Token, held: &HeldGrant) -> Holder {
        let mut lease = self.lease_left(held.session);
        if held.count > 1 && self.format.has(Replay::Levels) {
            lease =
                self.reentrants(lock, token).map(|id| self.lease_left(id)).fold(lease, u64::max);
        }
        let hold = held.hold_until_ms.map(|until| self.time_left(until));
        Holder {
            owner: held.owner.clone(),
            session: held.session,
            mode: held.mode,
            token,
            count: held.count,
            expires_in_ms: hold.map_or(lease, |hold| hold.min(lease)),
        }
    }

    fn waiter_view(&self, name: &Name, id: TicketId, position: u32) -> Option<Waiter> {
        let ticket = self.state.tickets.get(&id)?;
        let own = ticket.wants.iter().find(|w| w.want.lock == *name)?;
        let group = ticket.wants.iter().map(|w| &w.want.lock).filter(|other| *other != name);
        Some(Waiter {
            owner: ticket.owner.clone(),
            session: ticket.session,
            mode: own.want.mode,
            position,
            waiting_ms: self.state.now_ms.saturating_sub(ticket.since_ms),
            group: group.cloned().collect(),
            upgrade: own.status == TicketStatus::Upgrade,
        })
    }

    fn delay_view(&self, lock: &Lock) -> Option<Delay> {
        let lost = lock.lost.values().max_by_key(|lost| lost.until_ms)?;
        Some(Delay {
            remaining_ms: lost.until_ms.saturating_sub(self.state.now_ms),
            reason: lost.reason.clone(),
        })
    }

    /// Returns the time until the lease of `session` expires.
    pub(crate) fn lease_left(&self, session: SessionId) -> u64 {
        self.state.sessions.get(&session).map_or(0, |s| self.time_left(s.expires_at_ms))
    }

    /// Returns the time until a deadline, allowing for the grace period of a new term.
    fn time_left(&self, until_ms: u64) -> u64 {
        until_ms.max(self.state.no_expiry_before_ms).saturating_sub(self.state.now_ms)
    }

    /// Returns the nearest waiter ahead in the queue that is incompatible with `mode`; counts the
    /// scanned positions.
    fn nearest_conflicting_waiter(
        &self,
        lock: &Lock,
        position: QueuePosition,
        mode: Mode,
        looks: &mut usize,
    ) -> Option<&Name> {
        let mut ahead = lock.queue.range(..position).rev().inspect(|_| *looks += 1);
        let (ahead, _) = ahead.find(|(_, m)| m.conflicts(mode))?;
        self.state.tickets.get(&ahead.ticket).map(|ticket| &ticket.owner)
    }

    /// Builds the `NotHolder` outcome for a caller that does not hold the grant it named. The
    /// outcome lists the lock's first few holders.
    pub(super) fn not_holder_outcome(&self, name: &Name) -> Outcome {
        Outcome::NotHolder { current: self.truncated_holder_list(name) }
    }

    pub(super) fn truncated_holder_list(&self, name: &Name) -> Vec<Holder> {
        let holders = self.state.locks.get(name).into_iter().flat_map(|lock| &lock.holders);
        let first = holders.take(HOLDERS_SHOWN_MAX);
        first.map(|(token, held)| self.holder_view(name, *token, held)).collect()
    }

    /// Returns the current outcome of a waiting request.
    pub(super) fn queued(&self, id: TicketId) -> Outcome {
        let position = self.position(id);
        let Some(ticket) = self.state.tickets.get(&id) else {
            return Outcome::Queued { position, blockers: Vec::new() };
        };
        let session = ticket.session;
        let blockers = self.blocking_holders(ticket.owner_key(), &ticket.wants);
        if ticket.is_take() {
            let ttl_ms = self.state.sessions.get(&session).map_or(0, |session| session.ttl_ms);
            return Outcome::Waits { session, ttl_ms, position, blockers };
        }
        Outcome::Queued { position, blockers }
    }

    /// Builds the `WouldBlock` outcome for a request that cannot be granted now and is not allowed
    /// to wait.
    pub(super) fn would_block_outcome(
        &self,
        session: SessionId,
        owner: &Name,
        wants: &[TicketLock],
    ) -> Outcome {
        let holders = self.blocking_holders((session, owner), wants);
        let delays = wants.iter().filter_map(|w| self.state.locks.get(&w.want.lock));
        let delay = delays.filter_map(|lock| self.delay_view(lock)).max_by_key(|d| d.remaining_ms);
        let delay = if holders.is_empty() { delay } else { None };
        Outcome::WouldBlock { holders, delay }
    }

    /// Returns the first few holders that block a request.
    fn blocking_holders(&self, who: (SessionId, &Name), wants: &[TicketLock]) -> Vec<Holder> {
        let mut found = Vec::new();
        for TicketLock { want, status } in wants {
            if *status == TicketStatus::Held {
                found.extend(self.blocking_level_views(who, want));
            } else if let Some(lock) = self.state.locks.get(&want.lock) {
                let blocking = (lock.holders.iter())
                    .filter(|(_, held)| held.mode.conflicts(want.mode) && held.owner_key() != who)
                    .take(HOLDERS_SHOWN_MAX.saturating_sub(found.len()))
                    .map(|(token, held)| self.holder_view(&want.lock, *token, held));
                found.extend(blocking);
            }
        }
        found.truncate(HOLDERS_SHOWN_MAX);
        found
    }

    /// Returns the ticket's position, starting at 1, in the first queue where it is not at the
    /// head. Those that wait for their turn come before the queue.
    pub(super) fn position(&self, id: TicketId) -> u32 {
        let Some(ticket) = self.state.tickets.get(&id) else { return 1 };
        (ticket.wants.iter())
            .filter_map(|TicketLock { want, status }| {
                let mut turns = self.turn_waiters(&want.lock);
                let ahead = match status.position(id) {
                    Some(own) => {
                        turns.count() + self.state.locks.get(&want.lock)?.queue.range(..own).count()
                    }
                    None => turns.position(|other| other == id)?,
                };
                u32::try_from(ahead + 1).ok()
            })
            .find(|position| *position > 1)
            .unwrap_or(1)
    }
}

fn saturating_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
