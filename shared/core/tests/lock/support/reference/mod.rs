//! A reference implementation of the lock machine, written for readability with linear scans over
//! plain lists. It shares only the public types with the real machine.

mod backup;
mod levels;
mod requests;
mod short_leases;
mod view;
mod waiting;

use dsync_core::lock::{
    Applied, Batch, Event, EventKind, LockSpec, Mode, Outcome, RequestKey, SessionId, Settings,
    Token,
};
use dsync_core::protocol::name::Name;
use dsync_core::raft::LogPosition;

#[derive(Debug, Clone)]
struct Session {
    id: SessionId,
    owner: Name,
    meta: String,
    ttl: u64,
    /// The lease duration that starts with the first keep-alive after the grant. 0 means no change.
    then: u64,
    ephemeral: bool,
    expires: u64,
    floor: u64,
    /// Sequence numbers below the floor that the client awaits, but that have not arrived yet.
    open: Vec<u64>,
    saved: Vec<(u64, Outcome)>,
    /// The ids of the enclosing commands, followed by this command's id.
    line: Vec<u128>,
    keeper: Keeper,
    short: Option<ShortLease>,
}

/// The lease of the requests that have waited since the last keep-alive.
#[derive(Debug, Clone)]
struct ShortLease {
    ttl: u64,
    until: u64,
    requests: Vec<u64>,
}

/// The kind of acquire command that created a ticket with a session key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Short,
    Take,
}

/// The party that is responsible for renewing and ending a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keeper {
    Token,
    Client,
    Cluster,
}

#[derive(Debug, Clone)]
struct HeldGrant {
    lock: Name,
    token: Token,
    session: SessionId,
    owner: Name,
    mode: Mode,
    count: u32,
    age: u64,
    hold_until: Option<u64>,
    wound: Option<(Name, u64)>,
    /// Whether the grant was requested with wound-wait.
    preemptible: bool,
    /// The sessions that entered the grant with a shared request while it was exclusive.
    sharers: Vec<SessionId>,
    /// The sessions that have re-entered the grant, oldest first.
    guests: Vec<SessionId>,
    /// The sessions whose levels of this grant have expired. `renewed` records whether a renewal by
    /// token succeeded while this list was not empty.
    expired: Vec<SessionId>,
    renewed: bool,
}

#[derive(Debug, Clone)]
struct Lost {
    lock: Name,
    token: Token,
    mode: Mode,
    until: u64,
    reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Queued,
    Upgrade,
    Held,
}

#[derive(Debug, Clone)]
struct Ticket {
    id: u64,
    key: RequestKey,
    session: SessionId,
    owner: Name,
    wants: Vec<(LockSpec, Standing)>,
    /// Whether the request uses wound-wait.
    wounds: bool,
    since: u64,
    until: u64,
    age: u64,
    max_hold: u64,
    kind: Kind,
}

/// The reference model.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reference {
    now: u64,
    term: u64,
    no_expiry_before: u64,
    last_token: u64,
    last_session: u64,
    last_ticket: u64,
    index: u64,
    settings: Settings,
    sessions: Vec<Session>,
    grants: Vec<HeldGrant>,
    lost: Vec<Lost>,
    tickets: Vec<Ticket>,
    remembered: Vec<(RequestKey, Outcome)>,
    applied: Applied,
    lost_something: Vec<SessionId>,
    /// The requests that the real machine refused in order to break cycles. The model follows its
    /// choice of victim.
    victims: Vec<RequestKey>,
}

/// Returns whether all these modes can be held at the same time.
fn are_compatible(modes: &[Mode]) -> bool {
    if let [Mode::Exclusive | Mode::Shared] = modes {
        return true;
    }
    if modes.iter().all(|m| *m == Mode::Shared) {
        return true;
    }
    let mut sum = 0;
    for mode in modes {
        let Mode::Permits { take, .. } = mode else { return false };
        sum += take;
    }
    modes.iter().all(|m| matches!(m, Mode::Permits { of, .. } if sum <= *of))
}

fn modes_conflict(a: Mode, b: Mode) -> bool {
    !(a == Mode::Shared && b == Mode::Shared)
}

impl Reference {
    pub(crate) fn apply(
        &mut self,
        at: LogPosition,
        batch: &Batch,
        victims: Vec<RequestKey>,
    ) -> Applied {
        self.victims = victims;
        self.settings = batch.settings;
        self.index = at.index;
        self.now = self.now.max(at.t_ms);
        if at.term > self.term {
            self.term = at.term;
            let grace = self.now + batch.settings.new_term_grace_ms;
            self.no_expiry_before = self.no_expiry_before.max(grace);
        }
        for id in &batch.keep_alives {
            self.keep_levels_alive(*id);
            let left = self.keep_alive(*id);
            self.applied.keep_alives.push(left);
        }
        self.process_deadlines();
        for request in &batch.requests {
            let outcome = self.handle_request(request);
            self.applied.outcomes.push(outcome);
        }
        std::mem::take(&mut self.applied)
    }

    fn emit_event(&mut self, kind: EventKind) {
        self.applied.events.push(Event { index: self.index, at_ms: self.now, kind });
    }

    fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.iter().find(|s| s.id == id)
    }

    fn session_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.sessions.iter_mut().find(|s| s.id == id)
    }

    fn held(&self, lock: &Name, token: Token) -> Option<&HeldGrant> {
        self.grants.iter().find(|g| g.lock == *lock && g.token == token)
    }

    fn find_grant_mut(&mut self, lock: &Name, token: Token) -> Option<&mut HeldGrant> {
        self.grants.iter_mut().find(|g| g.lock == *lock && g.token == token)
    }

    fn find_grant_of_owner(
        &self,
        session: SessionId,
        owner: &Name,
        lock: &Name,
    ) -> Option<&HeldGrant> {
        self.grants.iter().find(|g| g.session == session && g.owner == *owner && g.lock == *lock)
    }

    fn begin_lease(&mut self, id: SessionId) {
        let waits = self.tickets.iter().any(|t| t.session == id);
        if let Some(session) = self.session_mut(id).filter(|s| s.then > 0 && !waits) {
            (session.ttl, session.then) = (session.then, 0);
        }
    }

    fn keep_alive(&mut self, id: SessionId) -> Option<u64> {
        self.begin_lease(id);
        self.renew_short_lease(id);
        let now = self.now;
        let session = self.session_mut(id)?;
        session.expires = session.expires.max(now + session.ttl);
        Some(session.expires - now)
    }

    /// Processes expired deadlines in order of time: first those that revoke grants, then lock
    /// delays and waits.
    fn process_deadlines(&mut self) {
        let now = self.now;
        if now >= self.no_expiry_before {
            let mut due = Vec::new();
            due.extend(self.sessions.iter().map(|s| (s.expires, 0, s.id.0, None, Token(0))));
            let short =
                self.sessions.iter().filter_map(|s| Some((s.short.as_ref()?.until, s.id.0)));
            due.extend(short.map(|(until, id)| (until, 3, id, None, Token(0))));
            for g in &self.grants {
                let lock = Some(g.lock.clone());
                due.extend(g.hold_until.map(|until| (until, 1, 0, lock.clone(), g.token)));
                due.extend(g.wound.as_ref().map(|(_, until)| (*until, 2, 0, lock, g.token)));
            }
            due.retain(|d| d.0 <= now);
            due.sort();
            for (_, kind, session, lock, token) in due {
                match (kind, lock) {
                    (0, _) => self.expire_session(SessionId(session)),
                    (3, _) => self.end_short_lease(SessionId(session)),
                    (1, Some(lock)) => {
                        if let Some(held) = self.held(&lock, token) {
                            let reason = format!("max hold of {} reached", held.owner);
                            self.end_grant(&lock, token, "max hold reached", Some(reason));
                        }
                    }
                    (_, Some(lock)) => {
                        let wound = self.held(&lock, token).and_then(|h| h.wound.clone());
                        if let Some((by, _)) = wound.filter(|_| !self.lift_wound(&lock, token)) {
                            self.end_grant(&lock, token, &format!("wounded by {by}"), None);
                        }
                    }
                    (_, None) => {}
                }
            }
        }
        self.lost.retain(|l| l.until > now);
        let mut over: Vec<_> =
            self.tickets.iter().filter(|t| t.until <= now).map(|t| (t.until, t.id)).collect();
        over.sort_unstable();
        for (_, id) in over {
            self.settle_ticket(id, Outcome::Timeout);
        }
        self.finish();
    }

    fn finish(&mut self) {
        self.serve();
        while self.recheck_next_request() || self.break_cycle() {
            self.serve();
        }
        let mut ids = std::mem::take(&mut self.lost_something);
        ids.sort();
        ids.dedup();
        for id in ids {
            let idle = !self.grants.iter().any(|g| g.levels().contains(&id))
                && !self.tickets.iter().any(|t| t.session == id);
            if idle && self.session(id).is_some_and(|s| s.ephemeral) {
                let place = self.sessions.iter().position(|s| s.id == id).unwrap();
                let session = self.sessions.remove(place);
                for (seq, outcome) in session.saved {
                    self.remember_outcome(RequestKey::Session { session: id, seq }, outcome);
                }
            }
        }
    }

    fn remember_outcome(&mut self, key: RequestKey, outcome: Outcome) {
        self.remembered.retain(|(k, _)| *k != key);
        self.remembered.push((key, outcome));
    }

    fn expire_session(&mut self, id: SessionId) {
        let Some(place) = self.sessions.iter().position(|s| s.id == id) else { return };
        let session = self.sessions.remove(place);
        if session.keeper == Keeper::Cluster {
            return self.end_session(id, &Outcome::Cancelled, |_| {});
        }
        if session.is_renewed_by_token() {
            let shared = self.grants.iter_mut().filter(|g| g.levels().contains(&id));
            shared.for_each(|g| g.expired.push(id));
        }
        self.end_session(id, &Outcome::SessionExpired, |reference| {
            reference.emit_event(EventKind::SessionExpired { session: id, owner: session.owner });
        });
    }

    /// Ends the tickets and then the grants of a session that was already removed from the list.
    fn end_session(&mut self, id: SessionId, outcome: &Outcome, between: impl FnOnce(&mut Self)) {
        let mut tickets: Vec<_> = self.tickets.iter().filter(|t| t.session == id).collect();
        tickets.sort_by_key(|t| t.owner.clone());
        let tickets: Vec<u64> = tickets.iter().map(|t| t.id).collect();
        for ticket in tickets {
            self.settle_ticket(ticket, outcome.clone());
        }
        for g in self.grants.iter_mut().filter(|g| g.guests.contains(&id)) {
            g.guests.retain(|guest| *guest != id);
            g.count -= 1;
        }
        between(self);
        let mut grants: Vec<HeldGrant> =
            self.grants.iter().filter(|g| g.session == id).cloned().collect();
        grants.sort_by_key(|g| (g.owner.clone(), g.lock.clone()));
        for g in grants {
            if !g.guests.is_empty() {
                self.transfer_grant(&g.lock, g.token);
            } else if *outcome == Outcome::SessionExpired {
                let reason = format!("lease of {} expired", g.owner);
                self.end_grant(&g.lock, g.token, "lease expired", Some(reason));
            } else {
                self.end_grant(&g.lock, g.token, "released", None);
            }
        }
    }

    fn end_grant(&mut self, lock: &Name, token: Token, why: &str, delay: Option<String>) {
        let Some(place) = self.grants.iter().position(|g| g.lock == *lock && g.token == token)
        else {
            return;
        };
        let held = self.grants.remove(place);
        if let Some(reason) = delay
            && self.settings.lock_delay_ms > 0
        {
            let until = self.now + self.settings.lock_delay_ms;
            self.lost.push(Lost { lock: lock.clone(), token, mode: held.mode, until, reason });
        }
        self.emit_event(EventKind::Released {
            lock: lock.clone(),
            token,
            owner: held.owner.clone(),
            why: why.to_owned(),
        });
        self.lost_something.extend(held.levels());
        self.end_dependent_request(&held);
    }

    /// Ends the holder's waiting request if it depends on the grant that the holder has lost.
    fn end_dependent_request(&mut self, held: &HeldGrant) {
        let lock = &held.lock;
        let leaning = self.tickets.iter().find(|t| {
            t.session == held.session
                && t.owner == held.owner
                && t.wants.iter().any(|(w, s)| w.lock == *lock && *s != Standing::Queued)
        });
        if let Some(id) = leaning.map(|t| t.id)
            && self.session(held.session).is_some()
        {
            let current = self.holders(lock);
            self.settle_ticket(id, Outcome::NotHolder { current });
        }
    }
}
