//! Tests restores under the rules of format 1, where a backup replaces the running state: no lease
//! ends early, and no lock is granted while another client may still use it.
//!
//! The last tests cover the rules that format 3 adds to merging a backup.

use super::*;
use crate::compat::format::{Format, Introduced as _};
use crate::lock::{
    Acquire, Batch, Command, DEFAULT_LOCK_DELAY_MS, LockSpec, Mode, Outcome, REMEMBER_MS, Request,
    RequestKey, Requester, Settings,
};
use crate::migrate::Replay;
use crate::raft::LogPosition;

const TTL: u64 = 15_000;

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

/// A lock machine whose clock is controlled by the test.
struct Cluster {
    machine: LockMachine,
    index: u64,
    t_ms: u64,
}

impl Cluster {
    fn starting_at(t_ms: u64) -> Self {
        let mut machine = LockMachine::new();
        machine.set_format(Format::FIRST);
        Self { machine, index: 0, t_ms }
    }

    fn apply(&mut self, requests: Vec<Request>) -> Vec<Outcome> {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.t_ms };
        let settings = Settings { new_term_grace_ms: 0, ..Settings::default() };
        self.machine.apply(at, &Batch { settings, requests, ..Batch::default() }).outcomes
    }

    fn request(&mut self, key: RequestKey, command: Command) -> Outcome {
        self.apply(vec![Request { key, first_outstanding: 0, command }]).remove(0)
    }

    fn open(&mut self, key: u128) -> SessionId {
        let owner = name("o");
        let open =
            Command::OpenSession { ttl_ms: TTL, owner, meta: String::new(), ephemeral: false };
        let opened = self.request(RequestKey::Detached(key), open);
        let Outcome::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
        session
    }

    fn acquire(
        &mut self,
        (session, seq): (SessionId, u64),
        lock: &str,
        mode: Mode,
        (wait_ms, max_hold_ms): (u64, u64),
    ) -> Outcome {
        let acquire = Command::from(Acquire {
            wait_ms,
            max_hold_ms,
            ..Acquire::new(
                vec![LockSpec { lock: name(lock), mode }],
                Requester::Owner { owner: name(&format!("w{seq}")), age: 0 },
            )
        });
        self.request(RequestKey::Session { session, seq }, acquire)
    }

    fn try_acquire(&mut self, who: (SessionId, u64), lock: &str, mode: Mode) -> Outcome {
        self.acquire(who, lock, mode, (0, 0))
    }

    /// Restores a backup, and asserts that the resulting state is valid and canonical.
    fn restore(&mut self, backup: Snapshot) {
        let restored = backup.restored_from_backup(&self.machine, 0).unwrap();
        self.machine = LockMachine::restore(restored.clone()).unwrap();
        self.machine.set_format(Format::FIRST);
        assert_eq!(self.machine.snapshot(), restored, "canonical");
        self.index = 0;
    }

    fn advance_time(&mut self, ms: u64) {
        self.t_ms += ms;
        self.apply(Vec::new());
    }
}

/// Two successive clusters are restored from the same backup, and clients may still have tokens
/// from the first.
#[test]
fn clusters_restored_from_the_same_backup_do_not_reuse_tokens() {
    let backup = Cluster::starting_at(0).machine.snapshot();
    let mut last = Token(0);
    for floor in [1 << 40, (1 << 40) + (1 << 20)] {
        let mut cluster = Cluster::starting_at(0);
        let restored = backup.clone().restored_from_backup(&cluster.machine, floor).unwrap();
        cluster.machine = LockMachine::restore(restored).unwrap();
        let session = cluster.open(1);
        let granted = cluster.try_acquire((session, 1), "x", Mode::Exclusive);
        let Outcome::Granted(grants) = granted else { panic!("{granted:?}") };
        assert!(grants[0].token > last, "{grants:?} after {last:?}");
        last = grants[0].token;
    }
}

#[test]
fn lock_acquired_after_backup_stays_blocked_until_its_lease_expires() {
    let mut cluster = Cluster::starting_at(0);
    cluster.open(1);
    let backup = cluster.machine.snapshot();
    let late = cluster.open(2);
    assert!(matches!(cluster.try_acquire((late, 1), "x", Mode::Exclusive), Outcome::Granted(_)));
    cluster.advance_time(5_000);
    cluster.restore(backup);

    let other = cluster.open(3);
    let refused = cluster.try_acquire((other, 1), "x", Mode::Exclusive);
    let Outcome::WouldBlock { delay: Some(delay), .. } = refused else { panic!("{refused:?}") };
    assert_eq!(delay.remaining_ms, TTL - 5_000);
    assert_eq!(delay.reason, "held by w1 when a backup was restored");
    cluster.advance_time(TTL - 5_001);
    assert!(matches!(
        cluster.try_acquire((other, 2), "x", Mode::Exclusive),
        Outcome::WouldBlock { .. }
    ));
    cluster.advance_time(1);
    assert!(matches!(cluster.try_acquire((other, 3), "x", Mode::Exclusive), Outcome::Granted(_)));
}

#[test]
fn restore_keeps_expiring_and_delayed_locks_blocked_for_the_lock_delay() {
    let mut cluster = Cluster::starting_at(0);
    let backup = cluster.machine.snapshot();
    let first = cluster.open(1);
    let second = cluster.open(2);
    cluster.try_acquire((first, 1), "x", Mode::Shared);
    cluster.acquire((second, 1), "y", Mode::Exclusive, (0, TTL - 1));
    cluster.advance_time(TTL - 1);
    cluster.restore(backup);
    let left = |lock: &str| cluster.machine.get(lock).unwrap().delay.unwrap().remaining_ms;
    assert_eq!((left("x"), left("y")), (DEFAULT_LOCK_DELAY_MS, DEFAULT_LOCK_DELAY_MS));
    let other = cluster.open(3);
    assert!(matches!(cluster.try_acquire((other, 1), "x", Mode::Shared), Outcome::Granted(_)));
    assert!(matches!(
        cluster.try_acquire((other, 2), "y", Mode::Shared),
        Outcome::WouldBlock { .. }
    ));
    cluster.advance_time(DEFAULT_LOCK_DELAY_MS);
    assert!(matches!(cluster.try_acquire((other, 3), "y", Mode::Shared), Outcome::Granted(_)));
}

/// Returns a cluster with a holder that has a maximum hold time, and one waiter. 9 s of their
/// session's lease have elapsed.
fn cluster_with_waiter(t_ms: u64) -> (Cluster, SessionId) {
    let mut cluster = Cluster::starting_at(t_ms);
    let session = cluster.open(1);
    cluster.acquire((session, 1), "x", Mode::Exclusive, (0, 20_000));
    cluster.advance_time(9_000);
    cluster.acquire((session, 2), "x", Mode::Exclusive, (30_000, 0));
    (cluster, session)
}

#[test]
fn restored_sessions_get_a_full_lease_regardless_of_the_backup_clock() {
    for (backed_up_at, runs_at) in [(0, 5_000_000), (5_000_000, 40), (700, 700)] {
        let (source, session) = cluster_with_waiter(backed_up_at);
        let mut cluster = Cluster::starting_at(runs_at);
        cluster.advance_time(0);
        cluster.restore(source.machine.snapshot());
        assert_eq!(cluster.machine.now_ms(), runs_at);
        // The last entry before the restore may be long ago.
        cluster.advance_time(2 * REMEMBER_MS);
        assert_eq!(cluster.machine.now_ms(), runs_at + 2 * REMEMBER_MS);
        let view = cluster.machine.sessions(SessionId(0), 9).0.remove(0);
        assert_eq!((view.session, view.expires_in_ms), (session, TTL));
        let lock = cluster.machine.get("x").unwrap();
        assert_eq!((lock.holders[0].expires_in_ms, lock.waiters.len()), (11_000, 1));
        cluster.advance_time(11_000);
        assert!(cluster.machine.get("x").unwrap().holders.is_empty(), "held longest");
        cluster.advance_time(3_999);
        assert_eq!(cluster.machine.counts().sessions, 1);
        cluster.advance_time(1);
        assert_eq!(cluster.machine.counts().sessions, 0);
    }
}

#[test]
fn holder_in_the_backup_keeps_its_lock_without_a_lock_delay() {
    let (mut cluster, session) = cluster_with_waiter(0);
    let backup = cluster.machine.snapshot();
    cluster.restore(backup);
    let lock = cluster.machine.get("x").unwrap();
    assert_eq!((lock.holders.len(), lock.delay), (1, None));
    let release = Command::Release {
        lock: name("x"),
        token: Some(lock.holders[0].token),
        owner: None,
        all: true,
    };
    cluster.request(RequestKey::Session { session, seq: 9 }, release);
    assert_eq!(cluster.machine.get("x").unwrap().holders[0].owner, name("w2"));
}

#[test]
fn restore_blocks_a_semaphore_whose_token_and_permit_count_conflict() {
    let mut source = Cluster::starting_at(0);
    let theirs = source.open(1);
    source.try_acquire((theirs, 1), "x", Mode::Permits { take: 1, of: 3 });
    let mut cluster = Cluster::starting_at(0);
    let ours = cluster.open(1);
    cluster.try_acquire((ours, 2), "x", Mode::Permits { take: 1, of: 5 });
    cluster.restore(source.machine.snapshot());

    let more = Mode::Permits { take: 1, of: 3 };
    assert!(matches!(cluster.try_acquire((theirs, 5), "x", more), Outcome::WouldBlock { .. }));
    cluster.advance_time(TTL);
    cluster.advance_time(DEFAULT_LOCK_DELAY_MS);
    assert_eq!(cluster.machine.get("x"), None, "nothing is left of a free lock");
}

/// Listing the few locks that have waiters must not require a scan of all locks.
#[test]
fn locks_with_waiters_are_indexed() {
    let mut cluster = Cluster::starting_at(0);
    let holder = cluster.open(1);
    let waiter = cluster.open(2);
    for n in 0..100 {
        cluster.try_acquire((holder, n), &format!("lock-{n:02}"), Mode::Exclusive);
    }
    for (seq, lock) in [(1, "lock-07"), (2, "lock-70")] {
        let queued = cluster.acquire((waiter, seq), lock, Mode::Exclusive, (10_000, 0));
        assert!(matches!(queued, Outcome::Queued { .. }), "{queued:?}");
    }
    let listed = |cluster: &Cluster| {
        let (items, more) = cluster.machine.list("lock", true, None, 10);
        assert!(!more);
        items.into_iter().map(|lock| lock.name).collect::<Vec<_>>()
    };
    let both = [name("lock-07"), name("lock-70")];
    assert_eq!(listed(&cluster), both);
    assert!(cluster.machine.awaited.iter().eq(&both), "no more is looked at");
    let restored = LockMachine::restore(cluster.machine.snapshot()).unwrap();
    assert_eq!(restored.awaited, cluster.machine.awaited);
    cluster.advance_time(10_000);
    assert_eq!(listed(&cluster), []);
    assert!(cluster.machine.awaited.is_empty());
}

impl Cluster {
    fn with_format(format: Format, t_ms: u64) -> Self {
        let mut cluster = Self::starting_at(t_ms);
        cluster.machine.set_format(format);
        cluster
    }

    /// Merges a backup as a node does, with `clock` as the floor for the counters.
    fn merge(&mut self, backup: &Snapshot, clock: u64) {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.t_ms };
        self.machine = self.machine.with_backup(backup.clone(), at, clock).unwrap();
    }
}

#[test]
fn restored_counters_exceed_the_clock_only_if_the_backup_is_ahead_of_it() {
    const LAST: u64 = 1 << 50;
    for (format, clock, last) in [
        (Replay::RestoreFollowsClock.since(), LAST + 9, LAST + 9),
        (Replay::RestoreFollowsClock.since(), LAST - 9, LAST - 9 + (1 << 40)),
        (Replay::RestoreFollowsClock.since(), LAST - 5, LAST - 5 + (1 << 40)),
        (Replay::RestoreMergesLocks.since(), LAST - 9, LAST + RESTORE_GAP),
        (Replay::RestoreMergesLocks.since(), LAST + 9, LAST + RESTORE_GAP),
    ] {
        let mut lost = Cluster::with_format(format, 0);
        lost.request(RequestKey::Detached(1), Command::RaiseToken { to: Token(LAST) });
        let mut cluster = Cluster::with_format(format, 0);
        cluster.merge(&lost.machine.snapshot(), clock);
        assert_eq!(cluster.machine.counts().last_token, Token(last), "{format}");
        assert_eq!(cluster.open(2), SessionId(last + 1), "{format}");
    }
}

#[test]
fn restore_keeps_live_leases_and_gives_restored_sessions_a_full_lease() {
    for (format, left) in [
        (Replay::RestoreAgesLeases.since(), TTL - 9_000),
        (Replay::RestoreMergesLocks.since(), TTL),
    ] {
        let mut lost = Cluster::with_format(format, 0);
        let mut cluster = Cluster::with_format(format, 500);
        let old = lost.open(2);
        let new = cluster.open(4);
        lost.try_acquire((old, 1), "old", Mode::Exclusive);
        cluster.try_acquire((new, 1), "new", Mode::Exclusive);
        cluster.t_ms += 9_000;
        cluster.merge(&lost.machine.snapshot(), 0);
        let left_of = |lock| cluster.machine.get(lock).unwrap().holders[0].expires_in_ms;
        assert_eq!((left_of("new"), left_of("old")), (left, TTL), "{format}");
    }
}

/// After the first merge, `x` and `y` have the same token. The second merge drops only the grant of
/// `x`.
#[test]
fn dropped_grant_does_not_invalidate_another_lock_with_the_same_token() {
    for (format, is_kept) in
        [(Replay::LostGrantsByLock.since(), true), (Replay::RestoreMergesLocks.since(), false)]
    {
        let [mut first, mut second, mut third] =
            [0; 3].map(|t_ms| Cluster::with_format(format, t_ms));
        let sessions = [first.open(2), second.open(4), third.open(6)];
        first.try_acquire((sessions[0], 1), "x", Mode::Exclusive);
        let granted = second.try_acquire((sessions[1], 1), "y", Mode::Exclusive);
        third.try_acquire((sessions[2], 1), "x", Mode::Exclusive);
        second.merge(&first.machine.snapshot(), 0);
        let before = third.machine.clone_without_indexes();
        third.merge(&second.machine.snapshot(), 0);
        assert_eq!(third.machine.locks_granted_since(&before), 1);
        let holder = third.machine.get("y").unwrap().holders[0].session;
        let repeated = third.try_acquire((holder, 1), "y", Mode::Exclusive);
        assert_eq!(repeated, if is_kept { granted } else { Outcome::SessionExpired }, "{format}");
    }
}

#[test]
fn unnamed_backup_is_foreign_to_a_cluster_formed_with_a_name() {
    let mut lost = Cluster::starting_at(0);
    let session = lost.open(2);
    lost.try_acquire((session, 1), "x", Mode::Exclusive);
    for (formed_at, comes_back) in [(1, false), (2, true), (3, true)] {
        let mut cluster = Cluster::with_format(Replay::Origin.since(), 0);
        let id = crate::node::ClusterId::formed_at(Format(formed_at), 0x700);
        cluster.machine.initialize_from_origin(Origin { cluster: id, base: 100 });
        (0..10).for_each(|_| cluster.advance_time(1));
        cluster.merge(&lost.machine.snapshot(), 0);
        assert_eq!(cluster.machine.get("x").is_some(), comes_back, "formed at {formed_at}");
    }
}
