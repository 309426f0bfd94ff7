//! The invariants as checkers that see only what clients and watchers see: entries, outcomes,
//! events and views. Each names the one it guards.
//!
//! L3 (a resource that remembers the largest token refuses older ones) follows from L1 and is
//! shown where there is a resource; L10 (linearizability) needs more than one client's view.

mod leases;
mod requests;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};

use dsync_core::lock::{
    Applied, Batch, Command, Event, EventKind, Grant, Holder, LockMachine, LockView, Mode, Outcome,
    RequestKey, SessionId, Token,
};
use dsync_core::protocol::name::Name;
use dsync_core::raft::LogPosition;

use super::history::{NESTED, name};
use super::suite::Violation;

/// A grant as the events tell of it. No event tells that it has passed on to another of the commands
/// that share it, so it does not say which of them holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Shadow {
    lock: Name,
    token: Token,
    session: SessionId,
    owner: Name,
    mode: Mode,
}

/// A request that was told to wait.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Waiting {
    session: SessionId,
    owner: Name,
}

/// What the checkers remember.
#[derive(Debug, Default)]
pub(crate) struct Checkers {
    /// The next entry only repeats a request.
    pub(crate) expect_no_effect: bool,
    now_ms: u64,
    stands_still: bool,
    term: u64,
    grace_until_ms: u64,
    last_token: Token,
    leases: BTreeMap<SessionId, (u64, u64)>,
    /// Sessions that came from a backup. A later backup may bring them anew, with a full lease.
    brought: BTreeSet<SessionId>,
    /// Of the sessions that were live after the last entry.
    owners: BTreeMap<SessionId, Name>,
    held: Vec<Shadow>,
    revoked: BTreeMap<(Name, Token), u64>,
    pending: BTreeMap<RequestKey, Waiting>,
    decided: BTreeMap<RequestKey, Outcome>,
    locks: Vec<LockView>,
}

fn violation(checker: &'static str, what: impl Into<String>) -> Violation {
    Violation { checker, what: what.into() }
}

fn conflict(a: Mode, b: Mode) -> bool {
    (a, b) != (Mode::Shared, Mode::Shared)
}

impl Checkers {
    /// Checks one entry.
    pub(crate) fn check(
        &mut self,
        at: LogPosition,
        batch: &Batch,
        applied: &Applied,
        machine: &LockMachine,
    ) -> Result<(), Violation> {
        let pending_before = self.pending.clone();
        self.move_time(at, batch, applied);
        self.learn_downgrades(applied);
        for event in &applied.events {
            self.grant_order(event)?;
            self.leases_run_out(event)?;
            self.exclusion(event, batch, applied)?;
        }
        self.learn_leases(batch, applied);
        self.learn_shared_leases(machine);
        let before = std::mem::replace(&mut self.locks, machine.list("", false, None, 10_000).0);
        self.one_effect(batch, applied)?;
        self.learn_owners(machine);
        self.views_agree()?;
        self.no_lease_outlives(machine)?;
        self.no_ghosts(machine)?;
        self.nobody_overtakes(&before, &pending_before, applied)?;
        waiting::cycles_are_real(&before, batch, applied)?;
        self.no_cycle_stays()?;
        self.nobody_waits_in_vain()
    }

    fn learn_owners(&mut self, machine: &LockMachine) {
        let sessions = machine.sessions(SessionId(0), 10_000).0;
        self.owners = sessions.into_iter().map(|view| (view.session, view.owner)).collect();
    }

    /// A backup was restored: whoever held holds, whoever waited waits, and what came back excludes nobody.
    pub(crate) fn restored(&mut self, machine: &LockMachine) -> Result<(), Violation> {
        let locks = machine.list("", false, None, 10_000).0;
        let holders = locks.iter().flat_map(|lock| lock.holders.iter().map(move |h| (lock, h)));
        let now: Vec<Shadow> = holders.map(|(lock, h)| shadow(lock, h)).collect();
        if let Some(lost) = self.held.iter().find(|held| !now.contains(held)) {
            return Err(violation("L2", format!("a backup took {lost:?}")));
        }
        for lock in &locks {
            let modes: Vec<Mode> = lock.holders.iter().map(|h| h.mode).collect();
            if !fit(&modes) {
                return Err(violation("L2", format!("a backup brought {lock:?}")));
            }
        }
        (self.held, self.locks) = (now, locks);
        self.learn_owners(machine);
        for view in machine.sessions(SessionId(0), 10_000).0 {
            let is_anew = self.brought.contains(&view.session) && view.expires_in_ms == view.ttl_ms;
            if is_anew || !self.leases.contains_key(&view.session) {
                self.leases.insert(view.session, (self.now_ms, view.expires_in_ms));
                self.brought.insert(view.session);
            }
        }
        // Time stands still until the next entry, which begins a term.
        (self.stands_still, self.term) = (true, 0);
        self.no_ghosts(machine)
    }

    /// A downgrade is no event of its own: its outcome tells.
    fn learn_downgrades(&mut self, applied: &Applied) {
        for outcome in &applied.outcomes {
            if let Outcome::Converted(grant) = outcome
                && grant.mode == Mode::Shared
                && let Some(held) = self.held.iter_mut().find(|s| s.is(&grant.lock, grant.token))
            {
                held.mode = Mode::Shared;
            }
        }
    }

    /// L1: tokens strictly increase in the order of grants, and are never used again.
    fn grant_order(&mut self, event: &Event) -> Result<(), Violation> {
        let EventKind::Granted { grant, .. } = &event.kind else { return Ok(()) };
        if grant.token <= self.last_token {
            let new = grant.token.0;
            let last = self.last_token.0;
            return Err(violation("L1", format!("token {new} was granted after {last}")));
        }
        self.last_token = grant.token;
        Ok(())
    }

    /// L2: two grants that exclude each other never overlap, and a grant ends only by its owner's
    /// will or by a named cause.
    fn exclusion(
        &mut self,
        event: &Event,
        batch: &Batch,
        applied: &Applied,
    ) -> Result<(), Violation> {
        match &event.kind {
            EventKind::Granted { grant, owner, session } => {
                let new = Shadow::new(&grant.lock, grant.token, grant.mode, (*session, owner));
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
                if !fit(&at) {
                    return Err(violation("L2", format!("{new:?} overlaps: {:?}", self.held)));
                }
            }
            EventKind::Released { token, lock, why, .. } => {
                let Some(place) = self.held.iter().position(|s| s.is(lock, *token)) else {
                    return Err(violation("L2", format!("{event:?} ends what nobody holds")));
                };
                let ended = self.held.remove(place);
                if why == "released" && !is_nested(&ended.owner) && !was_asked(&ended, batch) {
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

    /// L2: views and events tell the same.
    fn views_agree(&self) -> Result<(), Violation> {
        let mut seen = Vec::new();
        for lock in &self.locks {
            seen.extend(lock.holders.iter().map(|holder| shadow(lock, holder)));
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

impl Shadow {
    fn new(lock: &Name, token: Token, mode: Mode, (session, owner): (SessionId, &Name)) -> Self {
        let (session, owner) =
            if is_nested(owner) { (SessionId(0), name(NESTED)) } else { (session, owner.clone()) };
        Self { lock: lock.clone(), token, session, owner, mode }
    }

    fn is(&self, lock: &Name, token: Token) -> bool {
        self.lock == *lock && self.token == token
    }
}

fn shadow(lock: &LockView, holder: &Holder) -> Shadow {
    Shadow::new(&lock.name, holder.token, holder.mode, (holder.session, &holder.owner))
}

/// True for a command with ids. When its grants may end is judged by the reference model and `levels.rs`.
fn is_nested(owner: &Name) -> bool {
    owner.as_str().starts_with(NESTED)
}

/// True when a new token is the answer to a conversion.
fn is_upgrade(grant: &Grant, applied: &Applied) -> bool {
    let mut outcomes = applied.outcomes.iter().chain(applied.settled.iter().map(|(_, o)| o));
    outcomes.any(|outcome| matches!(outcome, Outcome::Converted(to) if to == grant))
}

/// True when all these may hold together.
fn fit(modes: &[Mode]) -> bool {
    let permits =
        |m: &Mode| if let Mode::Permits { take, of } = m { Some((*take, *of)) } else { None };
    if modes.len() <= 1 || modes.iter().all(|m| *m == Mode::Shared) {
        return true;
    }
    let Some(taken) = modes.iter().map(permits).collect::<Option<Vec<_>>>() else { return false };
    let sum: u32 = taken.iter().map(|(take, _)| take).sum();
    taken.iter().all(|(_, of)| sum <= *of)
}

/// True when a request of the batch is the owner's wish to end the grant.
fn was_asked(grant: &Shadow, batch: &Batch) -> bool {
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
