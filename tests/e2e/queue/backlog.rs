//! Tests pushes that arrive faster than the Raft log can commit them.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_harness::jobs::stats;
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::web::{self, Web};
use dsync_harness::process::{Cluster, Plan};
use dsync_harness::timeouts::assert_within;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

/// The number of pushes that a node reads at once. The log needs four seconds to commit them.
const JOBS: u64 = 60;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_drops_abandoned_pushes_but_applies_abandoned_acks() {
    // Long election timeouts keep the leader in place despite the slow links, even on a busy
    // machine.
    let lines =
        "STORE=raft\nRAFT_HEARTBEAT_MS=500\nRAFT_ELECTION_MIN_MS=3000\nRAFT_ELECTION_MAX_MS=4000\n";
    let lines = lines.to_owned();
    let plan = Plan { role: Some(Role::Queue), lines, proxied: true, ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.spawn_all().await;
    let leader = cluster.wait_for_leader().await.at;
    let name = &cluster.nodes[leader].name;
    let address = &cluster.nodes[leader].listen;
    web::ask(address, "POST /v1/queue/push/films", b"first").await.expect(201);
    let popped = web::ask(address, "POST /v1/queue/pop/films", b"").await.expect(200);
    let ack = serde_json::json!({"receipt": [popped["items"][0]["receipt"]]}).to_string();
    for other in &cluster.nodes {
        let far = Rule { delay: Duration::from_millis(130), ..Rule::default() };
        cluster.faults.set(name, &other.name, far);
    }

    let payload = vec![b'x'; 260 * 1024];
    let mut callers = FuturesUnordered::new();
    let started = Instant::now();
    for _ in 0..JOBS {
        let mut caller = Web::open(address).await;
        caller.send_request("POST /v1/queue/push/films", &[], &payload).await;
        callers.push(async move { caller.read_response().await.unwrap() });
    }
    // If sending takes longer, the log keeps up and there is no backlog to drop.
    assert_within(started.elapsed(), Duration::from_secs(2));
    // The node reads connections in any order, so the first caller may be the last to be served.
    callers.next().await.unwrap().expect(201);
    let mut worker = Web::open(address).await;
    worker.send_request("POST /v1/queue/ack/films", &[], ack.as_bytes()).await;
    for _ in 0..8 {
        callers.next().await.unwrap().expect(201);
    }
    drop((callers, worker));

    let push = async || web::ask(address, "POST /v1/queue/push/films", b"last").await.status;
    cluster.wait_until("a push to be taken", async || (push().await == 201).then_some(())).await;
    let films = Name::parse("queue", "films").unwrap();
    let left = stats(&cluster.client("test"), &films).await.unwrap();
    assert!(left.ready < JOBS - 10, "{} jobs were stored", left.ready);
    assert_eq!(left.totals.acked, 1);
}
