//! The invalid and unusual input that `abuse.rs` sends to a node.

use dsync::api::{
    AdminRequest, CacheRequest, KeyRequest, LockRequest, NodeRequest, QueueRequest, RequestHeader,
};
use dsync_core::cache::op::Action;
use dsync_core::lock::{Command, Request, RequestKey, SessionId};
use dsync_core::node::Role;
use dsync_core::queue::{self, Backoff, NewJob};
use dsync_harness::cache::test_client::{set, set_with_ttl};
use dsync_harness::jobs::test_client::job;
use dsync_harness::load::holdings::name;
use dsync_harness::wire::{frame, request_frame};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// The expected reaction of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    /// The node returns an error or closes the connection.
    Refused,
    /// Whatever the answer, the next call on the connection is answered.
    StaysOpen,
    /// The node waits for the rest of the input, until a timeout.
    Waits,
}

/// A description, the bytes to send, and the expected reaction.
pub(super) type Attack = (String, Vec<u8>, Expected);

fn random_bytes(length: usize) -> Vec<u8> {
    let mut noise = vec![0; length];
    SmallRng::seed_from_u64(7).fill_bytes(&mut noise);
    noise
}

/// Returns input to send in place of a valid handshake.
pub(super) fn invalid_handshakes() -> Vec<Attack> {
    let tls = [b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", &random_bytes(600)[..]].concat();
    let all: Vec<(&str, Vec<u8>, Expected)> = vec![
        ("half a greeting", b"DSYNC/1 pla".to_vec(), Expected::Waits),
        ("half a greeting of TLS", tls[..40].to_vec(), Expected::Waits),
        (
            "a greeting without an end",
            [b"DSYNC/1 ", &[b'x'; 10_000][..]].concat(),
            Expected::Refused,
        ),
        ("an HTTP/2 request", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), Expected::Refused),
        ("half an HTTP request", b"GET / HTTP/1.1\r\nHost: x\r\n".to_vec(), Expected::Waits),
        ("a broken Redis command", b"*1\r\n+PING\r\n".to_vec(), Expected::Refused),
        ("an SSH greeting", b"SSH-2.0-OpenSSH_9.2\r\n".to_vec(), Expected::Refused),
        ("a greeting of TLS that is none", tls, Expected::Refused),
        ("another version", b"DSYNC/9 plane=client id=x ver=9\r\n".to_vec(), Expected::Refused),
        ("an unknown plane", b"DSYNC/1 plane=backdoor id=x ver=9\r\n".to_vec(), Expected::Refused),
        // A client may choose any name, but the log must not print its control characters.
        (
            "control characters",
            b"DSYNC/1 plane=client id=\x1b[31m\0 ver=9\r\n".to_vec(),
            Expected::Waits,
        ),
        ("a megabyte of noise", random_bytes(1 << 20), Expected::Refused),
    ];
    all.into_iter().map(|(what, bytes, then)| (what.to_owned(), bytes, then)).collect()
}

/// Returns input to send in place of a frame, after a valid handshake.
pub(super) fn invalid_frames() -> Vec<Attack> {
    let mut altered = frame(b"hello");
    altered[7] ^= 1;
    let length = |length: u32| [length.to_be_bytes().to_vec(), vec![0; 64]].concat();
    let all: Vec<(&str, Vec<u8>, Expected)> = vec![
        ("an empty frame", frame(b""), Expected::Refused),
        ("the largest length", length(u32::MAX), Expected::Refused),
        ("a length over the limit", length((1 << 20) + 1), Expected::Refused),
        ("the largest length there may be", length(1 << 20), Expected::Waits),
        ("half a frame", frame(b"hello")[..10].to_vec(), Expected::Waits),
        ("half a header", frame(b"hello")[..5].to_vec(), Expected::Waits),
        ("an altered frame", altered, Expected::Refused),
        ("a frame of noise", frame(&random_bytes(1_000)), Expected::Refused),
        ("a frame of ones", frame(&[0xff; 100]), Expected::Refused),
        ("noise", random_bytes(100_000), Expected::Refused),
        ("a second greeting", b"DSYNC/1 plane=peer id=x ver=1\r\n".to_vec(), Expected::Refused),
        ("an unknown request", request_frame(1, (30, 0), &[99]), Expected::Refused),
        ("a request cut short", request_frame(1, (30, 0), &[0]), Expected::Refused),
    ];
    all.into_iter().map(|(what, bytes, then)| (what.to_owned(), bytes, then)).collect()
}

/// Returns a write request for `role` that uses `to` as its owner, queue or key.
fn write_request(role: Role, to: &str) -> NodeRequest {
    let head = RequestHeader::default();
    match role {
        Role::Lock => NodeRequest::Lock { head, request: open_session(to, 60_000) },
        Role::Queue => push(to, job("attack", "x")),
        Role::Cache => cache_request(to, set("x")),
    }
}

fn open_session(owner: &str, ttl_ms: u64) -> LockRequest {
    let command =
        Command::OpenSession { ttl_ms, owner: name(owner), meta: String::new(), ephemeral: false };
    let key = RequestKey::Detached(rand::random());
    LockRequest::Do(Request { key, first_outstanding: 0, command })
}

fn push(to: &str, job: NewJob) -> NodeRequest {
    queue_request(to, queue::Command::push(vec![job]), 0)
}

fn queue_request(to: &str, command: queue::Command, wait_ms: u64) -> NodeRequest {
    let request = QueueRequest::Do { queue: name(to), command, wait_ms, durability: None };
    NodeRequest::Queue { head: RequestHeader::default(), request }
}

fn cache_request(key: &str, action: Action) -> NodeRequest {
    let request = CacheRequest::Key(KeyRequest::Do { changes: vec![(name(key).into(), action)] });
    NodeRequest::Cache { head: RequestHeader::default(), request }
}

fn encode(request: &NodeRequest) -> Vec<u8> {
    postcard::to_stdvec(request).unwrap()
}

/// Returns requests that are valid except for the name in them.
pub(super) fn invalid_names(role: Role) -> Vec<Attack> {
    const GOOD: &[u8] = b"\x0bplaceholder";
    let message = encode(&write_request(role, "placeholder"));
    let at = message.windows(GOOD.len()).position(|part| part == GOOD).unwrap();
    let length = |length: u64| postcard::to_stdvec(&length).unwrap();
    let text = |text: &[u8]| [length(u64::try_from(text.len()).unwrap()), text.to_vec()].concat();
    let longest = if role == Role::Cache { 1_024 } else { 255 };
    let all = [
        ("no name", text(b"")),
        ("a name that is one letter too long", text(&vec![b'x'; longest + 1])),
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
        (what.to_owned(), request_frame(1, (30, 0), &message), Expected::Refused)
    };
    all.into_iter().map(spelt).collect()
}

/// Returns unusual requests that must not close the connection.
pub(super) fn unusual_requests(role: Role) -> Vec<Attack> {
    let ping = NodeRequest::Admin { head: RequestHeader::default(), request: AdminRequest::Ping };
    let ping = encode(&ping);
    let twice = request_frame(1, (30, 0), &encode(&write_request(role, "twice"))).repeat(2);
    let cancel = postcard::to_stdvec(&(1_u32, [0_u8; 16], 0_u64, 1_u32, 99_u64)).unwrap();
    let three_years = 3 * 366 * 24 * 3_600;
    let mut all = vec![
        ("one id for two requests".to_owned(), twice),
        ("a cancel of nothing".to_owned(), frame(&cancel)),
        ("no time".to_owned(), request_frame(1, (0, 0), &ping)),
        ("three years of time".to_owned(), request_frame(1, (three_years, 0), &ping)),
    ];
    all.extend(
        extreme_requests(role).into_iter().map(|request| {
            (format!("{request:.200?}"), request_frame(1, (30, 0), &encode(&request)))
        }),
    );
    all.into_iter().map(|(what, bytes)| (what, bytes, Expected::StaysOpen)).collect()
}

/// Returns requests with numbers at the limits of their range.
fn extreme_requests(role: Role) -> Vec<NodeRequest> {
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
            let pops = HUGE.map(|lease_ms| queue_request("extreme", pop(lease_ms), u64::MAX));
            jobs.into_iter().map(|job| push("extreme", job)).chain(pops).collect()
        }
        Role::Cache => {
            let mut all: Vec<_> =
                HUGE.map(|ttl_ms| cache_request("extreme", set_with_ttl("x", ttl_ms))).into();
            all.push(cache_request("number", Action::Increment { by: i64::MIN }));
            all.push(cache_request("number", Action::Increment { by: i64::MIN }));
            let many = CacheRequest::Key(KeyRequest::Get {
                keys: vec![name("k").into(); 50_000],
                max_stale_ms: Some(u64::MAX),
            });
            all.push(NodeRequest::Cache { head: head(), request: many });
            let none = CacheRequest::Key(KeyRequest::Do { changes: Vec::new() });
            all.push(NodeRequest::Cache { head: head(), request: none });
            all
        }
    }
}
