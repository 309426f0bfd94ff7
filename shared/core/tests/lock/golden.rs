//! Checks that the disk and wire encodings do not change. The golden list may only grow at its end,
//! and each enum variant must keep its number.

use std::fmt::Write as _;

use dsync_core::compat::format::Format;
use dsync_core::lock::{
    Acquire, Batch, Command, CycleStep, Delay, Event, EventKind, Grant, Holder, LockSpec, LockView,
    Lookup, Mode, NewSession, Outcome, Policy, Request, RequestKey, Requester, SessionId,
    SessionView, Settings, Snapshot, Token, Waiter,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::script::Script;
use crate::support::history::name;

const SESSION: SessionId = SessionId(300);

fn sample_lock_spec(mode: Mode) -> LockSpec {
    LockSpec { lock: name("lock"), mode }
}

fn grant() -> Grant {
    Grant { lock: name("lock"), mode: Mode::Shared, token: Token(7), count: 2 }
}

fn sample_holder() -> Holder {
    let owner = name("owner");
    let mode = Mode::Exclusive;
    let token = Token(7);
    Holder { owner, session: SESSION, mode, token, count: 1, expires_in_ms: 15_000 }
}

fn sample_cycle_step() -> CycleStep {
    let waiter = name("a");
    let lock = name("lock");
    let holder = name("b");
    CycleStep { waiter, session: SESSION, lock, holder }
}

fn sample_delay() -> Delay {
    Delay { remaining_ms: 900, reason: "why".to_owned() }
}

fn sample_commands() -> Vec<Command> {
    let lock = || name("lock");
    vec![
        Command::OpenSession {
            ttl_ms: 15_000,
            owner: name("ci"),
            meta: "m".to_owned(),
            ephemeral: true,
        },
        Command::CloseSession,
        Command::Cancel { target: RequestKey::Session { session: SESSION, seq: 4 } },
        Command::Release { lock: lock(), token: Some(Token(7)), owner: None, all: false },
        Command::Renew { lock: lock(), token: Token(7), ttl_ms: Some(2_000) },
        Command::Convert { lock: lock(), token: Token(7), to: Mode::Shared, wait_ms: 1 },
        Command::ForceRelease {
            lock: lock(),
            token: Token(7),
            actor: name("root"),
            reason: "r".to_owned(),
        },
        Command::Acknowledge { awaited: vec![3, 300] },
        Command::RaiseToken { to: Token(300) },
        Command::ReleaseLevel { lock: lock(), token: Token(7), session: SESSION },
        Command::RenewLevel {
            lock: lock(),
            token: Token(7),
            session: SESSION,
            ttl_ms: Some(2_000),
        },
        Command::CloseLater { after_ms: 2_000, meta: "m".into() },
        Command::from(acquire_with_options()),
    ]
}

fn acquire_with_options() -> Acquire {
    let requester = Requester::Owner { owner: name("o"), age: 9 };
    let plain = Acquire::new(vec![sample_lock_spec(Mode::Exclusive)], requester);
    Acquire { wait_ms: 1_000, max_hold_ms: 10, waiting_ttl_ms: 5_000, note: "n".into(), ..plain }
}

fn sample_outcomes() -> Vec<Outcome> {
    vec![
        Outcome::SessionOpened { session: SESSION, ttl_ms: 15_000 },
        Outcome::SessionClosed,
        Outcome::Granted(vec![grant()]),
        Outcome::Queued { position: 2, blockers: vec![sample_holder()] },
        Outcome::WouldBlock { holders: vec![sample_holder()], delay: Some(sample_delay()) },
        Outcome::Timeout,
        Outcome::Deadlock(vec![sample_cycle_step()]),
        Outcome::Wounded { lock: name("lock"), by: name("old") },
        Outcome::Cancelled,
        Outcome::Released { token: Token(7), remaining: 1 },
        Outcome::Renewed { expires_in_ms: 15_000, session: SESSION },
        Outcome::Converted(grant()),
        Outcome::SessionExpired,
        Outcome::NotHolder { current: vec![sample_holder()] },
        Outcome::LimitReached("l".to_owned()),
        Outcome::StaleSeq,
        Outcome::Invalid("i".to_owned()),
        Outcome::Acknowledged,
        Outcome::TokenRaised { last: Token(300) },
        Outcome::Taken { session: SESSION, ttl_ms: 60_000, grants: vec![grant()] },
        Outcome::Waits {
            session: SESSION,
            ttl_ms: 5_000,
            position: 1,
            blockers: vec![sample_holder()],
        },
        Outcome::Repeated,
    ]
}

fn sample_events() -> Vec<EventKind> {
    let lock = || name("lock");
    vec![
        EventKind::Granted { grant: grant(), owner: name("o"), session: SESSION },
        EventKind::Released {
            lock: lock(),
            token: Token(7),
            owner: name("o"),
            why: "w".to_owned(),
        },
        EventKind::Revoke {
            lock: lock(),
            token: Token(7),
            session: SESSION,
            by: name("old"),
            grace_ms: 2_000,
        },
        EventKind::SessionExpired { session: SESSION, owner: name("o") },
        EventKind::Deadlock(vec![sample_cycle_step()]),
    ]
}

fn sample_views() -> (LockView, SessionView) {
    let waiter = Waiter {
        owner: name("w"),
        session: SESSION,
        mode: Mode::Exclusive,
        position: 1,
        waiting_ms: 5,
        group: vec![name("other")],
        upgrade: false,
    };
    let lock = LockView {
        name: name("lock"),
        mode: Some(Mode::Exclusive),
        holders: vec![sample_holder()],
        waiters: vec![waiter],
        delay: Some(sample_delay()),
        more_holders: 3,
        more_waiters: 4,
    };
    let session = SessionView {
        session: SESSION,
        owner: name("o"),
        meta: "m".to_owned(),
        ttl_ms: 15_000,
        expires_in_ms: 14_000,
        grants: 1,
        tickets: 2,
    };
    (lock, session)
}

/// Appends the encoding of `value` to `out`, and asserts that it round-trips.
fn append_encoding<T>(out: &mut String, what: &str, value: &T)
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    let bytes = postcard::to_stdvec(value).unwrap();
    assert_eq!(postcard::from_bytes::<T>(&bytes).unwrap(), *value);
    let shown = format!("{value:?}");
    let variant = shown.split([' ', '(', '{']).next().unwrap();
    write!(out, "{what} {variant} ").unwrap();
    for byte in bytes {
        write!(out, "{byte:02x}").unwrap();
    }
    out.push('\n');
}

fn encode_all() -> String {
    let mut out = String::new();
    for command in sample_commands() {
        append_encoding(&mut out, "command", &command);
    }
    for outcome in sample_outcomes() {
        append_encoding(&mut out, "outcome", &outcome);
    }
    for kind in sample_events() {
        append_encoding(&mut out, "event", &kind);
    }
    for policy in [Policy::Detect, Policy::WoundWait, Policy::WaitDie] {
        append_encoding(&mut out, "policy", &policy);
    }
    for key in [RequestKey::Session { session: SESSION, seq: 4 }, RequestKey::Detached(1 << 100)] {
        append_encoding(&mut out, "key", &key);
    }
    let lookups =
        [Lookup::Pending { position: 3 }, Lookup::Done(Outcome::Timeout), Lookup::Unknown];
    for lookup in lookups {
        append_encoding(&mut out, "lookup", &lookup);
    }
    append_encoding(&mut out, "settings", &Settings::default());
    append_encoding(
        &mut out,
        "event",
        &Event { index: 1, at_ms: 2, kind: sample_events().remove(3) },
    );
    let (lock, session) = sample_views();
    append_encoding(&mut out, "view", &lock);
    append_encoding(&mut out, "view", &session);
    let key = RequestKey::Detached(5);
    let request = Request { key, first_outstanding: 0, command: Command::CloseSession };
    let keep_alives = vec![SESSION];
    let settings = Settings::default();
    append_encoding(&mut out, "batch", &Batch { settings, keep_alives, requests: vec![request] });
    append_encoding(&mut out, "snapshot", &snapshot(Format::FIRST));
    append_encoding(&mut out, "snapshot", &snapshot(Format(2)));
    append_encoding(&mut out, "snapshot", &snapshot(Format(3)));
    append_encoding(&mut out, "snapshot", &snapshot(Format(4)));
    out
}

/// Returns a snapshot that contains every kind of data that `format` can store.
fn snapshot(format: Format) -> Snapshot {
    let mut script = Script::new();
    script.set_format(format);
    script.replay(
        "settings wound_grace=2000\n\
         d1 open a ttl=5000 meta=m\n\
         d2 open b ttl=60000 ephemeral\n\
         2.1 acquire x hold=9000\n\
         1.1 acquire x wait=10000 policy=wound-wait\n\
         2.2 acquire y:shared owner=t1\n\
         2.3 acquire y:shared owner=t2\n\
         2.4 convert y token=2 to=exclusive wait=5000\n\
         2.5/2 acquire y:shared,pool:1/3 owner=t2\n\
         2.6 acquire pool:1/3,x owner=t2 wait=5000\n\
         2.7 acquire z owner=t3\n\
         d3 force z token=5 reason=why\n\
         ---\n",
    );
    if format > Format::FIRST {
        script.replay("d4 take w line=1,300\nd5 take w line=1,300,2 wait=9000\n---\n");
    }
    if format > Format(2) {
        script
            .replay("d6 take w line=1,300 keeps\nd7 take w line=300 ttl=1000\n+1000\ntick\n---\n");
        script.replay("1.2 acquire w owner=t wait=9000 note=n waiting=2000\n---\n");
    }
    script.snapshot()
}

#[test]
fn disk_and_wire_encodings_match_the_golden_file() {
    let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lock/golden.txt");
    let now = encode_all();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&file, &now).unwrap();
    }
    let golden = std::fs::read_to_string(&file).unwrap();
    for (line, (was, is)) in golden.lines().zip(now.lines()).enumerate() {
        assert_eq!(is, was, "golden.txt:{}: nodes could not read each other", line + 1);
    }
    assert_eq!(golden.lines().count(), now.lines().count(), "UPDATE_GOLDEN=1 adds what is new");
}

/// A new variant fails to compile here until it is given a number, and must then be added to the
/// lists above.
#[test]
fn every_variant_has_its_golden_bytes() {
    let number = |bytes: Vec<u8>| usize::from(bytes[0]);
    for command in sample_commands() {
        assert_eq!(number(postcard::to_stdvec(&command).unwrap()), command_number(&command));
    }
    assert!(sample_commands().iter().map(command_number).is_sorted_by(|a, b| a < b));
    for (place, outcome) in sample_outcomes().iter().enumerate() {
        assert_eq!(number(postcard::to_stdvec(outcome).unwrap()), place);
        assert_eq!(outcome_number(outcome), place);
    }
    assert_eq!(
        (sample_commands().len(), sample_outcomes().len(), sample_events().len()),
        (13, 22, 5)
    );
}

#[test]
fn superseded_commands_decode_as_the_acquire_that_they_stand_for() {
    let decode = |hex: &str| {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        postcard::from_bytes::<Command>(&(0..hex.len()).step_by(2).map(byte).collect::<Vec<_>>())
    };
    let modes = [Mode::Exclusive, Mode::Shared, Mode::Permits { take: 1, of: 3 }];
    let group = Acquire {
        wants: modes.map(sample_lock_spec).into(),
        wait_ms: 5_000,
        policy: Policy::WoundWait,
        waiting_ttl_ms: 0,
        note: String::new(),
        ..acquire_with_options()
    };
    let take = |session, self_renewing| Acquire {
        requester: Requester::Take { session, line: vec![1, 300], self_renewing },
        ..acquire_with_options()
    };
    let opening_take = |self_renewing| {
        let session = NewSession { owner: name("o"), meta: "m".into(), ttl_ms: 60_000 };
        Acquire { max_hold_ms: 0, note: String::new(), ..take(Some(session), self_renewing) }
    };
    for (hex, expected) in [
        ("0203046c6f636b00046c6f636b01046c6f636b020103016f882701090a", group),
        ("0a01046c6f636b00016f016de0d4038827e807000201ac02", opening_take(false)),
        ("0b01046c6f636b00016f016de0d4038827e807000201ac02", opening_take(true)),
        ("0f01046c6f636b00016fe80700090a016e8827", acquire_with_options()),
        ("1001046c6f636b008827e807000201ac02010a016e", take(None, true)),
    ] {
        assert_eq!(decode(hex), Ok(expected.into()), "{hex}");
    }
    assert!(decode("7f").is_err());
}

fn command_number(command: &Command) -> usize {
    match command {
        Command::OpenSession { .. } => 0,
        Command::CloseSession => 1,
        Command::Cancel { .. } => 3,
        Command::Release { .. } => 4,
        Command::Renew { .. } => 5,
        Command::Convert { .. } => 6,
        Command::ForceRelease { .. } => 7,
        Command::Acknowledge { .. } => 8,
        Command::RaiseToken { .. } => 9,
        Command::ReleaseLevel { .. } => 12,
        Command::RenewLevel { .. } => 13,
        Command::CloseLater { .. } => 14,
        Command::Acquire(_) => 17,
    }
}

fn outcome_number(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::SessionOpened { .. } => 0,
        Outcome::SessionClosed => 1,
        Outcome::Granted(_) => 2,
        Outcome::Queued { .. } => 3,
        Outcome::WouldBlock { .. } => 4,
        Outcome::Timeout => 5,
        Outcome::Deadlock(_) => 6,
        Outcome::Wounded { .. } => 7,
        Outcome::Cancelled => 8,
        Outcome::Released { .. } => 9,
        Outcome::Renewed { .. } => 10,
        Outcome::Converted(_) => 11,
        Outcome::SessionExpired => 12,
        Outcome::NotHolder { .. } => 13,
        Outcome::LimitReached(_) => 14,
        Outcome::StaleSeq => 15,
        Outcome::Invalid(_) => 16,
        Outcome::Acknowledged => 17,
        Outcome::TokenRaised { .. } => 18,
        Outcome::Taken { .. } => 19,
        Outcome::Waits { .. } => 20,
        Outcome::Repeated => 21,
    }
}
