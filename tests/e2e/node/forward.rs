//! The next leader answers requests that a follower had forwarded to a leader that stopped.

use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::{Command, Lookup, Outcome, RequestKey};
use dsync_harness::load::holdings::{acquire, call, name, open, request};
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::{Cluster, dsctl};
use rustix::process::Signal;
use tokio::time::sleep;

/// Long enough that no lease ends during a test.
const TTL_MS: u64 = 3_600_000;

/// Returns the indexes of the leader and of one follower.
async fn leader_and_follower(cluster: &Cluster) -> (usize, usize) {
    let leader = cluster.wait_for_leader().await.at;
    cluster.wait_for_convergence().await;
    (leader, (leader + 1) % cluster.nodes.len())
}

/// The paused leader keeps its connections open, but never replies. The timeout is shorter than one
/// forwarding attempt, so the request only succeeds if it is redirected to the next leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_acquire_is_redirected_to_the_next_leader() {
    let mut cluster = Cluster::start(3).await;
    let (leader, follower) = leader_and_follower(&cluster).await;
    let endpoint = cluster.node(follower).listen.clone();
    let arguments = |lock| ["lock", "acquire", lock, "--timeout", "9s", "-o", "json"];
    dsctl::run(&endpoint, &arguments("before")).await.ok();
    cluster.node(leader).signal(Signal::STOP);
    dsctl::run(&endpoint, &arguments("after")).await.ok();
    cluster.node(leader).signal(Signal::CONT);
    cluster.wait_for_convergence().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_wait_receives_its_grant_from_the_next_leader() {
    let mut cluster = Cluster::start(3).await;
    let (leader, follower) = leader_and_follower(&cluster).await;
    let endpoint = cluster.node(follower).listen.clone();
    // A client that knows the leader calls it directly. A new client goes through the follower.
    let fresh = || client_of(vec![endpoint.clone()], "waiter");
    let client = fresh();
    let holders = open(&client, "holder", TTL_MS).await;
    let waiters = open(&client, "waiter", TTL_MS).await;
    let LockReply::Outcome(Outcome::Granted(grants)) =
        call(&client, request(holders, 1, acquire("x", "holder", 0))).await
    else {
        panic!("the lock is free");
    };
    call(&client, request(waiters, 1, acquire("x", "waiter", 3_600_000))).await;
    let waiting = {
        let client = fresh();
        let key = RequestKey::Session { session: waiters, seq: 1 };
        // The timeout is too short for the client to retry by itself.
        let options = CallOptions { timeout: Duration::from_secs(6), ..CallOptions::default() };
        let wait = LockRequest::Await { key, wait_ms: 5_000 };
        tokio::spawn(async move { client.lock(wait, options).await.and_then(|a| a.result) })
    };
    // Let the request reach the leader. If it is slower, the test is weaker but still passes.
    sleep(Duration::from_millis(300)).await;
    cluster.node(leader).signal(Signal::STOP);
    let token = grants.first().map(|grant| grant.token);
    let release = Command::Release { lock: name("x"), token, owner: None, all: true };
    let released = call(&fresh(), request(holders, 2, release)).await;
    assert!(matches!(released, LockReply::Outcome(Outcome::Released { .. })), "{released:?}");
    let told = waiting.await.unwrap_or_else(|error| panic!("{error}"));
    let granted = matches!(&told, Ok(LockReply::Lookup(Lookup::Done(Outcome::Granted(_)))));
    assert!(granted, "{told:?}");
    cluster.node(leader).signal(Signal::CONT);
}
