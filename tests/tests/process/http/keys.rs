//! An `Idempotency-Key` names one request, at every node and on both stores.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::time::Duration;

use dsync_core::node::Role;
use dsync_tests::process::local::wait_until;
use dsync_tests::process::node::http_get;
use dsync_tests::process::web::{Answer, Web, ask, ask_with};
use dsync_tests::process::{Cluster, Dev};
use serde_json::json;

use super::stores::{Nodes, Store};

async fn post(node: &str, route: &str, key: &str, body: &str) -> Answer {
    let line = format!("POST /v1/{route}");
    ask_with(node, &line, &[("Idempotency-Key", key)], body.as_bytes()).await
}

fn assert_reused(answer: &Answer) {
    assert_eq!(answer.expect(409)["code"], "request_id_reused");
}

async fn a_key_is_for_one_request(nodes: &[String]) {
    let first = &nodes[0];
    let other = &nodes[1];
    let push = "queue/push/q?header.b=1&header.a=2";
    let id = post(first, push, "push", "A").await.expect(201)["id"].clone();
    assert_reused(&post(other, push, "push", "B").await);
    assert_reused(&post(other, &format!("{push}&priority=9"), "push", "A").await);
    // Another delay is no repetition for the store, which then compares the jobs.
    let same = post(&nodes[2], &format!("{push}&delay=1ms"), "push", "A").await.expect(200);
    assert_eq!((&same["id"], &same["status"]), (&id, &json!("duplicate")));
    assert_eq!(post(other, push, "push", "A").await.json()["id"], id);

    let jobs = |second| json!({"jobs": [{"payload": "a"}, {"payload": second}]}).to_string();
    post(first, "queue/push-batch/batch", "batch", &jobs("b")).await.expect(200);
    assert_reused(&post(other, "queue/push-batch/batch", "batch", &jobs("c")).await);

    let popped = post(first, "queue/pop/q?wait=20s&lease=10m", "pop", "").await.expect(200);
    let receipt = &popped["items"][0]["receipt"];
    assert_reused(&post(other, "queue/pop/q?ack", "pop", "").await);
    post(first, "queue/ack/q", "ack", &json!({"receipt": receipt}).to_string()).await.expect(200);
    assert_reused(&post(first, push, "push", "B").await);
}

async fn an_answer_to_a_used_key_is_true(nodes: &[String]) {
    let first = &nodes[0];
    let other = &nodes[1];
    let jobs = r#"{"jobs": [{"payload": "a"}, {"payload": "b"}]}"#;
    post(first, "queue/push/both", "both", "one").await.expect(201);
    let refused = post(first, "queue/push-batch/both", "both", jobs).await;
    assert_eq!(refused.expect(409)["outcome"], "none");
    let partly = post(other, "queue/push-batch/both", "both", jobs).await.expect(409);
    let states = [&partly["items"][0]["status"], &partly["items"][1]["status"], &partly["outcome"]];
    assert_eq!(states, ["refused", "created", "done"], "{partly}");
    assert_eq!(partly["failed"], 1);

    post(first, "queue/limit/both?max_jobs=500", "limit", "").await.expect(200);
    let answer = post(other, "queue/limit/both?max_jobs=900", "limit", "").await.expect(200);
    let stats = ask(other, "GET /v1/queue/show/both", b"").await.expect(200);
    assert_eq!(answer["limits"], stats["limits"]);
}

async fn waiting_pops(cluster: &Cluster) -> u32 {
    let mut all = 0;
    for node in &cluster.nodes {
        let page = http_get(&node.metrics, "/metrics").await;
        let gauge =
            page.lines().find_map(|line| line.strip_prefix("dsync_queue_consumers_waiting "));
        all += gauge.and_then(|number| number.parse().ok()).unwrap_or(0);
    }
    all
}

/// Two of the three nodes forward it.
async fn a_pop_ends_with_its_connection(cluster: &Cluster, nodes: &[String]) {
    let until_waiting = async |count| {
        wait_until("pops to wait", async || (waiting_pops(cluster).await == count).then_some(()))
            .await;
    };
    let pop = "queue/pop/mails?lease=10m&owner=worker";
    let mut gone = Vec::new();
    for node in nodes {
        let mut web = Web::open(node).await;
        web.ask(&format!("POST /v1/{pop}&wait=20s"), &[("Idempotency-Key", node)], b"").await;
        gone.push(web);
    }
    until_waiting(3).await;
    drop(gone);
    // Well before their wait is over.
    let ended = tokio::time::timeout(Duration::from_secs(12), until_waiting(0)).await;
    assert!(ended.is_ok(), "pops go on waiting for clients that are gone");
    ask(&nodes[0], "POST /v1/queue/push/mails", b"x").await.expect(201);
    let first = post(&nodes[0], &format!("{pop}&wait=20s"), "next", "").await.expect(200);
    assert_eq!(first["items"][0]["attempt"], 1, "{first}");
    for node in nodes {
        let again = post(node, pop, "next", "").await.expect(200);
        assert_eq!(again["items"][0]["receipt"], first["items"][0]["receipt"]);
    }
}

async fn of_queues(store: Store) {
    let nodes = Nodes::start(Role::Queue, store, 3).await;
    a_key_is_for_one_request(&nodes.addresses()).await;
    an_answer_to_a_used_key_is_true(&nodes.addresses()).await;
    a_pop_ends_with_its_connection(&nodes.cluster, &nodes.addresses()).await;
}

#[tokio::test]
async fn of_queues_on_raft() {
    of_queues(Store::Raft).await;
}

#[tokio::test]
async fn of_queues_on_redis() {
    of_queues(Store::Redis).await;
}

#[tokio::test]
async fn of_the_cache() {
    let dev = Dev::start();
    let node = &dev.cache;
    let first = post(node, "cache/set/k", "set", "1").await.expect(200);
    assert_reused(&post(node, "cache/set/k", "set", "2").await);
    assert_eq!(post(node, "cache/set/k", "set", "1").await.expect(200), first);
    // A request that was refused does not use up its key.
    post(node, "cache/incr/k?by=x", "add", "").await.expect(400);
    assert_eq!(post(node, "cache/incr/k?by=2", "add", "").await.expect(200)["number"], "3");
    assert_reused(&post(node, "cache/incr/k?by=3", "add", "").await);
}
