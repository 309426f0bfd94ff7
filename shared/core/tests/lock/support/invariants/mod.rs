//! Invariant checkers that see only what clients and watchers see: entries, outcomes, events and
//! views. Each checker names the invariant that it verifies.
//!
//! L3 (a resource that remembers the largest token refuses older ones) follows from L1 and is
//! shown where there is a resource; L10 (linearizability) needs more than one client's view.

mod leases;
mod requests;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use dsync_core::lock::{
    Applied, Batch, Command, Event, EventKind, Grant, Holder, LockMachine, LockView, Mode, Outcome,
    RequestKey, SessionId, Token, Waiter,
};
use dsync_core::protocol::name::Name;
use dsync_core::raft::LogPosition;

use super::history::{NESTED, name};
use super::suite::Violation;

/// A grant as reconstructed from events. No event reports a transfer between the nested commands
/// that share a grant, so this does not record which of them holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ObservedGrant {
    lock: Name,
    token: Token,
    session: SessionId,
    owner: Name,
    mode: Mode,
}

/// A request that the machine has queued, and that has no final outcome yet.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Waiting {
    session: SessionId,
    owner: Name,
}

/// The state that the checkers keep between entries.
#[derive(Debug, Default)]
pub(crate) struct Checkers {
    /// Whether the next entry only repeats a request, and so must have no effect.
    pub(crate) expect_no_effect: bool,
    now_ms: u64,
    stands_still: bool,
    term: u64,
    grace_until_ms: u64,
    last_token: Token,
    leases: BTreeMap<SessionId, (u64, u64)>,
    /// Sessions that were restored from a backup. A later backup may restore them again with a full
    /// lease.
    brought: BTreeSet<SessionId>,
    /// The owners of the sessions that were live after the last entry.
    owners: BTreeMap<SessionId, Name>,
    held: Vec<ObservedGrant>,
    revoked: BTreeMap<(Name, Token), u64>,
    pending: BTreeMap<RequestKey, Waiting>,
    decided: BTreeMap<RequestKey, Outcome>,
    locks: Vec<LockView>,
    /// The requests that wait for their turn in a grant, each with the lock. They are not in
    /// `locks`. The reference model and `turns.rs` check when they may enter.
    turns: Vec<(Name, Waiter)>,
}

fn violation(checker: &'static str, what: impl Into<String>) -> Violation {
    Violation { checker, what: what.into() }
}

fn modes_conflict(a: Mode, b: Mode) -> bool {
    (a, b) != (Mode::Shared, Mode::Shared)
}

impl Checkers {
    /// Checks all invariants after one log entry was applied.
    pub(crate) fn check(
        &mut self,
        at: LogPosition,
        batch: &Batch,
        applied: &Applied,
        machine: &LockMachine,
    ) -> Result<(), Violation> {
        let pending_before = self.pending.clone();
        let turns_before = self.turns.clone();
        self.advance_time(at, batch, applied);
        self.record_downgrades(applied);
        for event in &applied.events {
            self.check_token_order(event)?;
            self.check_no_early_expiry(event)?;
            self.check_mutual_exclusion(event, batch, applied)?;
        }
        self.record_leases(batch, applied);
        self.record_shared_leases(machine);
        let before = std::mem::replace(&mut self.locks, machine.list("", false, None, 10_000).0);
        self.set_turn_waiters_aside(machine);
        self.check_idempotency(batch, applied)?;
        self.record_owners(machine);
        self.check_views_match_events()?;
        self.check_no_overdue_lease(machine)?;
        self.check_no_stale_waiters(machine)?;
        self.check_fifo_order(&before, &pending_before, applied)?;
        waiting::check_reported_cycles(&before, &turns_before, batch, applied)?;
        self.check_no_undetected_deadlock()?;
        self.check_no_grantable_waiter()
    }

    pub(crate) fn has_turn_waiters(&self) -> bool {
        !self.turns.is_empty()
    }

    fn set_turn_waiters_aside(&mut self, machine: &LockMachine) {
        self.turns.clear();
        for lock in &mut self.locks {
            let count = machine.turn_waiter_count(&lock.name);
            self.turns.extend(lock.waiters.drain(..count).map(|w| (lock.name.clone(), w)));
            lock.waiters.iter_mut().for_each(|w| w.position -= u32::try_from(count).unwrap());
        }
    }

    fn record_owners(&mut self, machine: &LockMachine) {
        let sessions = machine.sessions(SessionId(0), 10_000).0;
        self.owners = sessions.into_iter().map(|view| (view.session, view.owner)).collect();
    }

    /// Checks the state after a restore: all holders and waiters remain, and no restored grant
    /// conflicts with another grant.
    pub(crate) fn check_restore(&mut self, machine: &LockMachine) -> Result<(), Violation> {
        let locks = machine.list("", false, None, 10_000).0;
        let holders = locks.iter().flat_map(|lock| lock.holders.iter().map(move |h| (lock, h)));
        let now: Vec<ObservedGrant> = holders.map(|(lock, h)| observed_grant(lock, h)).collect();
        if let Some(lost) = self.held.iter().find(|held| !now.contains(held)) {
            return Err(violation("L2", format!("a backup took {lost:?}")));
        }
        for lock in &locks {
            let modes: Vec<Mode> = lock.holders.iter().map(|h| h.mode).collect();
            if !are_compatible(&modes) {
                return Err(violation("L2", format!("a backup brought {lock:?}")));
            }
        }
        (self.held, self.locks) = (now, locks);
        self.set_turn_waiters_aside(machine);
        self.record_owners(machine);
        for view in machine.sessions(SessionId(0), 10_000).0 {
            let is_anew = self.brought.contains(&view.session) && view.expires_in_ms == view.ttl_ms;
            if is_anew || !self.leases.contains_key(&view.session) {
                self.leases.insert(view.session, (self.now_ms, view.expires_in_ms));
                self.brought.insert(view.session);
            }
        }
        // Cluster time does not advance until the next log entry, which begins a new term.
        (self.stands_still, self.term) = (true, 0);
        self.check_no_stale_waiters(machine)
    }

    /// Records downgrades from their outcomes, because they produce no event.
    fn record_downgrades(&mut self, applied: &Applied) {
        for outcome in &applied.outcomes {
            if let Outcome::Converted(grant) = outcome
                && grant.mode == Mode::Shared
                && let Some(held) =
                    self.held.iter_mut().find(|s| s.has_lock_and_token(&grant.lock, grant.token))
            {
                held.mode = Mode::Shared;
            }
        }
    }

    /// Checks that tokens strictly increase in the order of grants, and are never reused (L1).
    fn check_token_order(&mut self, event: &Event) -> Result<(), Violation> {
        let EventKind::Granted { grant, .. } = &event.kind else { return Ok(()) };
        if grant.token <= self.last_token {
            let new = grant.token.0;
            let last = self.last_token.0;
            return Err(violation("L1", format!("token {new} was granted after {last}")));
        }
        self.last_token = grant.token;
        Ok(())
    }

    /// Checks that incompatible grants never overlap, and that a grant ends only at its owner's
    /// request or for a reported reason (L2).
    fn check_mutual_exclusion(
        &mut self,
        event: &Event,
        batch: &Batch,
        applied: &Applied,
    ) -> Result<(), Violation> {
        match &event.kind {
            EventKind::Granted { grant, owner, session } => {
                let new =
                    ObservedGrant::new(&grant.lock, grant.token, grant.mode, (*session, owner));
                let converted = self.held.iter().position(|s| s.lock == new.lock);
                if let Some(old) = converted.filter(|_| is_upgrade(grant, applied)) {
                    let old = self.held.remove(old);
                    if let Some(until) = self.revoked.remove(&(old.lock.clone(), old.token)) {
                        self.revoked.insert((old.lock, new.token), until);
                    }
                }
                self.held.push(new.clone());
                let at: Vec<Mode> =
                    self.held.iter().filter(|s| s.lock == new.lock).map(|s| s.mode).collect();
                if !are_compatible(&at) {
                    return Err(violation("L2", format!("{new:?} overlaps: {:?}", self.held)));
                }
            }
            EventKind::Released { token, lock, why, .. } => {
                let Some(place) = self.held.iter().position(|s| s.has_lock_and_token(lock, *token))
                else {
                    return Err(violation("L2", format!("{event:?} ends what nobody holds")));
                };
                let ended = self.held.remove(place);
                if why == "released"
                    && !is_nested(&ended.owner)
                    && !was_release_requested(&ended, batch)
                {
                    let what = format!("{ended:?} was released though its owner did not ask");
                    return Err(violation("L2", what));
                }
            }
            EventKind::Revoke { .. }
            | EventKind::SessionExpired { .. }
            | EventKind::Deadlock(_) => {}
        }
        Ok(())
    }

    /// Checks that the views show the same grants as the events reported (L2).
    fn check_views_match_events(&self) -> Result<(), Violation> {
        let mut seen = Vec::new();
        for lock in &self.locks {
            seen.extend(lock.holders.iter().map(|holder| observed_grant(lock, holder)));
        }
        let mut told = self.held.clone();
        told.sort_by_key(|s| (s.lock.clone(), s.token));
        seen.sort_by_key(|s| (s.lock.clone(), s.token));
        if told == seen {
            return Ok(());
        }
        Err(violation("L2", format!("events tell {told:?}, views show {seen:?}")))
    }
}

impl ObservedGrant {
    fn new(lock: &Name, token: Token, mode: Mode, (session, owner): (SessionId, &Name)) -> Self {
        let (session, owner) =
            if is_nested(owner) { (SessionId(0), name(NESTED)) } else { (session, owner.clone()) };
        Self { lock: lock.clone(), token, session, owner, mode }
    }

    fn has_lock_and_token(&self, lock: &Name, token: Token) -> bool {
        self.lock == *lock && self.token == token
    }
}

fn observed_grant(lock: &LockView, holder: &Holder) -> ObservedGrant {
    ObservedGrant::new(&lock.name, holder.token, holder.mode, (holder.session, &holder.owner))
}

/// Returns whether the owner is a nested command. The reference model and `levels.rs` check when
/// its grants may end.
fn is_nested(owner: &Name) -> bool {
    owner.as_str().starts_with(NESTED)
}

/// Returns whether a grant is the result of a conversion in this entry.
fn is_upgrade(grant: &Grant, applied: &Applied) -> bool {
    let mut outcomes = applied.outcomes.iter().chain(applied.settled.iter().map(|(_, o)| o));
    outcomes.any(|outcome| matches!(outcome, Outcome::Converted(to) if to == grant))
}

/// Returns whether all these modes can be held at the same time.
fn are_compatible(modes: &[Mode]) -> bool {
    let permits =
        |m: &Mode| if let Mode::Permits { take, of } = m { Some((*take, *of)) } else { None };
    if modes.len() <= 1 || modes.iter().all(|m| *m == Mode::Shared) {
        return true;
    }
    let Some(taken) = modes.iter().map(permits).collect::<Option<Vec<_>>>() else { return false };
    let sum: u32 = taken.iter().map(|(take, _)| take).sum();
    taken.iter().all(|(_, of)| sum <= *of)
}

/// Returns whether the batch contains a request by the owner to end the grant.
fn was_release_requested(grant: &ObservedGrant, batch: &Batch) -> bool {
    batch.requests.iter().any(|request| {
        let (session, detached) = match request.key {
            RequestKey::Session { session, .. } => (Some(session), false),
            RequestKey::Detached(_) => (None, true),
        };
        let own = session == Some(grant.session);
        match &request.command {
            Command::Release { token: Some(token), .. } => {
                *token == grant.token && (own || detached)
            }
            Command::Release { lock, owner, .. } => {
                own && *lock == grant.lock && owner.as_ref() == Some(&grant.owner)
            }
            Command::CloseSession => own,
            Command::Cancel { .. } => own || detached,
            _ => false,
        }
    })
}
