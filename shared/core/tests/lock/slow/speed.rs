//! Prints the throughput of the machine without asserting on it. Only the outcomes and the final
//! counts are checked.
//!
//! Run with `cargo test --release -p dsync-core --test lock speed -- --nocapture`.
#![expect(clippy::print_stderr, reason = "the figure is the point")]
#![expect(clippy::disallowed_methods, reason = "a test may look at the clock")]

use std::time::Instant;

use dsync_core::lock::{
    Acquire, Batch, Command, LockMachine, LockSpec, Mode, Outcome, Policy, Request, RequestKey,
    Requester, SessionId,
};
use dsync_core::raft::LogPosition;

use crate::support::history::name;

/// Scales the workload, so that a debug build does a twentieth of the work.
const SCALE: u64 = if cfg!(debug_assertions) { 1 } else { 20 };

#[derive(Debug, Default)]
struct Node {
    machine: LockMachine,
    index: u64,
    seqs: Vec<(SessionId, u64)>,
    batch: Batch,
}

impl Node {
    fn with_sessions(number: u128) -> Self {
        let mut node = Self::default();
        for nonce in 0..number {
            let owner = name("bench");
            let meta = String::new();
            let command = Command::OpenSession { ttl_ms: 15_000, owner, meta, ephemeral: false };
            node.push(RequestKey::Detached(nonce), 0, command);
        }
        for outcome in node.flush() {
            let Outcome::SessionOpened { session, .. } = outcome else { panic!("{outcome:?}") };
            node.seqs.push((session, 0));
        }
        node
    }

    fn push(&mut self, key: RequestKey, first_outstanding: u64, command: Command) {
        self.batch.requests.push(Request { key, first_outstanding, command });
    }

    fn push_for_session(&mut self, who: usize, command: Command) {
        let (session, seq) = &mut self.seqs[who];
        *seq += 1;
        let session = *session;
        let seq = *seq;
        self.push(RequestKey::Session { session, seq }, seq, command);
    }

    fn flush(&mut self) -> Vec<Outcome> {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.index };
        let applied = self.machine.apply(at, &self.batch);
        self.batch.requests.clear();
        self.batch.keep_alives.clear();
        applied.outcomes
    }

    fn snapshot_size(&self) -> usize {
        postcard::to_stdvec(&self.machine.frozen()).unwrap().len()
    }
}

fn acquire_command(lock: &str, wait_ms: u64) -> Command {
    Command::from(Acquire {
        wait_ms,
        ..Acquire::new(
            vec![LockSpec { lock: name(lock), mode: Mode::Exclusive }],
            Requester::Owner { owner: name("bench"), age: 0 },
        )
    })
}

fn release_command(lock: &str) -> Command {
    Command::Release { lock: name(lock), token: None, owner: Some(name("bench")), all: false }
}

fn print_throughput(what: &str, number: u64, since: Instant) {
    let per_second = u128::from(number) * 1_000_000 / since.elapsed().as_micros().max(1);
    eprintln!("{what}: {number} in {:?}, {per_second}/s", since.elapsed());
}

#[test]
fn speed_of_acquire_release_cycles_without_leaking_state() {
    let mut node = Node::with_sessions(64);
    let rounds = 50_000 * SCALE / 64;
    let mut first = 0;
    let since = Instant::now();
    for round in 0..rounds {
        for who in 0..64 {
            node.push_for_session(who, acquire_command(&format!("lock-{round}-{who}"), 0));
        }
        assert!(node.flush().iter().all(|o| matches!(o, Outcome::Granted(_))));
        for who in 0..64 {
            node.push_for_session(who, release_command(&format!("lock-{round}-{who}")));
        }
        assert!(node.flush().iter().all(|o| matches!(o, Outcome::Released { .. })));
        node.batch.keep_alives.extend(node.seqs.iter().map(|(session, _)| *session));
        if round == 10 {
            first = node.snapshot_size();
        }
    }
    print_throughput("acquire and release, batches of 64", rounds * 128, since);
    let counts = node.machine.counts();
    assert_eq!((counts.locks, counts.grants, counts.tickets), (0, 0, 0));
    // The snapshot may grow slightly, because a few counters in each of the 64 sessions need more
    // bytes.
    assert!(
        node.snapshot_size() <= first + 64 * 24,
        "{} bytes, {first} at first",
        node.snapshot_size()
    );
}

#[test]
fn speed_of_passing_one_lock_through_many_waiters() {
    let mut node = Node::with_sessions(1_000);
    let since = Instant::now();
    for who in 0..1_000 {
        node.push_for_session(who, acquire_command("one", 60_000));
        node.flush();
    }
    print_throughput("waiters queued at one lock", 1_000, since);
    let since = Instant::now();
    for who in 0..1_000 {
        node.push_for_session(who, release_command("one"));
        assert!(matches!(node.flush().as_slice(), [Outcome::Released { .. }]));
    }
    print_throughput("hand-overs of one lock", 1_000, since);
    assert_eq!(node.machine.counts().locks, 0);
}

#[test]
fn speed_of_keep_alives() {
    let mut node = Node::with_sessions(10_000);
    let since = Instant::now();
    for _ in 0..2 * SCALE {
        node.batch.keep_alives.extend(node.seqs.iter().map(|(session, _)| *session));
        node.flush();
    }
    print_throughput("keep-alives of 10 000 sessions", 20_000 * SCALE, since);
    assert_eq!(node.machine.counts().sessions, 10_000);
}

/// Each waiter holds a lock that the next one wants, so the deadlock search must follow the whole
/// chain.
#[test]
fn speed_of_a_long_chain_of_waiters() {
    let mut node = Node::with_sessions(1_000);
    for who in 0..1_000 {
        node.push_for_session(who, acquire_command(&format!("own-{who}"), 0));
    }
    node.flush();
    let since = Instant::now();
    for who in (1..1_000).rev() {
        node.push_for_session(who, acquire_command(&format!("own-{}", who - 1), 60_000));
    }
    assert!(node.flush().iter().all(|o| matches!(o, Outcome::Queued { .. })));
    print_throughput("links of a chain of waiters", 999, since);
    let since = Instant::now();
    node.push_for_session(0, acquire_command("own-999", 60_000));
    assert!(matches!(node.flush().as_slice(), [Outcome::Deadlock(_)]));
    print_throughput("cycle of 1 000 found", 1, since);
}

/// Each request waits for two locks, one of which the next owner holds. None is stuck, but that is
/// known for each only after the next, so rescanning all of them at every step would take hours.
#[test]
fn speed_of_a_long_chain_of_groups() {
    let count = 1_000 * usize::try_from(SCALE).unwrap();
    let start = count;
    let beside = count + 1;
    let mut node = Node::with_sessions(u128::try_from(count).unwrap() + 2);
    let both = |one: String, other: String, mode| {
        let wants = [one, other].map(|lock| LockSpec { lock: name(&lock), mode }).to_vec();
        let policy = Policy::Detect;
        let owner = name("bench");
        Command::from(Acquire {
            wait_ms: 60_000,
            policy,
            ..Acquire::new(wants, Requester::Owner { owner, age: 0 })
        })
    };
    for who in 0..=start {
        node.push_for_session(who, acquire_command(&format!("own-{who}"), 0));
    }
    node.flush();
    for who in 0..count - 1 {
        let next = both(format!("own-{}", who + 1), format!("free-{who}"), Mode::Exclusive);
        node.push_for_session(who, next);
    }
    // This request waits for the next requester, and will share with it the lock that both want.
    node.push_for_session(beside, both("own-0".to_owned(), format!("own-{start}"), Mode::Shared));
    assert!(node.flush().iter().all(|o| matches!(o, Outcome::Queued { .. })));
    let since = Instant::now();
    node.push_for_session(start, both("own-0".to_owned(), "free".to_owned(), Mode::Shared));
    assert!(matches!(node.flush().as_slice(), [Outcome::Queued { .. }]));
    print_throughput("chain of groups found to be none", 1, since);
}
