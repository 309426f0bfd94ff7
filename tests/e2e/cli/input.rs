//! A node survives malformed and hostile input, and serves the next valid request.

use std::time::Duration;

use dsync::api::LockRequest;
use dsync::{CallOptions, Client};
use dsync_core::lock::{
    Acquire, Command, LockSpec, Mode, Outcome, Request, RequestKey, Requester, SessionId, Token,
};
use dsync_harness::load::holdings::{self, name};
use dsync_harness::process::panics::panics;
use dsync_harness::process::{Cluster, Plan};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Sends `bytes` and returns the start of the reply, which is empty if the node closes the
/// connection or the read times out.
async fn send(address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The node may close the connection early, so a failed write is not an error.
    drop(stream.write_all(bytes).await);
    let mut answer = vec![0; 1024];
    let read = timeout(Duration::from_secs(10), stream.read(&mut answer)).await;
    answer.truncate(read.ok().and_then(Result::ok).unwrap_or(0));
    answer
}

#[tokio::test]
async fn strangers_speaking_http_or_resp_get_a_reply_that_names_dsync() {
    let cluster = Cluster::start(1).await;
    let address = cluster.endpoints();
    let http = send(&address, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await;
    let http = String::from_utf8_lossy(&http).into_owned();
    assert!(http.to_lowercase().contains("dsync"), "{http:?}");
    let redis = send(&address, b"INFO server\r\n").await;
    let redis = String::from_utf8_lossy(&redis).into_owned();
    assert!(redis.to_lowercase().contains("dsync"), "{redis:?}");
}

/// Returns invalid commands that a hostile or broken client might send. None may have an effect.
fn invalid_commands(session: SessionId, random: &mut SmallRng) -> Vec<(&'static str, Command)> {
    let want = |lock: &str, mode| LockSpec { lock: name(lock), mode };
    let acquire = |wants: Vec<LockSpec>, wait_ms| {
        Command::from(Acquire {
            wait_ms,
            max_hold_ms: u64::MAX,
            ..Acquire::new(wants, Requester::Owner { owner: name("hostile"), age: u64::MAX })
        })
    };
    let many = (0..65).map(|i| want(&format!("g-{i}"), Mode::Exclusive)).collect();
    let twice = vec![want("g", Mode::Exclusive), want("g", Mode::Shared)];
    vec![
        ("no lock", acquire(Vec::new(), 0)),
        ("65 locks", acquire(many, 0)),
        ("one lock twice", acquire(twice, 0)),
        ("no permits", acquire(vec![want("p", Mode::Permits { take: 0, of: 0 })], 0)),
        ("too many permits", acquire(vec![want("p", Mode::Permits { take: 3, of: 2 })], 0)),
        ("an endless wait", acquire(vec![want("w", Mode::Exclusive)], u64::MAX)),
        (
            "a token that never was",
            Command::Release {
                lock: name("a"),
                token: Some(Token(u64::MAX)),
                owner: None,
                all: true,
            },
        ),
        (
            "neither token nor owner",
            Command::Release { lock: name("a"), token: None, owner: None, all: false },
        ),
        (
            "a lease of 584 million years",
            Command::Renew { lock: name("a"), token: Token(1), ttl_ms: Some(u64::MAX) },
        ),
        (
            "cancelling what is unknown",
            Command::Cancel { target: RequestKey::Detached(random.random()) },
        ),
        (
            "cancelling oneself",
            Command::Cancel { target: RequestKey::Session { session, seq: u64::MAX } },
        ),
        (
            "conversion of nothing",
            Command::Convert {
                lock: name("a"),
                token: Token(0),
                to: Mode::Permits { take: 1, of: 0 },
                wait_ms: u64::MAX,
            },
        ),
        (
            "force with a megabyte of reason",
            Command::ForceRelease {
                lock: name("a"),
                token: Token(1),
                actor: name("hostile"),
                reason: "x".repeat(500_000),
            },
        ),
    ]
}

/// Sends a request that must not be granted, and returns the reply or error as text.
async fn send_expecting_no_grant(client: &Client, request: LockRequest) -> String {
    let options = CallOptions { timeout: Duration::from_secs(10), ..CallOptions::default() };
    match client.lock(request, options).await.and_then(|a| a.result) {
        Ok(dsync::api::LockReply::Outcome(Outcome::Granted(grants))) => {
            panic!("granted: {grants:?}")
        }
        Ok(reply) => format!("{reply:?}"),
        Err(fault) => format!("{fault:?}"),
    }
}

#[tokio::test]
async fn invalid_lock_requests_are_answered_and_change_nothing() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client("hostile");
    let session = holdings::open(&client, "hostile", 60_000).await;
    let mut random = SmallRng::seed_from_u64(3);
    for (seq, (what, command)) in (1..).zip(invalid_commands(session, &mut random)) {
        let answer =
            send_expecting_no_grant(&client, holdings::request(session, seq, command)).await;
        println!("{what}: {answer:.120}");
    }
    for ttl_ms in [0, u64::MAX] {
        let command = Command::OpenSession {
            ttl_ms,
            owner: name("hostile"),
            meta: "x".repeat(5_000),
            ephemeral: false,
        };
        let key = RequestKey::Detached(random.random());
        let request = Request { key, first_outstanding: u64::MAX, command };
        send_expecting_no_grant(&client, LockRequest::Do(request)).await;
    }
    for request in [
        LockRequest::KeepAlive { session: SessionId(u64::MAX) },
        LockRequest::Await { key: RequestKey::Detached(1), wait_ms: u64::MAX },
        LockRequest::List {
            prefix: "x".repeat(1_000),
            waiting: true,
            after: None,
            limit: u32::MAX,
        },
        LockRequest::Sessions { after: SessionId(u64::MAX), limit: 0 },
        LockRequest::Events { from_index: u64::MAX, wait_ms: u64::MAX },
        LockRequest::Validate { lock: name("a"), token: Token(u64::MAX) },
    ] {
        send_expecting_no_grant(&client, request).await;
    }
    assert_eq!(holdings::list(&client).await, [], "something is held or waited for");
    for node in &cluster.nodes {
        node.assert_no_panic();
    }
    cluster.dsctl(&["lock", "acquire", "a", "-o", "json"]).await.ok();
}

/// The environment variable that tells the child process to panic.
const PANIC_VARIABLE: &str = "DSYNC_TEST_PANIC";

/// `dsd` chooses the log format of a panic, and the tests that search logs for panics must match
/// it.
#[test]
fn the_test_harness_detects_a_panic_in_the_log_of_dsd() {
    if std::env::var_os(PANIC_VARIABLE).is_some() {
        let config = dsd::app::dev::lock_node_config(0, &[1], std::path::Path::new(""));
        dsd::telemetry::init(&config).unwrap();
        assert!(std::panic::catch_unwind(|| panic!("no such seat")).is_err());
        return;
    }
    // The panic hook is global to a process, so this test runs itself in a child process.
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", &dsync_harness::process::test_name(), "--nocapture"])
        .env(PANIC_VARIABLE, "1")
        .output();
    let said = String::from_utf8_lossy(&output.unwrap().stderr).into_owned();
    assert_eq!(panics(&said).len(), 1, "{said}");
    assert!(panics(&said)[0].contains("no such seat"), "{said}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_node_survives_truncated_and_corrupted_requests() {
        // A proxy between the client and the node corrupts about every third chunk.
        let plan = Plan { size: 1, proxied: true, seed: 11, ..Plan::default() };
        let cluster = Cluster::start_plan(plan).await;
        let rule = dsync_harness::process::proxy::Rule {
            corrupt: 0.3,
            reset: 0.1,
            ..dsync_harness::process::proxy::Rule::default()
        };
        cluster.faults.set_both("client", "node-lock-1", rule);
        let through = cluster.nodes[0].advertise.clone();
        let client = dsync_harness::process::cluster::client_of(vec![through], "altered");
        for i in 0..100 {
            let options =
                CallOptions { timeout: Duration::from_millis(300), ..CallOptions::default() };
            // Most calls fail. Their errors are ignored, because this test only checks the node.
            drop(client.lock(LockRequest::Get { lock: name(&format!("x-{i}")) }, options).await);
        }
        let corrupted = cluster.faults.fired().corrupted.load(std::sync::atomic::Ordering::Relaxed);
        assert!(corrupted > 5, "only {corrupted} pieces were altered");
        cluster.faults.heal();
        cluster.nodes[0].assert_no_panic();
        cluster.dsctl(&["lock", "acquire", "a", "-o", "json"]).await.ok();
    }
}
