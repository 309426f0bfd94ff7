//! Implements the wait queues of locks in the reference model.

use dsync_core::lock::{
    EventKind, Grant, LockSpec, Mode, Outcome, Policy, RequestKey, SessionId, Token,
};
use dsync_core::protocol::name::Name;

use super::{HeldGrant, Kind, Reference, Standing, Ticket, are_compatible, modes_conflict};

impl Ticket {
    fn queued_mode(&self, lock: &Name) -> Option<(Mode, Standing)> {
        let found = self.wants.iter().find(|(w, _)| w.lock == *lock);
        found.map(|(w, s)| (w.mode, *s)).filter(|(_, s)| *s != Standing::Held)
    }

    /// Returns whether the ticket belongs to a `Take` request.
    pub(super) fn is_take(&self) -> bool {
        self.kind == Kind::Take
            || matches!(self.key, RequestKey::Detached(_))
                && self.wants.iter().all(|(_, standing)| *standing != Standing::Upgrade)
    }

    fn is_ahead_of(&self, other: &Self, lock: &Name) -> bool {
        let (Some((_, mine)), Some((_, theirs))) =
            (self.queued_mode(lock), other.queued_mode(lock))
        else {
            return false;
        };
        (mine != Standing::Upgrade, self.id) < (theirs != Standing::Upgrade, other.id)
    }
}

impl Reference {
    /// Returns the modes that a ticket must be compatible with at a lock: those of the holders, the
    /// lost grants and the waiters ahead.
    fn modes_ahead(&self, lock: &Name, ticket: &Ticket) -> Vec<Mode> {
        let upgrade = ticket.queued_mode(lock).is_some_and(|(_, s)| s == Standing::Upgrade);
        let own = |g: &HeldGrant| upgrade && g.session == ticket.session && g.owner == ticket.owner;
        let holders = self.grants.iter().filter(|g| g.lock == *lock && !own(g)).map(|g| g.mode);
        let lost = self.lost.iter().filter(|l| l.lock == *lock).map(|l| l.mode);
        let ahead = self.tickets.iter().filter(|t| t.is_ahead_of(ticket, lock));
        let ahead = ahead.filter_map(|t| Some(t.queued_mode(lock)?.0));
        holders.chain(lost).chain(ahead).collect()
    }

    pub(super) fn is_grantable(&self, ticket: &Ticket) -> bool {
        ticket.wants.iter().filter(|(_, s)| *s != Standing::Held).all(|(want, _)| {
            let mut modes = self.modes_ahead(&want.lock, ticket);
            modes.push(want.mode);
            are_compatible(&modes)
        })
    }

    /// Grants waiting requests in rounds, because a refused request frees its queue positions for
    /// the next round.
    pub(super) fn serve(&mut self) {
        loop {
            let is_clear = |t: &&Ticket| self.is_grantable(t) && self.has_turn(t);
            let clear: Vec<_> = self.tickets.iter().filter(is_clear).cloned().collect();
            if clear.is_empty() {
                return;
            }
            for ticket in clear {
                // A sibling may have entered earlier in this round.
                if !self.has_turn(&ticket) {
                    continue;
                }
                self.tickets.retain(|t| t.id != ticket.id);
                let ticket = self.with_reentrant_locks(&ticket);
                let outcome =
                    self.refuse_if_reentry_lost(&ticket).unwrap_or_else(|| self.grant_all(&ticket));
                let outcome = match outcome {
                    Outcome::Granted(all) if ticket.is_take() || ticket.kind == Kind::Short => {
                        self.taken_outcome(ticket.session, all)
                    }
                    outcome => outcome,
                };
                self.lost_something.push(ticket.session);
                self.record_ticket_outcome(&ticket, outcome);
            }
        }
    }

    pub(super) fn grant_all(&mut self, ticket: &Ticket) -> Outcome {
        let mut grants = Vec::new();
        for (want, standing) in &ticket.wants {
            match standing {
                Standing::Queued => grants.push(self.grant(ticket, want)),
                Standing::Held => grants.push(self.reenter_grant(ticket, want)),
                Standing::Upgrade => {
                    let session = ticket.session;
                    let owner = &ticket.owner;
                    let held = self.find_grant_of_owner(session, owner, &want.lock).unwrap();
                    if self.is_shared_by_siblings(held) {
                        return Outcome::Invalid(String::new());
                    }
                    return Outcome::Converted(self.upgrade(&want.lock, held.token));
                }
            }
        }
        Outcome::Granted(grants)
    }

    fn grant(&mut self, ticket: &Ticket, want: &LockSpec) -> Grant {
        self.last_token += 1;
        let token = Token(self.last_token);
        self.grants.push(HeldGrant {
            lock: want.lock.clone(),
            token,
            session: ticket.session,
            owner: ticket.owner.clone(),
            mode: want.mode,
            count: 1,
            age: ticket.age,
            hold_until: (ticket.max_hold > 0).then_some(self.now + ticket.max_hold),
            wound: None,
            preemptible: ticket.wounds,
            sharers: Vec::new(),
            guests: Vec::new(),
            expired: Vec::new(),
            renewed: false,
        });
        let grant = Grant { lock: want.lock.clone(), mode: want.mode, token, count: 1 };
        let owner = ticket.owner.clone();
        let session = ticket.session;
        self.emit_event(EventKind::Granted { grant: grant.clone(), owner, session });
        grant
    }

    pub(super) fn upgrade(&mut self, lock: &Name, token: Token) -> Grant {
        self.last_token += 1;
        let new = Token(self.last_token);
        let held = self.find_grant_mut(lock, token).unwrap();
        held.token = new;
        held.sharers.clear();
        held.mode = Mode::Exclusive;
        let owner = held.owner.clone();
        let session = held.session;
        let count = held.count;
        let grant = Grant { lock: lock.clone(), mode: Mode::Exclusive, token: new, count };
        self.emit_event(EventKind::Granted { grant: grant.clone(), owner, session });
        grant
    }

    pub(super) fn settle_ticket(&mut self, id: u64, outcome: Outcome) {
        let Some(place) = self.tickets.iter().position(|t| t.id == id) else { return };
        let ticket = self.tickets.remove(place);
        self.lost_something.push(ticket.session);
        self.record_ticket_outcome(&ticket, outcome);
    }

    fn record_ticket_outcome(&mut self, ticket: &Ticket, outcome: Outcome) {
        self.applied.settled.push((ticket.key, outcome.clone()));
        self.save_if_known(ticket.key, outcome);
    }

    pub(super) fn wait(&mut self, mut ticket: Ticket, policy: Policy) -> Outcome {
        let blocked: Vec<LockSpec> = ticket.wants.iter().map(|(w, _)| w.clone()).collect();
        let mut victims = Vec::new();
        for want in blocked {
            let mut alone = ticket.clone();
            alone.id = u64::MAX;
            alone.wants.retain(|(w, s)| w.lock == want.lock && *s != Standing::Held);
            if self.is_grantable(&alone) {
                continue;
            }
            match policy {
                Policy::Detect => {}
                Policy::WaitDie => {
                    if let Some(by) = self.find_older_blocker(&want, &ticket) {
                        return Outcome::Wounded { lock: want.lock, by };
                    }
                }
                Policy::WoundWait => victims.extend(self.select_wound_victims(&want, &ticket)),
            }
        }
        self.last_ticket += 1;
        ticket.id = self.last_ticket;
        self.tickets.push(ticket.clone());
        if self.stuck_tickets(&victims).iter().any(|t| t.id == ticket.id) {
            self.tickets.pop();
            self.lost_something.push(ticket.session);
            self.emit_event(EventKind::Deadlock(Vec::new()));
            return Outcome::Deadlock(Vec::new());
        }
        if ticket.until <= self.now {
            self.tickets.pop();
            self.lost_something.push(ticket.session);
            return self.would_block_outcome(&ticket);
        }
        victims.sort();
        for (lock, token) in victims {
            self.wound_grant(&lock, token, &ticket);
        }
        self.queued(&ticket)
    }

    fn find_older_blocker(&self, want: &LockSpec, ticket: &Ticket) -> Option<Name> {
        let mut holders: Vec<&HeldGrant> =
            self.grants.iter().filter(|g| g.lock == want.lock).collect();
        holders.sort_by_key(|g| g.token);
        let holder =
            holders.iter().find(|g| g.age < ticket.age && modes_conflict(g.mode, want.mode));
        let mut waiters: Vec<&Ticket> =
            self.tickets.iter().filter(|t| t.queued_mode(&want.lock).is_some()).collect();
        waiters.sort_by_key(|t| (t.queued_mode(&want.lock).unwrap().1 != Standing::Upgrade, t.id));
        let waiter = waiters.iter().find(|t| {
            t.age < ticket.age && modes_conflict(t.queued_mode(&want.lock).unwrap().0, want.mode)
        });
        holder.map(|g| g.owner.clone()).or_else(|| waiter.map(|t| t.owner.clone()))
    }

    fn select_wound_victims(&self, want: &LockSpec, ticket: &Ticket) -> Vec<(Name, Token)> {
        let at: Vec<&HeldGrant> = self.grants.iter().filter(|g| g.lock == want.lock).collect();
        let taken: u32 = at
            .iter()
            .filter(|g| g.wound.is_none())
            .map(|g| if let Mode::Permits { take, .. } = g.mode { take } else { 0 })
            .sum();
        let lost = self.lost.iter().filter(|l| l.lock == want.lock);
        let lost: u32 =
            lost.map(|l| if let Mode::Permits { take, .. } = l.mode { take } else { 0 }).sum();
        let all_permits = at.iter().all(|g| matches!(g.mode, Mode::Permits { .. }));
        let mut younger: Vec<&&HeldGrant> = at
            .iter()
            .filter(|g| g.preemptible && g.wound.is_none())
            .filter(|g| g.age > ticket.age && modes_conflict(g.mode, want.mode))
            .collect();
        younger.sort_by_key(|g| std::cmp::Reverse((g.age, g.token)));
        let mut free_later = 0;
        let mut victims = Vec::new();
        for g in younger {
            if let Mode::Permits { take, of } = want.mode
                && all_permits
                && taken + lost + take <= of + free_later
            {
                break;
            }
            if let Mode::Permits { take, .. } = g.mode {
                free_later += take;
            }
            victims.push((g.lock.clone(), g.token));
        }
        victims
    }

    /// Lifts a wound if no wound-wait request wants the grant any more, unless the holder would
    /// then be in a deadlock. Returns whether the wound was lifted.
    pub(super) fn lift_wound(&mut self, lock: &Name, token: Token) -> bool {
        let held = self.held(lock, token).unwrap().clone();
        let wanted = self.tickets.iter().any(|t| {
            let at = t.queued_mode(lock);
            t.wounds
                && t.age < held.age
                && (t.session, &t.owner) != (held.session, &held.owner)
                && at.is_some_and(|(mode, _)| modes_conflict(mode, held.mode))
        });
        if wanted {
            return false;
        }
        let wound = self.find_grant_mut(lock, token).unwrap().wound.take();
        if self.stuck_tickets(&[]).iter().any(|ticket| self.is_held_up_by(&held, ticket)) {
            self.find_grant_mut(lock, token).unwrap().wound = wound;
            return false;
        }
        true
    }

    fn wound_grant(&mut self, lock: &Name, token: Token, of: &Ticket) {
        let by = &of.owner;
        let grace_ms = self.settings.wound_grace_ms;
        let until = self.now + grace_ms;
        let held = self.find_grant_mut(lock, token).unwrap();
        held.wound = Some((by.clone(), until));
        let held = held.clone();
        let session = held.session;
        self.emit_event(EventKind::Revoke {
            lock: lock.clone(),
            token,
            session,
            by: by.clone(),
            grace_ms,
        });
        let waiting = self.tickets.iter().filter(|t| t.id != of.id && self.is_held_up_by(&held, t));
        for id in waiting.map(|t| t.id).collect::<Vec<_>>() {
            self.settle_ticket(id, Outcome::Wounded { lock: lock.clone(), by: by.clone() });
        }
    }

    fn is_inside(&self, ticket: &Ticket, level: SessionId) -> bool {
        self.enclosing_sessions(ticket.session).contains(&level)
    }

    /// Returns the deadlocked tickets. It repeatedly removes any ticket that could be granted if
    /// all owners that are not stuck released their locks.
    pub(super) fn stuck_tickets(&self, victims: &[(Name, Token)]) -> Vec<&Ticket> {
        let ends =
            |g: &HeldGrant| g.wound.is_some() || victims.contains(&(g.lock.clone(), g.token));
        let depends_on_ending_grant = |t: &Ticket| {
            t.wants
                .iter()
                .filter(|(_, s)| *s != Standing::Queued)
                .any(|(w, _)| self.reenterable_grant(t, &w.lock).is_some_and(ends))
        };
        let mut stuck: Vec<&Ticket> =
            self.tickets.iter().filter(|t| !depends_on_ending_grant(t)).collect();
        loop {
            let is_stuck =
                |level| stuck.iter().any(|s| s.session == level || self.is_inside(s, level));
            let goes_on = stuck.iter().position(|t| {
                t.wants.iter().all(|(want, standing)| {
                    if *standing == Standing::Held {
                        return !self.blocking_levels(t, want).into_iter().any(is_stuck);
                    }
                    let own = |g: &HeldGrant| g.session == t.session && g.owner == t.owner;
                    let mut modes: Vec<Mode> = self
                        .grants
                        .iter()
                        .filter(|g| g.lock == want.lock && !ends(g))
                        .filter(|g| !(own(g) && *standing == Standing::Upgrade))
                        .filter(|g| stuck.iter().any(|s| self.is_held_up_by(g, s)))
                        .map(|g| g.mode)
                        .collect();
                    modes.extend(
                        stuck
                            .iter()
                            .filter(|s| s.is_ahead_of(t, &want.lock))
                            .filter_map(|s| Some(s.queued_mode(&want.lock)?.0)),
                    );
                    modes.push(want.mode);
                    are_compatible(&modes)
                })
            });
            match goes_on {
                Some(place) => stuck.remove(place),
                None => return stuck,
            };
        }
    }
}
