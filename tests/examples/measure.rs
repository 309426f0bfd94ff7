//! Benchmarks that start their own cluster: `measure failover|restart|handoff|sessions|connect
//! [N]`.
//!
//! Run by `tests/bench`, in a release build. Prints one line per figure.
#![expect(clippy::print_stdout, reason = "a bench prints")]
#![expect(clippy::panic, clippy::expect_used, reason = "a bench fails by panicking")]

use std::sync::Arc;
use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::net::{Net, TcpNetwork};
use dsync::preamble::{ClientHello, Plane};
use dsync::secure::ClusterSecret;
use dsync::{CallOptions, Client, NodeConnection};
use dsync_core::access::Right;
use dsync_core::lock::{Command, Lookup, Outcome, Token};
use dsync_tests::load::holdings::{self, acquire, call, name, request};
use dsync_tests::process::stats::Usage;
use dsync_tests::process::{Access, Cluster, Plan};
use dsync_tests::wire::test_client_hello;
use futures::StreamExt;
use tokio::time::{Instant, sleep};

/// A lease that outlives every measurement.
const TTL_MS: u64 = 3_600_000;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let mut arguments = std::env::args().skip(1);
    let what = arguments.next().unwrap_or_default();
    let count = arguments.next().and_then(|text| text.parse().ok());
    match what.as_str() {
        "failover" => measure_failover(count.unwrap_or(50)).await,
        "restart" => measure_restart(count.unwrap_or(100_000)).await,
        "handoff" => measure_handoff(count.unwrap_or(100)).await,
        "sessions" => measure_sessions(count.unwrap_or(10_000)).await,
        "connect" => measure_connect(count.unwrap_or(500)).await,
        _ => {
            println!("usage: measure failover|restart|handoff|sessions|connect [N]");
            std::process::exit(64);
        }
    }
}

/// Kills the leader repeatedly, and measures the time until the next acquire is acknowledged.
async fn measure_failover(kills: u64) {
    let mut cluster = Cluster::start(3).await;
    let session = holdings::open(&cluster.client("opener"), "failover", TTL_MS).await;
    let mut times = Vec::new();
    for round in 1..=kills {
        let leader = cluster.wait_for_leader().await;
        // Use a new client in each round, so that it is not connected to the leader alone.
        let client = cluster.client("failover");
        call(&client, LockRequest::Get { lock: name("warm") }).await;
        let begin = Instant::now();
        cluster.node(leader.at).kill();
        let lock = format!("failover-{round}");
        retry_until_granted(&client, &request(session, round, acquire(&lock, "x", 0))).await;
        times.push(begin.elapsed());
        cluster.node(leader.at).spawn();
        cluster.wait_for_convergence().await;
    }
    times.sort();
    let ms = |at: usize| times.get(at).map_or(0, Duration::as_millis);
    let last = times.len() - 1;
    println!(
        "failover kills={kills} p50={}ms p99={}ms max={}ms (kill -9 of the leader to the next acknowledged acquire)",
        ms(last / 2),
        ms(last * 99 / 100),
        ms(last)
    );
}

/// Retries an acquire until it is granted. All attempts use the same request id.
async fn retry_until_granted(client: &Client, request: &LockRequest) {
    loop {
        let timeout = Duration::from_millis(500);
        let options = CallOptions { timeout, request_id: 1, ..CallOptions::default() };
        let answer = client.lock(request.clone(), options).await.and_then(|a| a.result);
        match answer {
            Ok(LockReply::Outcome(Outcome::Granted(_))) => return,
            Ok(other) => panic!("an acquire of a free lock was answered by {other:?}"),
            Err(_) => sleep(Duration::from_millis(5)).await,
        }
    }
}

/// Measures how long a cluster with `locks` held locks takes to answer after a full restart.
async fn measure_restart(locks: u64) {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client("restart");
    let begin = Instant::now();
    // A session can hold at most 10 000 locks.
    for part in 0..locks.div_ceil(10_000) {
        let session = holdings::open(&client, "restart", TTL_MS).await;
        let count = 10_000.min(locks - part * 10_000);
        holdings::acquire_many_locks(&client, session, &format!("part-{part}"), count).await;
    }
    println!("restart: {locks} locks taken in {} ms", begin.elapsed().as_millis());
    cluster.kill_all();
    let begin = Instant::now();
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    let client = cluster.client("after");
    call(&client, LockRequest::Get { lock: name("part-0-0") }).await;
    let took = begin.elapsed().as_millis();
    let held = holdings::list(&client).await.len();
    println!(
        "restart locks={held} of {locks}, all three nodes killed and started: {took} ms to the first answer"
    );
}

/// Measures how fast a lock passes through a queue of waiters that each release it immediately.
async fn measure_handoff(waiters: u64) {
    let cluster = Cluster::start(3).await;
    let client = cluster.client("handoff");
    let first = holdings::open(&client, "first", TTL_MS).await;
    let LockReply::Outcome(Outcome::Granted(grants)) =
        call(&client, request(first, 1, acquire("h", "first", 0))).await
    else {
        panic!("a free lock was not granted")
    };
    let mut sessions = Vec::new();
    for i in 0..waiters {
        let session = holdings::open(&client, &format!("waiter-{i}"), TTL_MS).await;
        call(&client, request(session, 1, acquire("h", "waiter", 3_600_000))).await;
        sessions.push(session);
    }
    let waits = sessions.into_iter().map(|session| {
        let client = client.clone();
        async move {
            let key = dsync_core::lock::RequestKey::Session { session, seq: 1 };
            loop {
                let reply = call(&client, LockRequest::Await { key, wait_ms: 5_000 }).await;
                if let LockReply::Lookup(Lookup::Done(Outcome::Granted(grants))) = reply {
                    let token = grants.first().map(|g| g.token);
                    call(&client, request(session, 2, release_command(token))).await;
                    return;
                }
            }
        }
    });
    let waits = tokio::spawn(futures::future::join_all(waits));
    // Give all waiters time to start waiting.
    sleep(Duration::from_secs(1)).await;
    let begin = Instant::now();
    call(&client, request(first, 2, release_command(grants.first().map(|g| g.token)))).await;
    waits.await.expect("the waiters end");
    let took = begin.elapsed();
    println!(
        "handoff waiters={waiters} total={}ms per hand-off={}us",
        took.as_millis(),
        took.as_micros() / u128::from(waiters.max(1))
    );
}

fn release_command(token: Option<Token>) -> Command {
    Command::Release { lock: name("h"), token, owner: None, all: true }
}

/// Measures the CPU and memory that `count` sessions cost each node. Each session sends a
/// keep-alive every third of its lease.
async fn measure_sessions(count: u64) {
    let cluster = Cluster::start(3).await;
    let client = cluster.client("sessions");
    let ttl_ms = 15_000;
    let opening = (0..count).map(|i| {
        let client = client.clone();
        async move { holdings::open(&client, &format!("session-{i}"), ttl_ms).await }
    });
    let begin = Instant::now();
    let open: Vec<_> = futures::stream::iter(opening).buffer_unordered(256).collect().await;
    println!("sessions: {} opened in {} ms", open.len(), begin.elapsed().as_millis());
    let leader = cluster.wait_for_leader().await;
    let pids: Vec<u32> =
        cluster.nodes.iter().filter_map(dsync_tests::process::node::Node::pid).collect();
    let before: Vec<Usage> = pids.iter().map(|pid| Usage::of(*pid)).collect();
    let seconds = 15;
    let begin = Instant::now();
    let end = begin + Duration::from_secs(seconds);
    let keeping = open.into_iter().enumerate().map(|(i, session)| {
        let client = client.clone();
        async move {
            // Spread the keep-alives over the period, as those of independent programs would be.
            sleep(Duration::from_millis(u64::try_from(i).unwrap_or(0) % (ttl_ms / 3))).await;
            let mut lost = 0;
            while Instant::now() < end {
                let options =
                    CallOptions { timeout: Duration::from_secs(5), ..CallOptions::default() };
                let answer = client.lock(LockRequest::KeepAlive { session }, options).await;
                lost += u64::from(answer.and_then(|a| a.result).is_err());
                sleep(Duration::from_millis(ttl_ms / 3)).await;
            }
            lost
        }
    });
    let watched = tokio::spawn(futures::future::join_all(keeping));
    tokio::time::sleep_until(end).await;
    let cpu = |pid: u32, before: Usage| {
        let ticks = Usage::of(pid).cpu_ticks - before.cpu_ticks;
        // A tick is 10 ms, so ticks per second equal percent of a core.
        ticks / seconds
    };
    for (at, (pid, before)) in pids.into_iter().zip(before).enumerate() {
        let role = if at == leader.at { "leader" } else { "follower" };
        println!(
            "sessions={count} {role}: {}% of a core, {} MiB resident",
            cpu(pid, before),
            Usage::of(pid).resident_kib / 1024
        );
    }
    let lost: u64 = watched.await.expect("the sessions end").iter().sum();
    println!("sessions={count} keep-alives that failed: {lost}");
}

/// Measures the overhead of TLS by timing the connection and handshake with and without a cluster
/// secret.
async fn measure_connect(times: u64) {
    let secret = ClusterSecret::new([1; 32]);
    let closed = Access::of(std::slice::from_ref(&secret), Right::Reader);
    let open: Net = Arc::new(TcpNetwork);
    let lines = format!("CLUSTER_SECRET={}\n", secret.print());
    let mut medians = Vec::new();
    for (lines, net) in [(String::new(), open), (lines, closed.net())] {
        if !lines.is_empty() {
            closed.enter();
        }
        let cluster = Cluster::start_plan(Plan { size: 1, lines, ..Plan::default() }).await;
        let token = net.token().map(|token| token.expose().to_owned());
        let hello = ClientHello { auth: token, ..test_client_hello(Plane::Client) };
        let address = cluster.endpoints();
        let limit = Duration::from_secs(5);
        let mut took = Vec::new();
        for _ in 0..times {
            let begin = Instant::now();
            let made = NodeConnection::open(&net, &address, &hello, limit);
            drop(made.await.expect("the node lets this client in"));
            took.push(begin.elapsed());
        }
        took.sort();
        medians.push(took.get(took.len() / 2).map_or(0, Duration::as_micros));
    }
    if let [open, closed] = medians[..] {
        println!(
            "connect times={times} open p50={open}us closed p50={closed}us: TLS adds {}us",
            closed.saturating_sub(open)
        );
    }
}
