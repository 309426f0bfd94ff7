//! Generates the requests of lock clients, which react to earlier answers and sometimes let their
//! sessions expire.

mod budgets;
mod refusals;
mod takes;
mod third;

use std::collections::BTreeSet;

use dsync_core::compat::format::Format;
use dsync_core::lock::{
    Acquire, Applied, Batch, Command, EventKind, GROUP_MAX, LockMachine, LockSpec, Mode, Outcome,
    Policy, Request, RequestKey, Requester, SessionId, Settings, Token,
};
use dsync_core::migrate::Replay;
use dsync_core::protocol::name::Name;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::takes::Taker;
use super::covered::{Covered, THIRD, variants};
use super::record::Source;
use super::script::Script;

variants! {
    Command {
        OpenSession CloseSession Acquire Cancel Release Renew Convert ForceRelease
        Acknowledge RaiseToken,
        since 3: ReleaseLevel RenewLevel CloseLater
    }
    Requester { Owner, since 2: Take }
    Outcome {
        SessionOpened SessionClosed Granted Queued WouldBlock Timeout Deadlock Wounded Cancelled
        Released Renewed Converted SessionExpired NotHolder LimitReached StaleSeq Invalid
        Acknowledged TokenRaised Taken Waits;
        // It only replaces the saved outcome of a repetition, and changes no state.
        never: Repeated
    }
    EventKind { Granted Released Revoke SessionExpired Deadlock }
    Mode { Exclusive Shared Permits }
    Policy { Detect WoundWait WaitDie }
}

const LOCKS: [&str; 5] = ["a", "b", "größe/ü", "d", "pool"];
/// The approximate number of concurrent sessions.
const SESSIONS: usize = 5;
/// Number of recent requests that are kept to be sent again.
const SENT: usize = 40;
/// Number of released grants that are kept for later requests to refer to.
const GONE: usize = 8;
/// The leaders' settings. The times are short, so that many timers fire in a short log.
const SETTINGS: Settings = Settings {
    new_term_grace_ms: 1_500,
    lock_delay_ms: 400,
    wound_grace_ms: 700,
    min_ttl_ms: 1_200,
};

/// The names of behaviors that a log must cover, although no command or outcome variant corresponds
/// to them.
const ENTERED: &str = "a command enters the lock of one around it";
const PASSED_ON: &str = "a lock outlasts the session that took it";
const BROUGHT: &str = "a grant from the backup of another cluster is used";

/// A generator of lock requests, which tracks the clients' state and the variants that it has
/// covered.
#[derive(Debug)]
pub struct Locks {
    rng: StdRng,
    seed: u64,
    format: Format,
    sessions: Vec<SessionId>,
    takers: Vec<Taker>,
    /// The tokens of grants that a nested command has re-entered.
    entered: BTreeSet<Token>,
    /// Grants of other clusters.
    foreign: Vec<HeldGrant>,
    held: Vec<HeldGrant>,
    gone: Vec<HeldGrant>,
    sent: Vec<Request>,
    /// The sequence number of the last request, shared by all sessions.
    serial: u64,
    covered: Covered,
}

/// A lock grant that the simulated clients have received.
#[derive(Debug, Clone)]
struct HeldGrant {
    session: SessionId,
    owner: Name,
    lock: Name,
    token: Token,
}

fn name(text: &str) -> Name {
    Name::parse("name", text).expect("a good name")
}

impl Source for Locks {
    type Machine = LockMachine;

    fn new(seed: u64, format: Format) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            seed,
            format,
            sessions: Vec::new(),
            takers: Vec::new(),
            entered: BTreeSet::new(),
            foreign: Vec::new(),
            held: Vec::new(),
            gone: Vec::new(),
            sent: Vec::new(),
            serial: 0,
            covered: Covered::default(),
        }
    }

    fn batch(&mut self, _: &LockMachine) -> Batch {
        // A new leader may have different settings.
        let lock_delay_ms = if self.chance(10) { 0 } else { SETTINGS.lock_delay_ms };
        let settings = Settings { lock_delay_ms, ..SETTINGS };
        let mut keep_alives = self.sessions.clone();
        keep_alives.extend(self.takers.iter().map(|one| one.session));
        keep_alives.retain(|_| self.rng.random_range(0..100) < 15);
        let count = self.pick(&[0, 1, 1, 1, 2, 3]);
        let requests = (0..count).map(|_| self.random_request()).collect();
        Batch { settings, keep_alives, requests }
    }

    fn hear(&mut self, batch: &Batch, applied: &Applied) {
        for request in &batch.requests {
            self.covered.count_variant(&request.command);
            if let Command::Acquire(ask) = &request.command {
                self.covered.count_variant(&ask.requester);
                self.covered.count_variant(&ask.policy);
                for want in &ask.wants {
                    self.covered.count_variant(&want.mode);
                }
            }
        }
        for (request, outcome) in batch.requests.iter().zip(&applied.outcomes) {
            self.remember_taker(request, outcome);
            if let (Command::Renew { lock, token, .. }, Outcome::Renewed { .. }) =
                (&request.command, outcome)
                && self.foreign.iter().any(|held| held.token == *token && held.lock == *lock)
            {
                self.covered.count_behavior(BROUGHT);
            }
        }
        let asked = batch.requests.iter().map(|request| request.key).zip(&applied.outcomes);
        let settled = applied.settled.iter().map(|(key, outcome)| (*key, outcome));
        for (key, outcome) in asked.chain(settled) {
            self.record_outcome(key, outcome);
        }
        for event in &applied.events {
            self.covered.count_variant(&event.kind);
            self.record_event(&event.kind);
        }
        for event in &applied.events {
            if let EventKind::SessionExpired { session, .. } = &event.kind
                && self
                    .held
                    .iter()
                    .any(|h| h.session == *session && self.entered.contains(&h.token))
            {
                self.covered.count_behavior(PASSED_ON);
            }
        }
        let surplus = self.sent.len().saturating_sub(SENT);
        self.sent.drain(..surplus);
        let surplus = self.gone.len().saturating_sub(GONE);
        self.gone.drain(..surplus);
    }

    fn join(&mut self, others: &Self) {
        self.sessions.extend(others.sessions.iter().take(2));
        self.takers.extend(others.takers.iter().cloned());
        self.foreign.clone_from(&others.held);
    }

    fn exercise_format_6(script: &mut Script<'_, LockMachine>) {
        budgets::exceed_budgets(script);
    }

    fn exercise_format_5(script: &mut Script<'_, LockMachine>) {
        refusals::poll_held_lock(script);
    }

    fn missing(&self) -> Vec<&'static str> {
        let covered = &self.covered;
        [
            covered.missing::<Command>(self.format),
            covered.missing::<Requester>(self.format),
            covered.missing::<Outcome>(self.format),
            covered.missing::<EventKind>(self.format),
            covered.missing::<Mode>(self.format),
            covered.missing::<Policy>(self.format),
            covered.missing_of(&[ENTERED, PASSED_ON, BROUGHT]),
        ]
        .concat()
    }
}

impl Locks {
    fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        let at = self.rng.random_range(0..of.len());
        *of.get(at).expect("below the length")
    }

    /// Picks a random element, favoring later ones.
    fn pick_recent<T: Clone>(&mut self, of: &[T]) -> Option<T> {
        let back = self.rng.random_range(0..of.len().max(1));
        let back = self.rng.random_range(0..=back);
        of.iter().nth_back(back).cloned()
    }

    fn record_outcome(&mut self, key: RequestKey, outcome: &Outcome) {
        self.covered.count_variant(outcome);
        match (key, outcome) {
            // A repeated request returns the same session, which must not be added twice.
            (_, Outcome::SessionOpened { session, .. }) if !self.sessions.contains(session) => {
                self.sessions.push(*session);
            }
            (
                RequestKey::Session { session, .. },
                Outcome::SessionExpired | Outcome::SessionClosed,
            ) => self.forget_session(session),
            (_, Outcome::Taken { grants, .. }) => {
                for grant in grants.iter().filter(|grant| grant.count > 1) {
                    self.covered.count_behavior(ENTERED);
                    self.entered.insert(grant.token);
                }
            }
            _ => {}
        }
    }

    fn record_event(&mut self, event: &EventKind) {
        match event {
            EventKind::Granted { grant, owner, session } => self.held.push(HeldGrant {
                session: *session,
                owner: owner.clone(),
                lock: grant.lock.clone(),
                token: grant.token,
            }),
            EventKind::Released { token, .. } => {
                self.gone.extend(self.held.extract_if(.., |held| held.token == *token));
            }
            EventKind::SessionExpired { session, .. } => self.forget_session(*session),
            EventKind::Revoke { .. } | EventKind::Deadlock(_) => {}
        }
    }

    fn forget_session(&mut self, session: SessionId) {
        self.sessions.retain(|one| *one != session);
        self.takers.retain(|one| one.session != session);
    }

    fn random_request(&mut self) -> Request {
        if self.chance(6)
            && let Some(again) = self.pick_recent(&self.sent.clone())
        {
            return again;
        }
        self.serial += 1;
        let seq = self.serial;
        let (key, command) = match self.rng.random_range(0..100) {
            _ if !self.format.has(Replay::Take) => self.program_request(),
            0..=44 => self.shell_request(),
            45..=49 => (self.detached_key(), self.recovery_command()),
            _ => self.program_request(),
        };
        let is_new = self.format >= THIRD && self.chance(50);
        let (key, command) =
            if is_new { self.convert_to_format_3(key, command) } else { (key, command) };
        // Occasionally report that only the most recent requests are still outstanding.
        let awaits = matches!(key, RequestKey::Session { .. }) && self.chance(15);
        let first_outstanding = if awaits { seq.saturating_sub(12) } else { 0 };
        let request = Request { key, first_outstanding, command };
        self.sent.push(request.clone());
        request
    }

    /// Returns a key for a request without a session. It includes the seed, because a cluster's id
    /// is derived from its first key.
    fn detached_key(&self) -> RequestKey {
        RequestKey::Detached(u128::from(self.serial) << 64 | u128::from(self.seed) << 32)
    }

    /// Returns a command that typically follows a recovery: raising the tokens, or using a grant
    /// from the lost cluster.
    fn recovery_command(&mut self) -> Command {
        let kind = self.pick(&[70, 85, 85, 85, 90]);
        match self.pick_recent(&self.foreign.clone()).filter(|_| self.chance(85)) {
            Some(held) => self.command_on_grant(held, kind),
            None => Command::RaiseToken { to: Token(self.pick(&[1, 40, 1 << 51, u64::MAX])) },
        }
    }

    fn program_request(&mut self) -> (RequestKey, Command) {
        let detached = self.detached_key();
        let seq = self.serial;
        let opens = self.rng.random_range(0..SESSIONS) >= self.sessions.len();
        let session = self.pick_recent(&self.sessions.clone()).filter(|_| !opens);
        match session {
            None => (detached, self.open()),
            Some(session) => {
                let command = self.command(session);
                let token_is_enough = match &command {
                    Command::Release { token, .. } => token.is_some(),
                    Command::Renew { .. }
                    | Command::Convert { .. }
                    | Command::ForceRelease { .. } => true,
                    _ => false,
                };
                let alone = token_is_enough && self.chance(30);
                (if alone { detached } else { RequestKey::Session { session, seq } }, command)
            }
        }
    }

    fn open(&mut self) -> Command {
        Command::OpenSession {
            ttl_ms: self.pick(&[1_000, 2_000, 3_000, 9_000]),
            owner: name("ci@build7"),
            meta: format!("number {}", self.serial),
            ephemeral: self.chance(20),
        }
    }

    fn command(&mut self, session: SessionId) -> Command {
        let kind = self.rng.random_range(0..100);
        match kind {
            0..=5 if self.format.has(Replay::Take) => {
                let awaited = (self.serial.saturating_sub(20)..self.serial).collect::<Vec<_>>();
                Command::Acknowledge { awaited: self.pick_recent(&awaited).into_iter().collect() }
            }
            0..=54 => self.random_acquire(session),
            55..=56 => {
                let token = None;
                let owner = Some(self.random_owner());
                Command::Release { lock: self.lock(), token, owner, all: false }
            }
            57..=59 => self.cancel(session),
            60 => Command::CloseSession,
            61 => self.invalid_acquire(session),
            _ => self.command_on_any_grant(session, kind),
        }
    }

    /// Returns a command on an existing grant, usually one that the session holds itself.
    fn command_on_any_grant(&mut self, session: SessionId, kind: u32) -> Command {
        let own = self.held.iter().filter(|held| held.session == session).cloned().collect();
        let others = [&self.held[..], &self.gone].concat();
        let of = if self.chance(12) { others } else { own };
        match self.pick_recent(&of) {
            Some(held) => self.command_on_grant(held, kind),
            None => self.random_acquire(session),
        }
    }

    fn command_on_grant(
        &mut self,
        HeldGrant { owner, lock, token, .. }: HeldGrant,
        kind: u32,
    ) -> Command {
        match kind {
            62..=68 => {
                Command::Release { lock, token: None, owner: Some(owner), all: self.chance(50) }
            }
            69..=82 => {
                let token = Some(token);
                Command::Release { lock, token, owner: None, all: self.chance(30) }
            }
            83..=86 => {
                Command::Renew { lock, token, ttl_ms: self.pick(&[None, Some(1_000), Some(4_000)]) }
            }
            87..=96 => {
                let to = self.pick(&[Mode::Exclusive, Mode::Exclusive, Mode::Shared]);
                Command::Convert { lock, token, to, wait_ms: self.pick(&[0, 300, 2_000]) }
            }
            _ => {
                let actor = name("root@ops");
                let reason = "a test, é".to_owned();
                Command::ForceRelease { lock, token, actor, reason }
            }
        }
    }

    fn random_acquire(&mut self, session: SessionId) -> Command {
        let own = self.held.iter().filter(|held| held.session == session);
        let own: Vec<Name> = own.map(|held| held.owner.clone()).collect();
        // Sometimes an existing holder asks for more, which causes re-entries and deadlocks.
        let owner = if self.chance(30) { self.pick_recent(&own) } else { None };
        Command::from(Acquire {
            wait_ms: self.pick(&[0, 200, 1_000, 1_000, 5_000]),
            policy: self.random_policy(),
            max_hold_ms: self.pick(&[0, 0, 0, 0, 0, 100, 1_500]),
            ..Acquire::new(
                self.random_lock_specs(),
                Requester::Owner {
                    owner: owner.unwrap_or_else(|| self.random_owner()),
                    age: self.pick(&[0, 0, 1, 2, 3]),
                },
            )
        })
    }

    fn random_policy(&mut self) -> Policy {
        self.pick(&[
            Policy::Detect,
            Policy::Detect,
            Policy::Detect,
            Policy::WoundWait,
            Policy::WaitDie,
        ])
    }

    fn random_lock_specs(&mut self) -> Vec<LockSpec> {
        let count = self.pick(&[1, 1, 1, 2, 3]);
        let mut wants: Vec<LockSpec> = Vec::new();
        for _ in 0..count {
            let want = self.random_lock_spec();
            if wants.iter().all(|other| other.lock != want.lock) {
                wants.push(want);
            }
        }
        wants
    }

    fn random_lock_spec(&mut self) -> LockSpec {
        let lock = self.lock();
        let mode = if lock.as_str() == "pool" {
            let most = if self.chance(5) { 4 } else { 3 };
            Mode::Permits { take: self.pick(&[1, 1, 2, 3]), of: most }
        } else {
            self.pick(&[Mode::Exclusive, Mode::Exclusive, Mode::Shared, Mode::Shared])
        };
        LockSpec { lock, mode }
    }

    fn cancel(&mut self, session: SessionId) -> Command {
        let sent = self.sent.iter().map(|request| request.key);
        let own = sent
            .filter(|key| matches!(key, RequestKey::Session { session: s, .. } if *s == session));
        let own: Vec<RequestKey> = own.collect();
        // A request that has not arrived yet can be cancelled too.
        let unseen = RequestKey::Session { session, seq: self.serial + 3 };
        Command::Cancel { target: self.pick_recent(&own).unwrap_or(unseen) }
    }

    fn invalid_acquire(&mut self, session: SessionId) -> Command {
        let Command::Acquire(ask) = self.random_acquire(session) else {
            return Command::CloseSession;
        };
        let want = |n| LockSpec { lock: name(&format!("l{n}")), mode: Mode::Shared };
        let wants = if self.chance(50) {
            (0..=GROUP_MAX).map(want).collect()
        } else {
            [&ask.wants[..], &ask.wants].concat()
        };
        Acquire { wants, ..*ask }.into()
    }

    fn lock(&mut self) -> Name {
        name(self.pick(&LOCKS))
    }

    fn random_owner(&mut self) -> Name {
        name(self.pick(&["r", "s", "t", "u", "v", "w", "x", "y"]))
    }
}
