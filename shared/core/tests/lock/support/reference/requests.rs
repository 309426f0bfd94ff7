//! Requests of the reference model. Histories are well formed and within the limits.

use dsync_core::lock::{
    Acquire, Command, Grant, LockSpec, Mode, NewSession, Outcome, Policy, Request, RequestKey,
    Requester, SessionId, Token,
};
use dsync_core::protocol::name::Name;

use super::{Keeper, Kind, Reference, Session, Standing, Ticket};

pub(super) fn mode_covers(held: Mode, wanted: Mode) -> bool {
    match (held, wanted) {
        (Mode::Exclusive, _) => true,
        (Mode::Permits { take, of }, Mode::Permits { take: less, of: same }) => {
            take >= less && of == same
        }
        (held, wanted) => held == wanted && held == Mode::Shared,
    }
}

impl Session {
    /// Returns whether the request is stale, because its outcome has been discarded.
    fn is_stale(&self, seq: u64) -> bool {
        seq < self.floor && !self.open.contains(&seq)
    }
}

fn invalid_outcome() -> Outcome {
    Outcome::Invalid(String::new())
}

impl Reference {
    pub(super) fn handle_request(&mut self, request: &Request) -> Outcome {
        if let Some(known) = self.outcome_if_repeated(request) {
            return known;
        }
        let outcome = self.execute(request.key, &request.command);
        if !matches!(outcome, Outcome::Queued { .. } | Outcome::Waits { .. })
            && !self.save_if_known(request.key, outcome.clone())
        {
            self.remember_outcome(request.key, outcome.clone());
        }
        self.finish();
        outcome
    }

    fn outcome_if_repeated(&mut self, request: &Request) -> Option<Outcome> {
        let key = request.key;
        if let RequestKey::Session { session, .. } = key
            && let Some(live) = self.session_mut(session)
        {
            let first = request.first_outstanding;
            live.floor = live.floor.max(first);
            live.saved.retain(|(seq, _)| *seq >= first);
            live.open.retain(|seq| *seq >= first);
        }
        if let Some(ticket) = self.tickets.iter().find(|t| t.key == key) {
            return Some(self.queued(ticket));
        }
        let remembered = self.remembered.iter().find(|(k, _)| *k == key).map(|(_, o)| o.clone());
        let RequestKey::Session { session, seq } = key else { return remembered };
        let Some(live) = self.session(session) else {
            return Some(remembered.unwrap_or(Outcome::SessionExpired));
        };
        if let Some((_, outcome)) = live.saved.iter().find(|(s, _)| *s == seq) {
            return Some(outcome.clone());
        }
        live.is_stale(seq).then_some(Outcome::StaleSeq)
    }

    /// Saves an outcome. Returns false if the key belongs to a session that has ended.
    pub(super) fn save_if_known(&mut self, key: RequestKey, outcome: Outcome) -> bool {
        match key {
            RequestKey::Detached(_) => self.remember_outcome(key, outcome),
            RequestKey::Session { session, seq } => {
                let Some(live) = self.session_mut(session) else { return false };
                live.saved.retain(|(s, _)| *s != seq);
                live.saved.push((seq, outcome));
                live.open.retain(|s| *s != seq);
            }
        }
        true
    }

    fn execute(&mut self, key: RequestKey, command: &Command) -> Outcome {
        match command {
            Command::OpenSession { ttl_ms, owner, meta, ephemeral } => {
                self.open_session(*ttl_ms, owner, meta, *ephemeral)
            }
            Command::CloseSession => {
                let RequestKey::Session { session, .. } = key else { return invalid_outcome() };
                self.sessions.retain(|s| s.id != session);
                self.end_session(session, &Outcome::Cancelled, |_| {});
                Outcome::SessionClosed
            }
            Command::Acquire(ask) => match &ask.requester {
                Requester::Owner { owner, age } => self.acquire(key, ask, owner, *age),
                Requester::Take { session: None, .. } => self.take_in_session(key, ask),
                Requester::Take { session: Some(new), line, self_renewing } => {
                    self.execute_take(key, ask, new, line, *self_renewing)
                }
            },
            Command::Cancel { target } => self.cancel(key, *target),
            Command::Release { lock, token, owner, all } => {
                self.release(key, lock, (*token, owner.as_ref()), *all)
            }
            Command::Renew { lock, token, ttl_ms } => self.renew(key, lock, *token, *ttl_ms),
            Command::Convert { lock, token, to, wait_ms } => {
                self.convert(key, lock, *token, *to, *wait_ms)
            }
            Command::ForceRelease { lock, token, actor, reason } => {
                if self.held(lock, *token).is_none() {
                    return self.not_holder_outcome(lock);
                }
                let why = format!("force-released by {actor}: {reason}");
                self.end_grant(lock, *token, &why, Some(why.clone()));
                Outcome::Released { token: *token, remaining: 0 }
            }
            Command::Acknowledge { awaited } => self.acknowledge(key, awaited),
            Command::RaiseToken { to } => {
                self.last_token = self.last_token.max(to.0);
                self.last_session = self.last_session.max(to.0);
                Outcome::TokenRaised { last: Token(self.last_token) }
            }
            Command::ReleaseLevel { lock, token, session } => {
                self.release_level(lock, *token, *session)
            }
            Command::RenewLevel { lock, token, session, ttl_ms } => {
                self.renew_level((lock, *token), *session, *ttl_ms)
            }
            Command::CloseLater { after_ms, meta } => {
                let RequestKey::Session { session, .. } = key else { return invalid_outcome() };
                self.close_session_later(session, *after_ms, meta)
            }
        }
    }

    fn acquire(&mut self, key: RequestKey, ask: &Acquire, owner: &Name, age: u64) -> Outcome {
        let Acquire { wants, wait_ms, policy, max_hold_ms, waiting_ttl_ms, .. } = ask;
        let RequestKey::Session { session, seq } = key else { return invalid_outcome() };
        let waits = self.tickets.iter().any(|t| t.session == session && t.owner == *owner);
        if waits || !self.session(session).unwrap().line.is_empty() {
            return invalid_outcome();
        }
        let age = if age == 0 { session.0 } else { age };
        let ticket = self.new_ticket(key, session, owner, *wait_ms);
        let short = (*waiting_ttl_ms > 0).then_some(*waiting_ttl_ms);
        let short = short.filter(|_| !self.session(session).unwrap().ephemeral);
        let kind = if short.is_some() { Kind::Short } else { Kind::Plain };
        let outcome = self.grant_or_wait(
            Ticket { age, max_hold: *max_hold_ms, kind, ..ticket },
            wants,
            *policy,
        );
        if let (Some(ttl), Outcome::Queued { .. }) = (short, &outcome) {
            self.begin_short_lease(session, seq, ttl);
        }
        outcome
    }

    pub(super) fn new_ticket(
        &self,
        key: RequestKey,
        session: SessionId,
        owner: &Name,
        wait_ms: u64,
    ) -> Ticket {
        Ticket {
            id: u64::MAX,
            key,
            session,
            owner: owner.clone(),
            wants: Vec::new(),
            wounds: false,
            since: self.now,
            until: self.now + wait_ms,
            age: session.0,
            max_hold: 0,
            kind: Kind::Plain,
        }
    }

    fn grant_or_wait(&mut self, ticket: Ticket, wants: &[LockSpec], policy: Policy) -> Outcome {
        let ticket = Ticket { wounds: policy == Policy::WoundWait, ..ticket };
        let Some(ticket) = self.resolve_lock_statuses(ticket, wants) else {
            return invalid_outcome();
        };
        if self.is_grantable(&ticket) && self.has_turn(&ticket) {
            self.grant_all(&ticket)
        } else if ticket.until == self.now {
            self.would_block_outcome(&ticket)
        } else {
            self.wait(ticket, policy)
        }
    }

    /// Opens a dedicated session, and requests the locks in it.
    fn execute_take(
        &mut self,
        key: RequestKey,
        ask: &Acquire,
        NewSession { owner, meta, ttl_ms }: &NewSession,
        line: &[u128],
        self_renewing: bool,
    ) -> Outcome {
        let Acquire { wants, waiting_ttl_ms, wait_ms, policy, .. } = ask;
        self.open_session(*waiting_ttl_ms, owner, meta, true);
        let session = SessionId(self.last_session);
        let then = (*ttl_ms).max(self.settings.min_ttl_ms);
        let opened = self.session_mut(session).unwrap();
        (opened.then, opened.line) = (then, line.to_vec());
        if self_renewing {
            opened.keeper = Keeper::Client;
        }
        let age = self.enclosing_sessions(session).into_iter().fold(session, SessionId::min).0;
        self.request_in_dedicated_session(
            Ticket { age, ..self.new_ticket(key, session, owner, *wait_ms) },
            wants,
            *policy,
        )
    }

    pub(super) fn request_in_dedicated_session(
        &mut self,
        ticket: Ticket,
        wants: &[LockSpec],
        policy: Policy,
    ) -> Outcome {
        let session = ticket.session;
        match self.grant_or_wait(ticket, wants, policy) {
            Outcome::Granted(grants) => {
                self.keep_alive(session);
                self.taken_outcome(session, grants)
            }
            waits @ Outcome::Waits { .. } => waits,
            refused => {
                self.sessions.retain(|s| s.id != session);
                refused
            }
        }
    }

    pub(super) fn taken_outcome(&self, session: SessionId, grants: Vec<Grant>) -> Outcome {
        Outcome::Taken { session, ttl_ms: self.session(session).unwrap().ttl, grants }
    }

    fn open_session(&mut self, ttl_ms: u64, owner: &Name, meta: &str, ephemeral: bool) -> Outcome {
        let id = SessionId((self.last_session + 1).max(self.index));
        self.last_session = id.0;
        let ttl = ttl_ms.max(self.settings.min_ttl_ms);
        self.sessions.push(Session {
            id,
            owner: owner.clone(),
            meta: meta.to_owned(),
            ttl,
            then: 0,
            ephemeral,
            expires: self.now + ttl,
            floor: 0,
            open: Vec::new(),
            saved: Vec::new(),
            line: Vec::new(),
            keeper: Keeper::Token,
            short: None,
        });
        Outcome::SessionOpened { session: id, ttl_ms: ttl }
    }

    fn acknowledge(&mut self, key: RequestKey, awaited: &[u64]) -> Outcome {
        let RequestKey::Session { session, seq } = key else { return invalid_outcome() };
        let live = self.session_mut(session).unwrap();
        if seq > live.floor {
            let old = live.floor;
            let is_open = |s: &u64| *s >= old || live.open.contains(s);
            let seen = |s: &u64| live.saved.iter().any(|(known, _)| known == s);
            let open = awaited.iter().filter(|s| **s < seq && is_open(s) && !seen(s));
            live.open = open.copied().collect();
            live.saved.retain(|(s, _)| *s >= seq || awaited.contains(s));
            live.floor = seq;
        }
        Outcome::Acknowledged
    }

    fn resolve_lock_statuses(&self, mut ticket: Ticket, wants: &[LockSpec]) -> Option<Ticket> {
        for want in wants {
            let standing = match self.reenterable_grant(&ticket, &want.lock) {
                Some(held) if mode_covers(held.mode, want.mode) => Standing::Held,
                Some(_) => return None,
                None => Standing::Queued,
            };
            if let Mode::Permits { of, .. } = want.mode {
                let mut modes: Vec<Mode> = Vec::new();
                modes.extend(self.grants.iter().filter(|g| g.lock == want.lock).map(|g| g.mode));
                modes.extend(self.lost.iter().filter(|l| l.lock == want.lock).map(|l| l.mode));
                for waiting in self.queue(&want.lock) {
                    modes.extend(
                        waiting
                            .wants
                            .iter()
                            .filter(|(w, _)| w.lock == want.lock)
                            .map(|(w, _)| w.mode),
                    );
                }
                let other = |m: &Mode| matches!(m, Mode::Permits { of: n, .. } if *n != of);
                if modes.iter().any(other) {
                    return None;
                }
            }
            ticket.wants.push((want.clone(), standing));
        }
        Some(ticket)
    }

    fn cancel(&mut self, key: RequestKey, target: RequestKey) -> Outcome {
        let session_of = |key| match key {
            RequestKey::Session { session, .. } => Some(session),
            RequestKey::Detached(_) => None,
        };
        if key == target || (session_of(target).is_some() && session_of(target) != session_of(key))
        {
            return invalid_outcome();
        }
        self.withdraw(target, "released")
    }

    pub(super) fn withdraw(&mut self, target: RequestKey, why: &str) -> Outcome {
        if let Some(id) = self.tickets.iter().find(|t| t.key == target).map(|t| t.id) {
            self.settle_ticket(id, Outcome::Cancelled);
            return Outcome::Cancelled;
        }
        let known = match target {
            RequestKey::Detached(_) => {
                self.remembered.iter().find(|(k, _)| *k == target).map(|(_, o)| o.clone())
            }
            RequestKey::Session { session, seq } => {
                let live = self.session(session).unwrap();
                let saved = live.saved.iter().find(|(s, _)| *s == seq).map(|(_, o)| o.clone());
                saved.or_else(|| live.is_stale(seq).then_some(Outcome::StaleSeq))
            }
        };
        match known {
            Some(Outcome::Taken { session, .. })
                if matches!(target, RequestKey::Detached(_))
                    || self.session(session).is_some_and(|s| s.ephemeral) =>
            {
                self.sessions.retain(|s| s.id != session);
                self.end_session(session, &Outcome::Cancelled, |_| {});
            }
            Some(Outcome::Granted(grants) | Outcome::Taken { grants, .. }) => {
                for Grant { lock, token, .. } in grants {
                    if self.held(&lock, token).is_some_and(|held| held.count > 1) {
                        self.release_grant(&lock, token, false);
                    } else {
                        self.end_grant(&lock, token, why, None);
                    }
                }
            }
            Some(other) => return other,
            None => {}
        }
        self.save_if_known(target, Outcome::Cancelled);
        Outcome::Cancelled
    }

    pub(super) fn release_grant(&mut self, lock: &Name, token: Token, all: bool) -> Option<u32> {
        let held = self.find_grant_mut(lock, token)?;
        if held.count > 1 && !all {
            held.count -= 1;
            return Some(held.count);
        }
        self.end_grant(lock, token, "released", None);
        Some(0)
    }

    /// Returns the token if it holds the lock and the caller may use it.
    fn usable_token(&self, key: RequestKey, lock: &Name, token: Token) -> Option<Token> {
        let held = self.held(lock, token)?;
        match key {
            RequestKey::Session { session, .. } if session != held.session => None,
            _ => Some(token),
        }
    }

    fn release(
        &mut self,
        key: RequestKey,
        lock: &Name,
        (token, owner): (Option<Token>, Option<&Name>),
        all: bool,
    ) -> Outcome {
        let token = match (token, key, owner) {
            (Some(token), _, None) => self.usable_token(key, lock, token),
            (Some(token), _, Some(owner)) => self
                .usable_token(key, lock, token)
                .filter(|_| self.held(lock, token).unwrap().owner == *owner),
            (None, RequestKey::Session { session, .. }, Some(owner)) => {
                self.find_grant_of_owner(session, owner, lock).map(|g| g.token)
            }
            _ => return invalid_outcome(),
        };
        let held = token.and_then(|token| self.held(lock, token)).cloned();
        if let Some(held) = held.filter(|g| !all && g.guests.len() + g.expired.len() > 0) {
            return match key {
                RequestKey::Session { session, .. } => self.end_level(&held, session),
                RequestKey::Detached(_) => self.release_earliest_level(&held),
            };
        }
        match token.and_then(|token| Some((token, self.release_grant(lock, token, all)?))) {
            Some((token, remaining)) => Outcome::Released { token, remaining },
            None => self.not_holder_outcome(lock),
        }
    }

    fn renew(&mut self, key: RequestKey, lock: &Name, token: Token, ttl: Option<u64>) -> Outcome {
        match (self.usable_token(key, lock, token), key) {
            (None, _) => self.not_holder_outcome(lock),
            (_, RequestKey::Session { session, .. }) => {
                self.renew_level((lock, token), session, ttl)
            }
            (_, RequestKey::Detached(_)) => self.renew_levels_by_token(lock, token, ttl),
        }
    }

    fn convert(
        &mut self,
        key: RequestKey,
        lock: &Name,
        token: Token,
        to: Mode,
        wait_ms: u64,
    ) -> Outcome {
        let Some(token) = self.usable_token(key, lock, token) else {
            return self.not_holder_outcome(lock);
        };
        let held = self.held(lock, token).unwrap().clone();
        if !held.expired.is_empty() {
            return self.not_holder_outcome(lock);
        }
        if to == Mode::Exclusive && self.is_shared_by_siblings(&held) {
            return invalid_outcome();
        }
        if held.mode == to {
            self.find_grant_mut(lock, token).unwrap().sharers.clear();
            let grant = Grant { lock: lock.clone(), mode: to, token, count: held.count };
            return Outcome::Converted(grant);
        }
        match (held.mode, to) {
            (Mode::Exclusive, Mode::Shared) => {
                self.find_grant_mut(lock, token).unwrap().mode = Mode::Shared;
                let leaning = self.tickets.iter().find(|t| {
                    t.session == held.session
                        && t.owner == held.owner
                        && t.wants.iter().any(|(w, s)| {
                            w.lock == *lock && *s == Standing::Held && w.mode != Mode::Shared
                        })
                });
                if let Some(id) = leaning.map(|t| t.id) {
                    let current = self.holders(lock);
                    self.settle_ticket(id, Outcome::NotHolder { current });
                }
                let count = held.count;
                Outcome::Converted(Grant { lock: lock.clone(), mode: to, token, count })
            }
            (Mode::Shared, Mode::Exclusive) => {
                if self.tickets.iter().any(|t| t.session == held.session && t.owner == held.owner) {
                    return invalid_outcome();
                }
                let ticket = Ticket {
                    wants: vec![(LockSpec { lock: lock.clone(), mode: to }, Standing::Upgrade)],
                    age: held.age,
                    ..self.new_ticket(key, held.session, &held.owner, wait_ms)
                };
                let second = self.tickets.iter().any(|t| {
                    t.wants.iter().any(|(w, s)| w.lock == *lock && *s == Standing::Upgrade)
                });
                if !second && self.is_grantable(&ticket) {
                    return Outcome::Converted(self.upgrade(lock, token));
                }
                if wait_ms == 0 && !second {
                    return self.would_block_outcome(&ticket);
                }
                self.wait(ticket, Policy::Detect)
            }
            _ => invalid_outcome(),
        }
    }
}
