//! Views of the reference model's state.

use dsync_core::lock::{Delay, Holder, LockView, Outcome, SessionView, Waiter};
use dsync_core::protocol::name::Name;

use super::{HeldGrant, Reference, Standing, Ticket, modes_conflict};

impl Reference {
    fn time_left(&self, until: u64) -> u64 {
        until.max(self.no_expiry_before).saturating_sub(self.now)
    }

    fn holder(&self, held: &HeldGrant) -> Holder {
        let levels = held.levels().into_iter().filter_map(|id| self.session(id));
        let lease = levels.map(|s| self.time_left(s.expires)).max().unwrap_or(0);
        Holder {
            owner: held.owner.clone(),
            session: held.session,
            mode: held.mode,
            token: held.token,
            count: held.count,
            expires_in_ms: held.hold_until.map_or(lease, |until| lease.min(self.time_left(until))),
        }
    }

    fn grants_of_lock(&self, lock: &Name) -> Vec<&HeldGrant> {
        let mut held: Vec<&HeldGrant> = self.grants.iter().filter(|g| g.lock == *lock).collect();
        held.sort_by_key(|g| g.token);
        held
    }

    pub(super) fn holders(&self, lock: &Name) -> Vec<Holder> {
        self.grants_of_lock(lock).into_iter().take(16).map(|g| self.holder(g)).collect()
    }

    pub(super) fn not_holder_outcome(&self, lock: &Name) -> Outcome {
        Outcome::NotHolder { current: self.holders(lock) }
    }

    fn blockers(&self, ticket: &Ticket) -> Vec<Holder> {
        let mut found = Vec::new();
        for (want, standing) in &ticket.wants {
            if *standing == Standing::Held {
                for session in self.blocking_levels(ticket, want) {
                    let grant = self.holder(self.reenterable_grant(ticket, &want.lock).unwrap());
                    let owner = self.session(session).unwrap().owner.clone();
                    found.push(Holder { owner, session, ..grant });
                }
                continue;
            }
            for g in self.grants_of_lock(&want.lock) {
                let own = g.session == ticket.session && g.owner == ticket.owner;
                if !own && modes_conflict(g.mode, want.mode) {
                    found.push(self.holder(g));
                }
            }
        }
        found.truncate(16);
        found
    }

    pub(super) fn queue(&self, lock: &Name) -> Vec<&Ticket> {
        let mut queue: Vec<(bool, &Ticket)> = Vec::new();
        for ticket in &self.tickets {
            for (want, standing) in &ticket.wants {
                if want.lock == *lock && *standing != Standing::Held {
                    queue.push((*standing != Standing::Upgrade, ticket));
                }
            }
        }
        queue.sort_by_key(|(ordinary, ticket)| (*ordinary, ticket.id));
        queue.into_iter().map(|(_, ticket)| ticket).collect()
    }

    /// Returns the requests that wait for their turn at a lock, followed by its queue.
    fn waiters(&self, lock: &Name) -> Vec<&Ticket> {
        let waits_for_turn = |ticket: &&Ticket| {
            let mut wants = ticket.wants.iter();
            wants.any(|(want, standing)| {
                want.lock == *lock
                    && *standing == Standing::Held
                    && !self.blocking_levels(ticket, want).is_empty()
            })
        };
        self.tickets.iter().filter(waits_for_turn).chain(self.queue(lock)).collect()
    }

    pub(super) fn queued(&self, ticket: &Ticket) -> Outcome {
        let mut position = 1;
        for (want, _) in &ticket.wants {
            let ahead =
                self.waiters(&want.lock).iter().position(|t| t.id == ticket.id).unwrap_or(0);
            if ahead > 0 {
                position = u32::try_from(ahead + 1).unwrap();
                break;
            }
        }
        let blockers = self.blockers(ticket);
        if ticket.is_take() {
            let session = ticket.session;
            let ttl_ms = self.session(ticket.session).unwrap().ttl;
            return Outcome::Waits { session, ttl_ms, position, blockers };
        }
        Outcome::Queued { position, blockers }
    }

    fn lock_delay(&self, lock: &Name) -> Option<Delay> {
        let mut lost: Vec<_> = self.lost.iter().filter(|l| l.lock == *lock).collect();
        lost.sort_by_key(|l| (l.until, l.token));
        let last = lost.last()?;
        let remaining_ms = last.until - self.now;
        Some(Delay { remaining_ms, reason: last.reason.clone() })
    }

    pub(super) fn would_block_outcome(&self, ticket: &Ticket) -> Outcome {
        let holders = self.blockers(ticket);
        let delays = ticket.wants.iter().filter_map(|(w, _)| self.lock_delay(&w.lock));
        let delay = delays.max_by_key(|d| d.remaining_ms).filter(|_| holders.is_empty());
        Outcome::WouldBlock { holders, delay }
    }

    /// Returns every lock that is held, delayed or waited for, sorted by name.
    pub(crate) fn locks(&self) -> Vec<LockView> {
        let mut names: Vec<Name> = self.grants.iter().map(|g| g.lock.clone()).collect();
        names.extend(self.lost.iter().map(|l| l.lock.clone()));
        for ticket in &self.tickets {
            let queued = ticket.wants.iter().filter(|(_, s)| *s != Standing::Held);
            names.extend(queued.map(|(w, _)| w.lock.clone()));
        }
        names.sort();
        names.dedup();
        names.iter().map(|name| self.lock(name)).collect()
    }

    fn lock(&self, name: &Name) -> LockView {
        let waiter = |(at, ticket): (usize, &&Ticket)| {
            let (want, standing) =
                ticket.wants.iter().find(|(w, _)| w.lock == *name).cloned().unwrap();
            Waiter {
                owner: ticket.owner.clone(),
                session: ticket.session,
                mode: want.mode,
                position: u32::try_from(at + 1).unwrap(),
                waiting_ms: self.now - ticket.since,
                group: ticket
                    .wants
                    .iter()
                    .map(|(w, _)| w.lock.clone())
                    .filter(|lock| lock != name)
                    .collect(),
                upgrade: standing == Standing::Upgrade,
            }
        };
        LockView {
            name: name.clone(),
            mode: self.grants_of_lock(name).first().map(|g| g.mode),
            holders: self.grants_of_lock(name).into_iter().map(|g| self.holder(g)).collect(),
            waiters: self.waiters(name).iter().enumerate().map(waiter).collect(),
            delay: self.lock_delay(name),
            more_holders: 0,
            more_waiters: 0,
        }
    }

    /// Returns every live session, sorted by id.
    pub(crate) fn sessions(&self) -> Vec<SessionView> {
        let count = |n: usize| u32::try_from(n).unwrap();
        let mut views: Vec<SessionView> = self
            .sessions
            .iter()
            .map(|s| SessionView {
                session: s.id,
                owner: s.owner.clone(),
                meta: s.meta.clone(),
                ttl_ms: s.ttl,
                expires_in_ms: self.time_left(s.expires),
                grants: count(self.grants.iter().filter(|g| g.session == s.id).count()),
                tickets: count(
                    self.tickets
                        .iter()
                        .filter(|t| t.session == s.id)
                        .map(|t| {
                            t.wants.iter().filter(|(_, s)| *s != Standing::Held).count().max(1)
                        })
                        .sum(),
                ),
            })
            .collect();
        views.sort_by_key(|s| s.session);
        views
    }
}
