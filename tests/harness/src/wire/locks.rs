//! A fake lock service for testing the client library. It has exclusive and shared grants in FIFO
//! order, and deduplicates requests by key. The real service is in the core.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dsd::server::{Call, NodeHandler};
use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, NodeAnswer,
    QueueReply, QueueRequest, RequestHeader,
};
use dsync_core::Code;
use dsync_core::lock::{
    Acquire, Command, Grant, Holder, LockSpec, Lookup, Mode, NewSession, Outcome, Request,
    RequestKey, Requester, SessionId, Token,
};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The fake lock service. Clones share its state.
#[derive(Debug, Clone, Default)]
pub struct Locks {
    state: Arc<Mutex<State>>,
    changed: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    sessions: BTreeSet<SessionId>,
    held: Vec<HeldLock>,
    waiting: Vec<(RequestKey, Command)>,
    outcomes: BTreeMap<RequestKey, Outcome>,
    /// The lowest sequence number of each session whose outcome is still kept.
    floors: BTreeMap<SessionId, u64>,
    log: Vec<Request>,
    repeated: u64,
    tokens: u64,
    keep_alives: u64,
    lose_replies: u32,
}

#[derive(Debug, Clone)]
struct HeldLock {
    session: SessionId,
    owner: Name,
    grant: Grant,
}

fn session_of(key: RequestKey) -> SessionId {
    match key {
        RequestKey::Session { session, .. } => session,
        RequestKey::Detached(_) => SessionId(0),
    }
}

impl State {
    fn is_available(&self, want: &LockSpec) -> bool {
        let shared = |mode| mode == Mode::Shared;
        self.held
            .iter()
            .filter(|held| held.grant.lock == want.lock)
            .all(|held| shared(held.grant.mode) && shared(want.mode))
    }

    fn grant(&mut self, session: SessionId, owner: &Name, want: &LockSpec) -> Grant {
        let same = |held: &&mut HeldLock| {
            (held.session, &held.owner) == (session, owner)
                && (&held.grant.lock, held.grant.mode) == (&want.lock, want.mode)
        };
        if let Some(held) = self.held.iter_mut().find(same) {
            held.grant.count += 1;
            return held.grant.clone();
        }
        self.tokens += 1;
        let lock = want.lock.clone();
        let mode = want.mode;
        let token = Token(self.tokens);
        let grant = Grant { lock, mode, token, count: 1 };
        self.held.push(HeldLock { session, owner: owner.clone(), grant: grant.clone() });
        grant
    }

    /// Releases one re-entry level, and returns the number of remaining levels.
    fn release_level(&mut self, token: Token) -> Option<u32> {
        let held = self.held.iter_mut().find(|held| held.grant.token == token)?;
        held.grant.count -= 1;
        let left = held.grant.count;
        self.held.retain(|held| held.grant.count > 0);
        Some(left)
    }

    fn open_session(&mut self) -> SessionId {
        self.tokens += 1;
        self.sessions.insert(SessionId(self.tokens));
        SessionId(self.tokens)
    }

    fn take_without_waiting(&mut self, new: &NewSession, wants: &[LockSpec]) -> Outcome {
        if !wants.iter().all(|want| self.is_available(want)) {
            return Outcome::WouldBlock { holders: Vec::new(), delay: None };
        }
        let session = self.open_session();
        let grants = wants.iter().map(|want| self.grant(session, &new.owner, want)).collect();
        Outcome::Taken { session, ttl_ms: new.ttl_ms, grants }
    }

    /// Returns the outcome of a command, or `None` if it has to wait.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "it has only the commands that its tests send"
    )]
    fn decide(&mut self, key: RequestKey, command: &Command) -> Option<Outcome> {
        if let Command::Acquire(ask) = command
            && let Requester::Take { session: Some(new), .. } = &ask.requester
        {
            return Some(self.take_without_waiting(new, &ask.wants));
        }
        let session = session_of(key);
        Some(match command {
            Command::OpenSession { ttl_ms, .. } => {
                Outcome::SessionOpened { session: self.open_session(), ttl_ms: *ttl_ms }
            }
            _ if !self.sessions.contains(&session) => Outcome::SessionExpired,
            Command::CloseSession => {
                self.end_session(session);
                Outcome::SessionClosed
            }
            Command::Acquire(ask) => {
                let Acquire { wants, requester: Requester::Owner { owner, .. }, wait_ms, .. } =
                    &**ask
                else {
                    return Some(Outcome::Invalid("not in this test".to_owned()));
                };
                if wants.iter().all(|want| self.is_available(want)) {
                    let grants = wants.iter().map(|want| self.grant(session, owner, want));
                    return Some(Outcome::Granted(grants.collect()));
                }
                if *wait_ms > 0 {
                    return None;
                }
                Outcome::WouldBlock { holders: Vec::new(), delay: None }
            }
            Command::Convert { lock, token, to, .. } => {
                let alone = self.held.iter().filter(|held| held.grant.lock == *lock).count() == 1;
                if *to == Mode::Exclusive && !alone {
                    return None;
                }
                self.tokens += 1;
                let new = Token(self.tokens);
                let held = self.held.iter_mut().find(|held| held.grant.token == *token);
                held.map_or(Outcome::NotHolder { current: Vec::new() }, |held| {
                    held.grant.mode = *to;
                    held.grant.token = new;
                    Outcome::Converted(held.grant.clone())
                })
            }
            Command::Release { token, .. } => {
                let left = token.and_then(|token| Some((token, self.release_level(token)?)));
                left.map_or(Outcome::NotHolder { current: Vec::new() }, |(token, remaining)| {
                    Outcome::Released { token, remaining }
                })
            }
            Command::Cancel { target } if self.is_forgotten(*target) => Outcome::StaleSeq,
            Command::Cancel { target } => {
                self.waiting.retain(|(key, _)| key != target);
                match self.outcomes.get(target).cloned() {
                    Some(Outcome::Granted(grants)) => {
                        for grant in grants {
                            self.release_level(grant.token);
                        }
                    }
                    // Cancelling does not undo a completed conversion.
                    Some(converted @ Outcome::Converted(_)) => return Some(converted),
                    _ => {}
                }
                self.outcomes.insert(*target, Outcome::Cancelled);
                Outcome::Cancelled
            }
            Command::Acknowledge { .. } => Outcome::Acknowledged,
            _ => Outcome::Invalid("not in this test".into()),
        })
    }

    fn end_session(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        self.held.retain(|held| held.session != session);
        self.waiting.retain(|(key, _)| session_of(*key) != session);
    }

    /// Discards the outcomes that the session no longer waits for.
    fn discard_old_outcomes(&mut self, session: SessionId, first_outstanding: u64) {
        let floor = self.floors.entry(session).or_default();
        *floor = (*floor).max(first_outstanding);
        let below = RequestKey::Session { session, seq: *floor };
        self.outcomes.retain(|key, _| session_of(*key) != session || *key >= below);
    }

    fn is_forgotten(&self, key: RequestKey) -> bool {
        let RequestKey::Session { session, seq } = key else { return false };
        let waits = self.waiting.iter().any(|(waiting, _)| *waiting == key);
        !waits && self.floors.get(&session).is_some_and(|floor| seq < *floor)
    }

    fn run(&mut self, request: &Request) -> Outcome {
        if let RequestKey::Session { session, .. } = request.key {
            self.discard_old_outcomes(session, request.first_outstanding);
        }
        if let Some(known) = self.outcomes.get(&request.key) {
            self.repeated += 1;
            return known.clone();
        }
        if self.waiting.iter().any(|(key, _)| *key == request.key) {
            self.repeated += 1;
            return Outcome::Queued { position: 1, blockers: Vec::new() };
        }
        self.log.push(request.clone());
        let outcome = self.decide(request.key, &request.command);
        let Some(outcome) = outcome else {
            self.waiting.push((request.key, request.command.clone()));
            return Outcome::Queued { position: 1, blockers: Vec::new() };
        };
        self.outcomes.insert(request.key, outcome.clone());
        self.retry_waiters();
        outcome
    }

    fn retry_waiters(&mut self) {
        let waiting = std::mem::take(&mut self.waiting);
        for (key, command) in waiting {
            match self.decide(key, &command) {
                Some(outcome) => {
                    self.outcomes.insert(key, outcome);
                }
                None => self.waiting.push((key, command)),
            }
        }
    }
}

impl Locks {
    /// Returns the names of the held locks.
    pub fn held(&self) -> Vec<String> {
        self.state.lock().held.iter().map(|held| held.grant.lock.to_string()).collect()
    }

    /// Returns the number of waiting requests.
    pub fn waiter_count(&self) -> usize {
        self.state.lock().waiting.len()
    }

    /// Returns the number of open sessions.
    pub fn sessions(&self) -> usize {
        self.state.lock().sessions.len()
    }

    /// Returns the number of acknowledged keep-alives.
    pub fn keep_alive_count(&self) -> u64 {
        self.state.lock().keep_alives
    }

    /// Returns all executed requests, in order.
    pub fn log(&self) -> Vec<Request> {
        self.state.lock().log.clone()
    }

    /// Returns the number of duplicate requests.
    pub fn duplicate_count(&self) -> u64 {
        self.state.lock().repeated
    }

    /// Drops the replies to the next `count` commands, after executing them.
    pub fn lose_replies(&self, count: u32) {
        self.state.lock().lose_replies = count;
    }

    /// Ends every session as an expiry does.
    pub fn expire_all(&self) {
        let mut state = self.state.lock();
        for session in std::mem::take(&mut state.sessions) {
            state.end_session(session);
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Polls the service until `done` returns true. Panics after 30 s.
    pub async fn wait_until(&self, done: impl Fn(&Self) -> bool) {
        let check = async {
            while !done(self) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), check).await.expect("not in 30 s");
    }

    fn command(&self, request: &Request) -> Result<LockReply, CausedFault> {
        let mut state = self.state.lock();
        let outcome = state.run(request);
        let lost = state.lose_replies > 0;
        state.lose_replies = state.lose_replies.saturating_sub(1);
        drop(state);
        self.changed.notify_waiters();
        if lost {
            Err(CausedFault::unknown("the reply got lost"))
        } else {
            Ok(LockReply::Outcome(outcome))
        }
    }

    async fn wait(&self, key: RequestKey, wait_ms: u64) -> LockReply {
        let end = tokio::time::Instant::now() + Duration::from_millis(wait_ms);
        loop {
            let changed = self.changed.notified();
            {
                let state = self.state.lock();
                if let Some(outcome) = state.outcomes.get(&key) {
                    return LockReply::Lookup(Lookup::Done(outcome.clone()));
                }
                if !state.waiting.iter().any(|(waiting, _)| *waiting == key) {
                    return LockReply::Lookup(Lookup::Unknown);
                }
            }
            if tokio::time::timeout_at(end, changed).await.is_err() {
                return LockReply::Lookup(Lookup::Pending { position: 1 });
            }
        }
    }

    fn keep_alive(&self, session: SessionId) -> Result<LockReply, CausedFault> {
        let mut state = self.state.lock();
        if !state.sessions.contains(&session) {
            return Err(CausedFault::new(Code::SessionExpired, "the session is over"));
        }
        state.keep_alives += 1;
        // Report the maximum, because the client caps this at its own TTL.
        Ok(LockReply::KeptAlive { expires_in_ms: u64::MAX })
    }

    fn validate(&self, lock: &Name, token: Token) -> LockReply {
        let state = self.state.lock();
        let held = state.held.iter().find(|h| h.grant.lock == *lock && h.grant.token == token);
        LockReply::Valid(held.map(|held| Holder {
            owner: held.owner.clone(),
            session: held.session,
            mode: held.grant.mode,
            token,
            count: 1,
            expires_in_ms: 1,
        }))
    }
}

impl NodeHandler for Locks {
    async fn lock(&self, _: Call, _: RequestHeader, request: LockRequest) -> NodeAnswer<LockReply> {
        let result = match request {
            LockRequest::Do(request) => self.command(&request),
            LockRequest::Await { key, wait_ms } => Ok(self.wait(key, wait_ms).await),
            LockRequest::KeepAlive { session } => self.keep_alive(session),
            LockRequest::Validate { lock, token } => Ok(self.validate(&lock, token)),
            LockRequest::Get { .. }
            | LockRequest::List { .. }
            | LockRequest::Holders { .. }
            | LockRequest::Skipped { .. }
            | LockRequest::WaitGraph
            | LockRequest::Sessions { .. }
            | LockRequest::Events { .. }
            | LockRequest::Holding { .. } => {
                Err(CausedFault::new(Code::InvalidArgument, "not in this test"))
            }
        };
        NodeAnswer::new("node-1".into(), String::new(), result)
    }

    async fn admin(&self, _: Call, _: RequestHeader, _: AdminRequest) -> NodeAnswer<AdminReply> {
        let result = Ok(AdminReply::Pong);
        NodeAnswer::new("node-1".into(), String::new(), result)
    }

    async fn queue(&self, _: Call, _: RequestHeader, _: QueueRequest) -> NodeAnswer<QueueReply> {
        let result = Err(CausedFault::new(Code::InvalidArgument, "not in this test"));
        NodeAnswer::new("node-1".into(), String::new(), result)
    }

    async fn cache(&self, _: Call, _: RequestHeader, _: CacheRequest) -> NodeAnswer<CacheReply> {
        let result = Err(CausedFault::new(Code::InvalidArgument, "not in this test"));
        NodeAnswer::new("node-1".into(), String::new(), result)
    }
}
