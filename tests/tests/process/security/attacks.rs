//! What callers may send that is wrong, or odd: the data of `abuse.rs`.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

use dsync::api::{
    AdminRequest, CacheRequest, LockRequest, NodeRequest, QueueRequest, RequestHeader,
};
use dsync_core::cache::op::Action;
use dsync_core::lock::{Command, Request, RequestKey, SessionId};
use dsync_core::node::Role;
use dsync_core::queue::{self, Backoff, NewJob};
use dsync_tests::cache::test_client::{set, set_for};
use dsync_tests::jobs::test_client::job;
use dsync_tests::load::holdings::name;
use dsync_tests::wire::{frame, request_frame};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// What has to come of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Then {
    /// An error, or the end of the connection.
    Refused,
    /// Whatever the answer, the next call on the connection is answered.
    GoesOn,
    /// The node waits for the rest, for a while.
    Waits,
}

/// Bytes and what has to come of them.
pub(super) type Attack = (String, Vec<u8>, Then);

fn noise(length: usize) -> Vec<u8> {
    let mut noise = vec![0; length];
    SmallRng::seed_from_u64(7).fill_bytes(&mut noise);
    noise
}

/// In place of a greeting.
pub(super) fn greetings() -> Vec<Attack> {
    let tls = [b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", &noise(600)[..]].concat();
    let all: Vec<(&str, Vec<u8>, Then)> = vec![
        ("half a greeting", b"DSYNC/1 pla".to_vec(), Then::Waits),
        ("half a greeting of TLS", tls[..40].to_vec(), Then::Waits),
        ("a greeting without an end", [b"DSYNC/1 ", &[b'x'; 10_000][..]].concat(), Then::Refused),
        ("an HTTP/2 request", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), Then::Refused),
        ("half an HTTP request", b"GET / HTTP/1.1\r\nHost: x\r\n".to_vec(), Then::Waits),
        ("a broken Redis command", b"*1\r\n+PING\r\n".to_vec(), Then::Refused),
        ("an SSH greeting", b"SSH-2.0-OpenSSH_9.2\r\n".to_vec(), Then::Refused),
        ("a greeting of TLS that is none", tls, Then::Refused),
        ("another version", b"DSYNC/9 plane=client id=x ver=9\r\n".to_vec(), Then::Refused),
        ("an unknown plane", b"DSYNC/1 plane=backdoor id=x ver=9\r\n".to_vec(), Then::Refused),
        // Its name is the caller's matter; how a log shows it is not.
        (
            "control characters",
            b"DSYNC/1 plane=client id=\x1b[31m\0 ver=9\r\n".to_vec(),
            Then::Waits,
        ),
        ("a megabyte of noise", noise(1 << 20), Then::Refused),
    ];
    all.into_iter().map(|(what, bytes, then)| (what.to_owned(), bytes, then)).collect()
}

/// After a good greeting, where a frame belongs.
pub(super) fn frames() -> Vec<Attack> {
    let mut altered = frame(b"hello");
    altered[7] ^= 1;
    let length = |length: u32| [length.to_be_bytes().to_vec(), vec![0; 64]].concat();
    let all: Vec<(&str, Vec<u8>, Then)> = vec![
        ("an empty frame", frame(b""), Then::Refused),
        ("the largest length", length(u32::MAX), Then::Refused),
        ("a length over the limit", length((1 << 20) + 1), Then::Refused),
        ("the largest length there may be", length(1 << 20), Then::Waits),
        ("half a frame", frame(b"hello")[..10].to_vec(), Then::Waits),
        ("half a header", frame(b"hello")[..5].to_vec(), Then::Waits),
        ("an altered frame", altered, Then::Refused),
        ("a frame of noise", frame(&noise(1_000)), Then::Refused),
        ("a frame of ones", frame(&[0xff; 100]), Then::Refused),
        ("noise", noise(100_000), Then::Refused),
        ("a second greeting", b"DSYNC/1 plane=peer id=x ver=1\r\n".to_vec(), Then::Refused),
        ("an unknown request", request_frame(1, (30, 0), &[99]), Then::Refused),
        ("a request cut short", request_frame(1, (30, 0), &[0]), Then::Refused),
    ];
    all.into_iter().map(|(what, bytes, then)| (what.to_owned(), bytes, then)).collect()
}

/// A write to something of that name, at a node of that role.
fn write(role: Role, to: &str) -> NodeRequest {
    let head = RequestHeader::default();
    match role {
        Role::Lock => NodeRequest::Lock { head, request: open_session(to, 60_000) },
        Role::Queue => push(to, job("attack", "x")),
        Role::Cache => change(to, set("x")),
    }
}

fn open_session(owner: &str, ttl_ms: u64) -> LockRequest {
    let command =
        Command::OpenSession { ttl_ms, owner: name(owner), meta: String::new(), ephemeral: false };
    let key = RequestKey::Detached(rand::random());
    LockRequest::Do(Request { key, first_outstanding: 0, command })
}

fn push(to: &str, job: NewJob) -> NodeRequest {
    order(to, queue::Command::Push { jobs: vec![job] }, 0)
}

fn order(to: &str, command: queue::Command, wait_ms: u64) -> NodeRequest {
    let request = QueueRequest::Do { queue: name(to), command, wait_ms, durability: None };
    NodeRequest::Queue { head: RequestHeader::default(), request }
}

fn change(key: &str, action: Action) -> NodeRequest {
    let request = CacheRequest::Do { changes: vec![(name(key), action)] };
    NodeRequest::Cache { head: RequestHeader::default(), request }
}

fn bytes_of(request: &NodeRequest) -> Vec<u8> {
    postcard::to_stdvec(request).unwrap()
}

/// Good requests but for the name in them.
pub(super) fn names(role: Role) -> Vec<Attack> {
    const GOOD: &[u8] = b"\x0bplaceholder";
    let message = bytes_of(&write(role, "placeholder"));
    let at = message.windows(GOOD.len()).position(|part| part == GOOD).unwrap();
    let length = |length: u64| postcard::to_stdvec(&length).unwrap();
    let text = |text: &[u8]| [length(u64::try_from(text.len()).unwrap()), text.to_vec()].concat();
    let all = [
        ("no name", text(b"")),
        ("a name of 256 letters", text(&[b'x'; 256])),
        ("a name of almost a megabyte", text(&vec![b'x'; (1 << 20) - 200])),
        ("a name that is not UTF-8", text(b"\xff\xfe\xc0\x80")),
        ("a name with a zero", text(b"a\0b")),
        ("a name of two lines", text(b"a\nb")),
        ("a name that colours the terminal", text(b"\x1b[31mred")),
        ("a name that claims 4 GiB", length(1 << 32)),
        ("a name that claims a terabyte", length(1 << 40)),
        ("a name that claims all there is", length(u64::MAX)),
    ];
    let spelt = |(what, name): (&str, Vec<u8>)| {
        let message = [&message[..at], &name, &message[at + GOOD.len()..]].concat();
        (what.to_owned(), request_frame(1, (30, 0), &message), Then::Refused)
    };
    all.into_iter().map(spelt).collect()
}

/// Odd, and no reason to hang up.
pub(super) fn oddities(role: Role) -> Vec<Attack> {
    let ping = NodeRequest::Admin { head: RequestHeader::default(), request: AdminRequest::Ping };
    let ping = bytes_of(&ping);
    let twice = request_frame(1, (30, 0), &bytes_of(&write(role, "twice"))).repeat(2);
    let cancel = postcard::to_stdvec(&(1_u32, [0_u8; 16], 0_u64, 1_u32, 99_u64)).unwrap();
    let three_years = 3 * 366 * 24 * 3_600;
    let mut all = vec![
        ("one id for two requests".to_owned(), twice),
        ("a cancel of nothing".to_owned(), frame(&cancel)),
        ("no time".to_owned(), request_frame(1, (0, 0), &ping)),
        ("three years of time".to_owned(), request_frame(1, (three_years, 0), &ping)),
    ];
    all.extend(extremes(role).into_iter().map(|request| {
        (format!("{request:.200?}"), request_frame(1, (30, 0), &bytes_of(&request)))
    }));
    all.into_iter().map(|(what, bytes)| (what, bytes, Then::GoesOn)).collect()
}

/// Numbers at the ends of their range.
fn extremes(role: Role) -> Vec<NodeRequest> {
    const HUGE: [u64; 3] = [0, 1_000_000_000_000_000_000, u64::MAX];
    let head = RequestHeader::default;
    match role {
        Role::Lock => {
            let mut all: Vec<_> = HUGE.map(|ttl_ms| open_session("extreme", ttl_ms)).into();
            all.push(LockRequest::KeepAlive { session: SessionId(u64::MAX) });
            all.push(LockRequest::Events { from_index: u64::MAX, wait_ms: u64::MAX });
            all.into_iter().map(|request| NodeRequest::Lock { head: head(), request }).collect()
        }
        Role::Queue => {
            let backoff = Backoff { base_ms: u64::MAX, max_ms: u64::MAX };
            let jobs = HUGE.map(|ms| NewJob {
                delay_ms: ms,
                ttl_ms: ms,
                priority: u8::MAX,
                max_attempts: u32::MAX,
                backoff,
                ..job(&format!("extreme-{ms}"), "x")
            });
            let pop = |lease_ms| queue::Command::Pop {
                request: rand::random(),
                max: u32::MAX,
                lease_ms,
                ack: false,
                consumer: name("extreme"),
            };
            let pops = HUGE.map(|lease_ms| order("extreme", pop(lease_ms), u64::MAX));
            jobs.into_iter().map(|job| push("extreme", job)).chain(pops).collect()
        }
        Role::Cache => {
            let mut all: Vec<_> = HUGE.map(|ttl_ms| change("extreme", set_for("x", ttl_ms))).into();
            all.push(change("number", Action::Increment { by: i64::MIN }));
            all.push(change("number", Action::Increment { by: i64::MIN }));
            let many =
                CacheRequest::Get { keys: vec![name("k"); 50_000], max_stale_ms: Some(u64::MAX) };
            all.push(NodeRequest::Cache { head: head(), request: many });
            let none = CacheRequest::Do { changes: Vec::new() };
            all.push(NodeRequest::Cache { head: head(), request: none });
            all
        }
    }
}
