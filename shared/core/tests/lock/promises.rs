//! Tests the guarantees for live clients: busy sessions lose no answers, wounds are lifted, and
//! restores take no locks away.

use dsync_core::compat::format::Format;
use dsync_core::limits::tunable_limit::override_limits_from_seed;
use dsync_core::lock::{
    Acquire, Applied, Batch, Command, LockMachine, LockSpec, Lookup, Mode, NewSession, Outcome,
    Policy, Request, RequestKey, Requester, SessionId, Settings, Snapshot, Token,
};
use dsync_core::raft::LogPosition;

use crate::support::history::name;

const TTL_MS: u64 = 15_000;

/// A lock machine with a clock that the test controls.
struct Cluster {
    machine: LockMachine,
    index: u64,
    t_ms: u64,
}

impl Cluster {
    fn new() -> Self {
        Self { machine: LockMachine::new(), index: 0, t_ms: 1_000 }
    }

    fn apply(&mut self, requests: Vec<Request>) -> Applied {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.t_ms };
        let settings = Settings { new_term_grace_ms: 0, ..Settings::default() };
        self.machine.apply(at, &Batch { settings, requests, ..Batch::default() })
    }

    fn advance_time(&mut self, ms: u64) {
        self.t_ms += ms;
        self.apply(Vec::new());
    }

    fn keep_alive(&mut self, session: SessionId) {
        self.index += 1;
        let at = LogPosition { index: self.index, term: 1, t_ms: self.t_ms };
        let batch = Batch { keep_alives: vec![session], ..Batch::default() };
        assert!(self.machine.apply(at, &batch).keep_alives[0].is_some(), "{session:?} lives");
    }

    fn request(&mut self, key: RequestKey, first_outstanding: u64, command: Command) -> Outcome {
        self.apply(vec![Request { key, first_outstanding, command }]).outcomes.remove(0)
    }

    fn open(&mut self, who: &str) -> SessionId {
        self.open_with_key(u128::from(self.index) + 1, who)
    }

    fn open_with_key(&mut self, request: u128, who: &str) -> SessionId {
        let owner = name(who);
        let meta = String::new();
        let open = Command::OpenSession { ttl_ms: TTL_MS, owner, meta, ephemeral: false };
        let key = RequestKey::Detached(request);
        let Outcome::SessionOpened { session, .. } = self.request(key, 0, open) else { panic!() };
        session
    }

    fn acquire_lock(&mut self, session: SessionId, seq: u64, lock: &str, wait_ms: u64) -> Outcome {
        self.request(
            key(session, seq),
            1,
            acquire_command(lock, &format!("o{seq}"), wait_ms, Policy::Detect),
        )
    }

    fn release_token(&mut self, session: SessionId, seq: u64, lock: &str, token: Token) -> Outcome {
        self.request(key(session, seq), 1, release_command(lock, token))
    }

    fn restore(&mut self, backup: &Snapshot) {
        let restored = backup.clone().restored_from_backup(&self.machine, 0).unwrap();
        self.machine = LockMachine::restore(restored).unwrap();
    }

    fn is_free(&self, lock: &str) -> bool {
        self.machine.get(lock).is_none_or(|view| view.holders.is_empty())
    }
}

fn key(session: SessionId, seq: u64) -> RequestKey {
    RequestKey::Session { session, seq }
}

fn acquire_command(lock: &str, owner: &str, wait_ms: u64, policy: Policy) -> Command {
    let wants = vec![LockSpec { lock: name(lock), mode: Mode::Exclusive }];
    Command::from(Acquire {
        wait_ms,
        policy,
        ..Acquire::new(wants, Requester::Owner { owner: name(owner), age: 0 })
    })
}

fn release_command(lock: &str, token: Token) -> Command {
    Command::Release { lock: name(lock), token: Some(token), owner: None, all: false }
}

fn token(outcome: &Outcome) -> Token {
    let Outcome::Granted(grants) = outcome else { panic!("{outcome:?}") };
    grants[0].token
}

/// One request of a session waits for a long time while thousands of others complete. One release
/// arrives late, as if it had been sent to a leader that died.
#[test]
fn late_release_is_executed_after_thousands_of_later_requests() {
    for acknowledges in [false, true] {
        let mut cluster = Cluster::new();
        let other = cluster.open("other");
        let busy = cluster.open("busy");
        cluster.acquire_lock(other, 1, "far", 0);
        assert!(matches!(cluster.acquire_lock(busy, 1, "far", 86_400_000), Outcome::Queued { .. }));
        let held = token(&cluster.acquire_lock(busy, 2, "late", 0));
        let (late, mut seq) = (3, 3);
        for _ in 0..1_500 {
            let taken = token(&cluster.acquire_lock(busy, seq + 1, "x", 0));
            cluster.release_token(busy, seq + 2, "x", taken);
            seq += 2;
            if acknowledges && seq.is_multiple_of(101) {
                seq += 1;
                let awaited = vec![1, late];
                let told = cluster.request(key(busy, seq), 1, Command::Acknowledge { awaited });
                assert_eq!(told, Outcome::Acknowledged);
            }
        }
        let released = cluster.release_token(busy, late, "late", held);
        assert_eq!(released, Outcome::Released { token: held, remaining: 0 });
        assert_eq!(cluster.release_token(busy, late, "late", held), released, "and once");
        assert!(cluster.is_free("late"));
        assert!(matches!(cluster.machine.lookup(&key(busy, 1)), Lookup::Pending { .. }));
        let bytes = postcard::to_stdvec(&cluster.machine.frozen()).unwrap().len();
        assert!(!acknowledges || bytes < 10_000, "{bytes} bytes of answers that are known");
    }
}

/// Under format 1, the outcome must match that of a released node.
#[test]
fn format_1_refuses_a_late_request_as_stale() {
    let mut cluster = Cluster::new();
    cluster.machine.set_format(Format::FIRST);
    let busy = cluster.open("busy");
    for seq in 3..1_100 {
        cluster.acquire_lock(busy, seq, "x", 0);
    }
    assert_eq!(cluster.acquire_lock(busy, 2, "late", 0), Outcome::StaleSeq);
}

#[test]
fn only_a_holder_that_chose_wound_wait_is_wounded() {
    let keeps_lock = |format, policy, waits_first: bool| {
        let mut cluster = Cluster::new();
        cluster.machine.set_format(format);
        let [older, younger] = ["older", "younger"].map(|who| cluster.open(who));
        let first = waits_first.then(|| token(&cluster.acquire_lock(younger, 1, "x", 0)));
        cluster.request(key(younger, 2), 1, acquire_command("x", "o", 10_000, policy));
        first.map(|first| cluster.release_token(younger, 3, "x", first));
        cluster.request(key(older, 1), 1, acquire_command("x", "o", 10_000, Policy::WoundWait));
        cluster.advance_time(5_000);
        cluster.machine.get("x").unwrap().holders[0].session == younger
    };
    for waits_first in [false, true] {
        let policies = [Policy::Detect, Policy::WaitDie, Policy::WoundWait];
        let kept = |format| policies.map(|policy| keeps_lock(format, policy, waits_first));
        assert_eq!(kept(Format::LATEST), [true, true, false]);
        assert_eq!(kept(Format(6)), [false; 3], "the released rule");
    }
}

#[test]
fn wound_is_lifted_if_the_wounding_request_times_out() {
    let mut cluster = Cluster::new();
    let older = cluster.open("older");
    let younger = cluster.open("younger");
    let wound = |wait_ms| acquire_command("x", "o", wait_ms, Policy::WoundWait);
    let held = token(&cluster.request(key(younger, 1), 1, wound(0)));
    let asked = cluster.request(key(older, 1), 1, wound(500));
    assert!(matches!(asked, Outcome::Queued { .. }), "{asked:?}");
    cluster.advance_time(600);
    assert_eq!(cluster.machine.lookup(&key(older, 1)), Lookup::Done(Outcome::Timeout));
    cluster.advance_time(5_000);
    assert!(cluster.machine.validate("x", held).is_some(), "who gave up takes nothing");

    // A request that waits for longer than the grace period gets the lock.
    cluster.request(key(older, 2), 1, wound(10_000));
    cluster.advance_time(Settings::default().wound_grace_ms);
    assert!(cluster.machine.validate("x", held).is_none());
    assert!(matches!(cluster.machine.lookup(&key(older, 2)), Lookup::Done(Outcome::Granted(_))));
}

/// The wounded holder now waits for an owner that waits for it. That request was allowed only
/// because the holder was about to lose its lock.
#[test]
fn wound_is_not_lifted_if_that_would_leave_a_deadlock() {
    let mut cluster = Cluster::new();
    let sessions = ["oldest", "middle", "youngest"].map(|who| cluster.open(who));
    let [oldest, middle, youngest] = sessions;
    let of = |session, seq, lock, wait_ms, policy| {
        (key(session, seq), acquire_command(lock, "o", wait_ms, policy))
    };
    let mut ask = |(key, command)| cluster.request(key, 1, command);
    ask(of(youngest, 1, "x", 0, Policy::WoundWait));
    ask(of(middle, 1, "y", 0, Policy::Detect));
    ask(of(oldest, 1, "x", 500, Policy::WoundWait));
    ask(of(middle, 2, "x", 60_000, Policy::Detect));
    let waits = ask(of(youngest, 2, "y", 60_000, Policy::Detect));
    assert!(matches!(waits, Outcome::Queued { .. }), "{waits:?}");
    for _ in 0..3 {
        cluster.advance_time(1_000);
        for session in &sessions {
            cluster.keep_alive(*session);
        }
    }
    let middle_has_both = cluster.machine.lookup(&key(middle, 2));
    assert!(matches!(middle_has_both, Lookup::Done(Outcome::Granted(_))), "{middle_has_both:?}");
}

/// Session `a` held the lock at the time of the backup and has released it. Session `b` holds it
/// now.
#[test]
fn restore_does_not_take_a_lock_from_a_live_session() {
    let mut cluster = Cluster::new();
    let a = cluster.open("a");
    let b = cluster.open("b");
    let first = token(&cluster.acquire_lock(a, 1, "x", 0));
    assert!(matches!(cluster.acquire_lock(b, 1, "x", 60_000), Outcome::Queued { .. }));
    assert!(matches!(cluster.acquire_lock(b, 2, "x", 60_000), Outcome::Queued { .. }));
    let backup = cluster.machine.snapshot();
    cluster.request(key(b, 3), 1, Command::Cancel { target: key(b, 2) });
    cluster.release_token(a, 2, "x", first);
    let Lookup::Done(granted) = cluster.machine.lookup(&key(b, 1)) else { panic!("b waits") };
    let second = token(&granted);

    (0..2).for_each(|_| cluster.restore(&backup));
    assert!(cluster.machine.validate("x", second).is_some(), "b keeps it");
    assert!(matches!(cluster.acquire_lock(a, 3, "x", 0), Outcome::WouldBlock { .. }));
    cluster.release_token(b, 4, "x", second);
    assert!(cluster.is_free("x"), "and what b has withdrawn stays so");
    let third = token(&cluster.acquire_lock(a, 4, "x", 0));
    assert!(third > second, "{third:?} after {second:?}");
    cluster.release_token(a, 5, "x", third);
    assert_eq!(cluster.machine.get("x"), None);
}

/// The cluster is lost, and its replacement already has clients of its own when the backup is
/// restored.
#[test]
fn restore_into_a_new_cluster_recovers_only_non_conflicting_grants() {
    let mut lost = Cluster::new();
    (0..10).for_each(|_| lost.advance_time(1));
    let old = lost.open("old");
    let x = token(&lost.acquire_lock(old, 1, "x", 0));
    lost.acquire_lock(old, 2, "y", 0);
    let mut cluster = Cluster::new();
    let new = cluster.open("new");
    let y = token(&cluster.acquire_lock(new, 1, "y", 0));
    let restored = lost.machine.snapshot().restored_from_backup(&cluster.machine, 7).unwrap();
    cluster.machine = LockMachine::restore(restored).unwrap();
    cluster.advance_time(0);
    let holds = |cluster: &Cluster, lock, token| cluster.machine.validate(lock, token).is_some();
    assert!(holds(&cluster, "x", x) && holds(&cluster, "y", y));
    cluster.advance_time(TTL_MS - 1);
    cluster.keep_alive(new);
    assert!(holds(&cluster, "x", x), "a full lease, for its client may be alive");
    cluster.advance_time(1);
    cluster.advance_time(Settings::default().lock_delay_ms);
    assert!(holds(&cluster, "y", y));
    assert_eq!(cluster.machine.get("x"), None, "nothing stays stuck");
}

/// Both clusters issue the same session ids, and clients of the lost cluster retry their requests.
#[test]
fn restored_session_gets_a_new_id_if_its_id_is_in_use() {
    let (mut lost, mut cluster) = (Cluster::new(), Cluster::new());
    let old = lost.open_with_key(500, "old");
    let new = cluster.open_with_key(600, "new");
    assert_eq!(old, new);
    let x = token(&lost.acquire_lock(old, 1, "x", 0));
    lost.acquire_lock(old, 2, "y", 0);
    let backup = lost.machine.snapshot();
    let y = token(&cluster.acquire_lock(new, 1, "y", 0));
    cluster.restore(&backup);
    assert!(cluster.machine.validate("x", x).is_some(), "it comes back");
    assert!(cluster.machine.validate("y", y).is_some(), "and takes nothing");

    let again = cluster.open_with_key(500, "old");
    assert!(again > new, "{again:?} is not {new:?}");
    assert_eq!(token(&cluster.acquire_lock(again, 1, "x", 0)), x);
    assert_eq!(cluster.acquire_lock(again, 2, "y", 0), Outcome::SessionExpired, "another has it");
    cluster.release_token(again, 3, "x", x);
    cluster.restore(&backup);
    assert!(cluster.is_free("x"), "what was given back stays so, restored once more");
    // A later backup of the lost cluster contains a session that is new to this cluster.
    let late = lost.open_with_key(501, "late");
    let z = token(&lost.acquire_lock(late, 1, "z", 0));
    cluster.restore(&lost.machine.snapshot());
    assert!(cluster.machine.validate("z", z).is_some() && cluster.is_free("x"));
}

/// An operator restores an outdated backup by mistake, and then the correct one.
#[test]
fn later_backup_replaces_unused_sessions_from_an_earlier_restore() {
    for format in [Format::LATEST, Format::FIRST] {
        let mut lost = Cluster::new();
        lost.machine.set_format(format);
        let ann = lost.open_with_key(500, "a");
        let bob = lost.open_with_key(501, "b");
        let x = token(&lost.acquire_lock(ann, 1, "x", 0));
        let y = token(&lost.acquire_lock(bob, 1, "y", 0));
        let z = token(&lost.acquire_lock(bob, 2, "z", 0));
        let earlier = lost.machine.snapshot();
        lost.release_token(ann, 2, "x", x);
        let x = token(&lost.acquire_lock(bob, 3, "x", 0));
        lost.release_token(bob, 4, "y", y);
        let later = lost.machine.snapshot();

        let mut cluster = Cluster::new();
        let new = cluster.open_with_key(600, "new");
        cluster.restore(&earlier);
        assert!(matches!(cluster.acquire_lock(new, 1, "x", 60_000), Outcome::Queued { .. }));
        assert!(matches!(cluster.acquire_lock(new, 2, "y", 60_000), Outcome::Queued { .. }));
        cluster.restore(&later);
        cluster.advance_time(0);
        let holds = |cluster: &Cluster, lock, token| cluster.machine.validate(lock, token);
        assert!(holds(&cluster, "x", x).is_some(), "{format}: bob has it since");
        assert!(holds(&cluster, "z", z).is_some(), "{format}: as in both");
        let served = cluster.machine.lookup(&key(new, 2));
        assert!(matches!(served, Lookup::Done(Outcome::Granted(_))), "{format}: {served:?}");

        // Changes made in this cluster since the restore take precedence over any backup.
        let session = cluster.machine.get("z").unwrap().holders[0].session;
        cluster.release_token(session, 9, "z", z);
        lost.acquire_lock(ann, 3, "late", 0);
        cluster.restore(&lost.machine.snapshot());
        assert!(cluster.is_free("z") && !cluster.is_free("x"), "{format}");
        cluster.restore(&earlier);
        assert!(holds(&cluster, "x", x).is_some(), "{format}: an older one changes nothing");
    }
}

/// A backup of format 1 does not contain the name of its cluster.
#[test]
fn format_1_backup_is_attributed_to_this_cluster_when_plausible() {
    let mut cluster = Cluster::new();
    cluster.machine.set_format(Format::FIRST);
    let a = cluster.open("a");
    let x = token(&cluster.acquire_lock(a, 1, "x", 0));
    let backup = cluster.machine.snapshot();
    cluster.machine.set_format(Format::LATEST);
    cluster.request(key(a, 2), 1, Command::CloseSession);
    cluster.restore(&backup);
    assert!(cluster.is_free("x"), "its holder has ended");
    let mut new = Cluster::new();
    new.restore(&backup);
    assert!(new.machine.validate("x", x).is_some(), "here nobody knows of it");
}

#[test]
fn tokens_continue_above_a_raised_counter() {
    let mut cluster = Cluster::new();
    let session = cluster.open("a");
    assert_eq!(
        token(&cluster.acquire_lock(session, 1, "x", 0)),
        Token(1),
        "a new cluster begins with 1"
    );
    let mut raise = |id, to| {
        cluster.request(RequestKey::Detached(id), 0, Command::RaiseToken { to: Token(to) })
    };
    assert_eq!(raise(90, 5_000), Outcome::TokenRaised { last: Token(5_000) });
    assert_eq!(raise(91, 20), Outcome::TokenRaised { last: Token(5_000) });
    assert!(matches!(raise(92, u64::MAX), Outcome::Invalid(_)));
    assert_eq!(token(&cluster.acquire_lock(session, 2, "y", 0)), Token(5_001));
}

/// For any limits, a client that lists its awaited requests gets every answer, and each request
/// takes effect once.
#[test]
fn acknowledging_session_keeps_awaited_outcomes_at_every_limit() {
    for seed in 1..60 {
        let _drawn = override_limits_from_seed(seed);
        let mut cluster = Cluster::new();
        let session = cluster.open("a");
        let mut seq = 0;
        let mut lost = Vec::new();
        let mut next = || {
            seq += 1;
            seq
        };
        for round in 1..400 {
            let lock = format!("l{}", round % 7);
            let asked = next();
            let taken = token(&cluster.acquire_lock(session, asked, &lock, 0));
            if round % 7 == 6 {
                // The answer to this request is lost, and the client retries after other requests
                // have completed.
                lost.push((asked, lock, taken));
            } else {
                cluster.release_token(session, next(), &lock, taken);
            }
            if round % 10 == 0 {
                let awaited = lost.iter().map(|(seq, ..)| *seq).collect();
                cluster.request(key(session, next()), 1, Command::Acknowledge { awaited });
            }
            if round % 7 == 5
                && let Some((asked, lock, taken)) = lost.pop()
            {
                assert_eq!(
                    token(&cluster.acquire_lock(session, asked, &lock, 0)),
                    taken,
                    "seed {seed}"
                );
                cluster.release_token(session, next(), &lock, taken);
                assert!(cluster.is_free(&lock));
            }
        }
    }
}

/// Another client holds the lock in the cluster where the backup is restored, so the former holder
/// must learn that it has lost the lock.
#[test]
fn retry_after_a_restore_does_not_report_a_lost_lock_as_granted() {
    let take = |who: &str| {
        Command::from(Acquire {
            waiting_ttl_ms: TTL_MS,
            ..Acquire::new(
                vec![LockSpec { lock: name("x"), mode: Mode::Exclusive }],
                Requester::Take {
                    session: Some(NewSession {
                        owner: name(who),
                        meta: String::new(),
                        ttl_ms: TTL_MS,
                    }),
                    line: Vec::new(),
                    self_renewing: false,
                },
            )
        })
    };
    let (mut before, mut cluster) = (Cluster::new(), Cluster::new());
    before.open_with_key(7 << 64, "first");
    cluster.open_with_key(8 << 64, "first");
    let key = |id| RequestKey::Detached(id);
    assert!(matches!(before.request(key(100), 0, take("early")), Outcome::Taken { .. }));
    assert!(matches!(cluster.request(key(200), 0, take("late")), Outcome::Taken { .. }));
    cluster.restore(&before.machine.snapshot());
    assert_eq!(cluster.request(key(100), 0, take("early")), Outcome::SessionExpired);
    assert_eq!(cluster.machine.get("x").unwrap().holders[0].owner, name("late"));
}
