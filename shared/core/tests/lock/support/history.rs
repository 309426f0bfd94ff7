//! Generates random histories. A driver turns their small numbers into well-formed batches, based
//! on the answers so far.

use dsync_core::lock::{
    Acquire, Applied, Batch, Command, LockMachine, LockSpec, Mode, NewSession, Outcome, Policy,
    Request, RequestKey, Requester, SessionId, Token,
};
use dsync_core::protocol::name::Name;
use proptest::prelude::*;

/// One operation of a history. Its numbers select among the existing sessions, grants and requests.
#[derive(Debug, Clone)]
pub(crate) enum Op {
    Open {
        ttl: u8,
        ephemeral: bool,
    },
    KeepAlive {
        session: u8,
    },
    Close {
        session: u8,
    },
    Acquire {
        session: u8,
        label: u8,
        wants: Vec<(u8, u8)>,
        wait: u8,
        policy: u8,
        age: u8,
        hold: u8,
    },
    /// Acquires locks in a dedicated session.
    Take {
        wants: Vec<(u8, u8)>,
        wait: u8,
        policy: u8,
        ttl: u8,
        /// Selects the command ids, if this is one of several nested commands of an owner.
        line: Option<u8>,
        keeps: bool,
    },
    /// A later action of a nested command on its level of a grant.
    Level {
        level: u8,
        act: Act,
    },
    Cancel {
        request: u8,
    },
    Release {
        session: u8,
        label: u8,
        lock: u8,
        all: bool,
    },
    ReleaseToken {
        grant: u8,
        as_session: Option<u8>,
    },
    Renew {
        grant: u8,
        ttl: u8,
    },
    Convert {
        grant: u8,
        to: bool,
        wait: u8,
        detached: bool,
    },
    Force {
        grant: u8,
    },
    Retry {
        request: u8,
    },
    Tick,
    NewTerm {
        clock_behind: u8,
    },
    Restore,
    /// The client acknowledges the answers that it has received.
    Acknowledge {
        session: u8,
    },
    RaiseToken {
        by: u8,
    },
    /// Takes a backup, or restores the last one.
    Backup {
        take: bool,
    },
    /// The cluster is lost just after a backup. Its replacement issues the same tokens and session
    /// ids again.
    NewCluster,
}

/// An action of a nested command on its level of a grant.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Act {
    KeepAlive,
    Close,
    Release,
    Renew(u8),
    /// The command exits, and asks the cluster to keep its locks for a while.
    Hold(u8),
}

/// The description of nested sessions, which is also the prefix of their owner names.
pub(crate) const NESTED: &str = "n";
/// The command ids of two owners, each with nested and sibling commands.
const LINES: [&[u128]; 8] = [&[1], &[1], &[1, 3], &[1, 4], &[1, 3, 5], &[2], &[2], &[2, 6]];

/// An operation and its timing. It runs after `pause`, or in the same log entry as the previous one
/// if `joined`.
#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(crate) pause: u8,
    pub(crate) joined: bool,
    pub(crate) op: Op,
}

fn operation_strategy() -> impl Strategy<Value = Op> {
    let n = any::<u8>;
    let wants = prop::collection::vec((0..5_u8, n()), 1..=3);
    let acquire = (n(), 0..2_u8, wants, n(), 0..8_u8, 0..4_u8, n());
    let acquire = acquire.prop_map(|(session, label, wants, wait, policy, age, hold)| {
        Op::Acquire { session, label, wants, wait, policy, age, hold }
    });
    let take = (prop::collection::vec((0..5_u8, n()), 1..=2), n(), 0..8_u8, n());
    let take = (take, prop::option::weighted(0.75, n()), prop::bool::weighted(0.3));
    let take = take.prop_map(|((mut wants, wait, policy, ttl), line, keeps)| {
        // Use only two locks, because nested commands would otherwise rarely share one.
        if line.is_some_and(|line| line < 192) {
            for (lock, _) in &mut wants {
                *lock = 3 + *lock % 2;
            }
        }
        Op::Take { wants, wait, policy, ttl, line, keeps }
    });
    let act = prop_oneof![
        Just(Act::KeepAlive),
        Just(Act::Close),
        Just(Act::Release),
        n().prop_map(Act::Renew),
        n().prop_map(Act::Hold),
    ];
    prop_oneof![
        26 => take,
        8 => (n(), act).prop_map(|(level, act)| Op::Level { level, act }),
        1 => Just(Op::NewCluster),
        3 => (n(), prop::bool::weighted(0.2)).prop_map(|(ttl, ephemeral)| Op::Open { ttl, ephemeral }),
        4 => n().prop_map(|session| Op::KeepAlive { session }),
        1 => n().prop_map(|session| Op::Close { session }),
        24 => acquire,
        3 => n().prop_map(|request| Op::Cancel { request }),
        6 => (n(), 0..2_u8, 0..5_u8, any::<bool>())
            .prop_map(|(session, label, lock, all)| Op::Release { session, label, lock, all }),
        6 => (n(), prop::option::of(n()))
            .prop_map(|(grant, as_session)| Op::ReleaseToken { grant, as_session }),
        2 => (n(), n()).prop_map(|(grant, ttl)| Op::Renew { grant, ttl }),
        5 => (n(), any::<bool>(), n(), prop::bool::weighted(0.2))
            .prop_map(|(grant, to, wait, detached)| Op::Convert { grant, to, wait, detached }),
        1 => n().prop_map(|grant| Op::Force { grant }),
        4 => n().prop_map(|request| Op::Retry { request }),
        3 => Just(Op::Tick),
        1 => n().prop_map(|clock_behind| Op::NewTerm { clock_behind }),
        1 => Just(Op::Restore),
        2 => n().prop_map(|session| Op::Acknowledge { session }),
        1 => n().prop_map(|by| Op::RaiseToken { by }),
        4 => prop::bool::weighted(0.25).prop_map(|take| Op::Backup { take }),
    ]
}

/// Returns a strategy for histories of at most `length` events.
pub(crate) fn history(length: usize) -> impl Strategy<Value = Vec<Event>> {
    let pause = prop_oneof![3 => Just(0_u8), 2 => 1..20_u8, 1 => any::<u8>()];
    let event = (pause, prop::bool::weighted(0.2), operation_strategy());
    prop::collection::vec(
        event.prop_map(|(pause, joined, op)| Event { pause, joined, op }),
        1..length,
    )
}

/// The requests sent and the answers received by all simulated clients.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) sessions: Vec<SessionId>,
    pub(crate) grants: Vec<(Name, Token, SessionId)>,
    pub(crate) requests: Vec<Request>,
    /// The levels that were granted to nested commands.
    levels: Vec<(Name, Token, SessionId)>,
    next: u64,
}

pub(crate) fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn pick<T>(from: &[T], number: u8) -> Option<&T> {
    from.get(usize::from(number) % from.len().max(1))
}

impl Clients {
    /// Adds the request or keep-alive for `op` to a batch. Does nothing if the operation has no
    /// target yet.
    pub(crate) fn add_to_batch(&mut self, op: &Op, batch: &mut Batch) {
        if let Op::KeepAlive { session } = op {
            batch.keep_alives.extend(pick(&self.sessions, *session));
        }
        if let Op::Level { level, act: Act::KeepAlive } = op {
            batch.keep_alives.extend(pick(&self.levels, *level).map(|(.., session)| session));
        }
        if let Some(request) = self.build_request(op) {
            self.requests.push(request.clone());
            batch.requests.push(request);
        }
    }

    fn build_request(&mut self, op: &Op) -> Option<Request> {
        self.next += 1;
        let next = self.next;
        let detached = RequestKey::Detached(u128::from(next));
        let of = |session: SessionId| RequestKey::Session { session, seq: next };
        let (key, command) = match op {
            Op::Open { ttl, ephemeral } => {
                let ttl_ms = 1_000 + u64::from(*ttl) * 20;
                let owner = name(&format!("client{next}"));
                let meta = format!("number {next}");
                (detached, Command::OpenSession { ttl_ms, owner, meta, ephemeral: *ephemeral })
            }
            Op::Close { session } => (of(*pick(&self.sessions, *session)?), Command::CloseSession),
            Op::Acquire { session, .. } => {
                let session = *pick(&self.sessions, *session)?;
                (of(session), acquire_command(session, op)?)
            }
            Op::Take { .. } => (detached, take_command(next, op)?),
            Op::Level { level, act } => {
                let (command, session) = level_command(pick(&self.levels, *level)?.clone(), *act)?;
                (session.map_or(detached, of), command)
            }
            Op::Cancel { request } => match pick(&self.requests, *request)?.key {
                target @ RequestKey::Session { session, .. } => {
                    (of(session), Command::Cancel { target })
                }
                target @ RequestKey::Detached(_) => (detached, Command::Cancel { target }),
            },
            Op::Release { session, label, lock, all } => {
                let session = *pick(&self.sessions, *session)?;
                let lock = lock_from_number(*lock);
                let owner = Some(owner_label(session, *label));
                (of(session), Command::Release { lock, token: None, owner, all: *all })
            }
            Op::ReleaseToken { grant, as_session } => {
                let (lock, token, _) = pick(&self.grants, *grant)?.clone();
                let key = as_session.and_then(|s| pick(&self.sessions, s));
                let command =
                    Command::Release { lock, token: Some(token), owner: None, all: false };
                (key.map_or(detached, |s| of(*s)), command)
            }
            Op::Renew { grant, ttl } => {
                let (lock, token, _) = pick(&self.grants, *grant)?.clone();
                (detached, Command::Renew { lock, token, ttl_ms: ttl_from_number(*ttl) })
            }
            Op::Convert { grant, to, wait, detached: without } => {
                let (lock, token, session) = pick(&self.grants, *grant)?.clone();
                let to = if *to { Mode::Exclusive } else { Mode::Shared };
                let wait_ms = if wait % 4 == 0 { 0 } else { u64::from(*wait) * 40 };
                let key = if *without { detached } else { of(session) };
                (key, Command::Convert { lock, token, to, wait_ms })
            }
            Op::Force { grant } => {
                let (lock, token, _) = pick(&self.grants, *grant)?.clone();
                let actor = name("root");
                let reason = "test".to_owned();
                (detached, Command::ForceRelease { lock, token, actor, reason })
            }
            Op::Retry { request } => return pick(&self.requests, *request).cloned(),
            Op::Acknowledge { session } => {
                let session = *pick(&self.sessions, *session)?;
                (
                    of(session),
                    Command::Acknowledge { awaited: self.awaited_sequence_numbers(session, next) },
                )
            }
            Op::RaiseToken { by } => (detached, self.raise_token_command(*by)),
            Op::KeepAlive { .. }
            | Op::Tick
            | Op::NewTerm { .. }
            | Op::Restore
            | Op::NewCluster
            | Op::Backup { .. } => return None,
        };
        Some(Request { key, first_outstanding: first_outstanding(key, next), command })
    }

    fn raise_token_command(&self, by: u8) -> Command {
        let last = self.grants.last().map_or(0, |(_, token, _)| token.0);
        Command::RaiseToken { to: Token(last + u64::from(by)) }
    }

    /// Returns the sequence numbers to list as awaited: about a third of the session's requests,
    /// and the number before `next`. All sessions share one counter.
    fn awaited_sequence_numbers(&self, session: SessionId, next: u64) -> Vec<u64> {
        let of = |request: &Request| match request.key {
            RequestKey::Session { session: other, seq } if other == session => Some(seq),
            _ => None,
        };
        let known = self.requests.iter().filter_map(of).filter(|seq| seq % 3 == 0);
        known.chain([next.saturating_sub(1)]).collect()
    }

    fn track_session(&mut self, session: SessionId) {
        if !self.sessions.contains(&session) {
            self.sessions.push(session);
        }
        if self.sessions.len() > 4 {
            self.sessions.remove(0);
        }
    }

    /// Records the sessions and grants from the outcomes of a batch.
    pub(crate) fn record_outcomes(&mut self, batch: &Batch, applied: &Applied) {
        let asked = batch.requests.iter().map(|r| r.key).zip(&applied.outcomes);
        let settled = applied.settled.iter().map(|(key, outcome)| (*key, outcome));
        for (key, outcome) in asked.chain(settled) {
            match (key, outcome) {
                (_, Outcome::Waits { .. }) if self.is_nested_request(key) => {}
                (_, Outcome::Taken { session, grants, .. }) if self.is_nested_request(key) => {
                    let levels = grants.iter().map(|g| (g.lock.clone(), g.token, *session));
                    self.grants.extend(levels.clone());
                    self.levels.extend(levels);
                }
                (_, Outcome::SessionOpened { session, .. } | Outcome::Waits { session, .. }) => {
                    self.track_session(*session);
                }
                (_, Outcome::Taken { session, grants, .. }) => {
                    self.track_session(*session);
                    self.grants.extend(grants.iter().map(|g| (g.lock.clone(), g.token, *session)));
                }
                (RequestKey::Session { session, .. }, Outcome::Granted(grants)) => {
                    self.grants.extend(grants.iter().map(|g| (g.lock.clone(), g.token, session)));
                }
                (RequestKey::Session { session, .. }, Outcome::Converted(g)) => {
                    self.grants.push((g.lock.clone(), g.token, session));
                }
                _ => {}
            }
        }
        for known in [&mut self.grants, &mut self.levels] {
            known.drain(..known.len().saturating_sub(8));
        }
    }

    fn is_nested_request(&self, key: RequestKey) -> bool {
        self.requests.iter().any(|request| match &request.command {
            Command::Acquire(ask) => {
                request.key == key
                    && matches!(&ask.requester, Requester::Take { line, .. } if !line.is_empty())
            }
            _ => false,
        })
    }

    /// Forgets all requests, and reloads the sessions and grants from `machine`, because its
    /// session ids may previously have belonged to other sessions.
    pub(crate) fn reset_from(&mut self, machine: &LockMachine) {
        // A cluster is named after the key of its first request, so skip some keys to get a
        // different name.
        *self = Self { next: self.next + 10, ..Self::default() };
        let sessions = machine.sessions(SessionId(0), 1_000).0;
        sessions
            .iter()
            .filter(|view| view.meta != NESTED)
            .for_each(|view| self.track_session(view.session));
        for lock in machine.list("", false, None, 1_000).0 {
            for holder in &lock.holders {
                self.grants.push((lock.name.clone(), holder.token, holder.session));
                if holder.owner.as_str().starts_with(NESTED) {
                    self.levels.extend(self.grants.last().cloned());
                }
            }
        }
    }
}

fn take_command(next: u64, op: &Op) -> Option<Command> {
    let Op::Take { wants, wait, policy, ttl, line, keeps } = op else { return None };
    let line = line.and_then(|line| pick(&LINES, line)).map_or(Vec::new(), |line| line.to_vec());
    let meta = if line.is_empty() { "t" } else { NESTED }.to_owned();
    let wants = distinct_lock_specs(wants);
    let owner = name(&format!("{meta}{next}"));
    let ttl_ms = 1_000 + u64::from(*ttl) * 30;
    let waiting_ttl_ms = 1_000 + u64::from(*wait.min(ttl)) * 10;
    let wait_ms = wait_ms(*wait);
    let policy = policy_from_number(*policy);
    let session = Some(NewSession { owner, meta, ttl_ms });
    let requester = Requester::Take { session, line, self_renewing: *keeps };
    Some(Acquire { wait_ms, policy, waiting_ttl_ms, ..Acquire::new(wants, requester) }.into())
}

/// Returns the command for an action on a level, and the session whose key it needs.
fn level_command(
    (lock, token, session): (Name, Token, SessionId),
    act: Act,
) -> Option<(Command, Option<SessionId>)> {
    Some(match act {
        Act::KeepAlive => return None,
        Act::Close => (Command::CloseSession, Some(session)),
        Act::Release => (Command::ReleaseLevel { lock, token, session }, None),
        Act::Renew(ttl) => {
            (Command::RenewLevel { lock, token, session, ttl_ms: ttl_from_number(ttl) }, None)
        }
        Act::Hold(time) => {
            let after_ms = u64::from(time) * 10;
            let meta = NESTED.to_owned();
            (Command::CloseLater { after_ms, meta }, Some(session))
        }
    })
}

/// Returns the `first_outstanding` of a request. Occasionally the client reports that it awaits
/// nothing older than its last ten requests.
fn first_outstanding(key: RequestKey, next: u64) -> u64 {
    match key {
        RequestKey::Session { .. } if next.is_multiple_of(7) => next.saturating_sub(10),
        _ => 0,
    }
}

fn ttl_from_number(number: u8) -> Option<u64> {
    number.is_multiple_of(2).then_some(1_000 + u64::from(number) * 10)
}

fn acquire_command(session: SessionId, op: &Op) -> Option<Command> {
    let Op::Acquire { label, wants, wait, policy, age, hold, .. } = op else { return None };
    let wants = distinct_lock_specs(wants);
    let owner = owner_label(session, *label);
    let age = u64::from(*age);
    let wait_ms = wait_ms(*wait);
    let policy = policy_from_number(*policy);
    let note = format!("note {hold}");
    let max_hold_ms = if hold % 8 == 0 { 100 + u64::from(*hold) * 10 } else { 0 };
    let waiting_ttl_ms = 1_000 + u64::from(*hold) * 4;
    Some(match hold % 16 {
        0..=4 => Command::from(Acquire {
            wait_ms,
            policy,
            max_hold_ms,
            note,
            waiting_ttl_ms,
            ..Acquire::new(wants, Requester::Owner { owner, age })
        }),
        5 | 6 => Command::from(Acquire {
            waiting_ttl_ms,
            wait_ms,
            policy,
            max_hold_ms,
            note,
            ..Acquire::new(
                wants,
                Requester::Take { session: None, line: Vec::new(), self_renewing: false },
            )
        }),
        _ => Command::from(Acquire {
            wait_ms,
            policy,
            max_hold_ms,
            ..Acquire::new(wants, Requester::Owner { owner, age })
        }),
    })
}

fn wait_ms(wait: u8) -> u64 {
    if wait.is_multiple_of(5) { 0 } else { u64::from(wait) * 40 }
}

fn policy_from_number(number: u8) -> Policy {
    match number {
        0 | 1 | 3 => Policy::WoundWait,
        2 => Policy::WaitDie,
        _ => Policy::Detect,
    }
}

fn lock_from_number(number: u8) -> Name {
    name(["a", "b", "c", "d", "pool"][usize::from(number % 5)])
}

fn owner_label(session: SessionId, label: u8) -> Name {
    name(&format!("s{}{}", session.0, ["x", "y"][usize::from(label % 2)]))
}

fn distinct_lock_specs(wants: &[(u8, u8)]) -> Vec<LockSpec> {
    let mut named: Vec<LockSpec> = Vec::new();
    for (lock, mode) in wants {
        let lock = lock_from_number(*lock);
        let mode = match (lock.as_str(), mode % 16) {
            (_, 0) => Mode::Permits { take: 1, of: 2 },
            ("pool", m) if m < 15 => Mode::Permits { take: 1 + u32::from(m % 3), of: 3 },
            (_, m) if m < 8 => Mode::Shared,
            _ => Mode::Exclusive,
        };
        if named.iter().all(|w| w.lock != lock) {
            named.push(LockSpec { lock, mode });
        }
    }
    named
}
