//! An `Idempotency-Key` identifies one request, at every node and on both stores.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::node::http_get;
use dsync_harness::process::web::{Answer, Web, ask, ask_with};
use dsync_harness::process::{Cluster, Dev};
use serde_json::json;

use super::stores::{Nodes, Store};

async fn post_with_key(node: &str, route: &str, key: &str, body: &str) -> Answer {
    let line = format!("POST /v1/{route}");
    ask_with(node, &line, &[("Idempotency-Key", key)], body.as_bytes()).await
}

fn assert_reused(answer: &Answer) {
    assert_eq!(answer.expect(409)["code"], "request_id_reused");
}

async fn check_key_reuse_is_refused(nodes: &[String]) {
    let first = &nodes[0];
    let other = &nodes[1];
    let push = "queue/push/q?header.b=1&header.a=2";
    let id = post_with_key(first, push, "push", "A").await.expect(201)["id"].clone();
    assert_reused(&post_with_key(other, push, "push", "B").await);
    assert_reused(&post_with_key(other, &format!("{push}&priority=9"), "push", "A").await);
    // With a different delay the store does not recognize a retry, so it compares the jobs instead.
    let same =
        post_with_key(&nodes[2], &format!("{push}&delay=1ms"), "push", "A").await.expect(200);
    assert_eq!((&same["id"], &same["status"]), (&id, &json!("duplicate")));
    assert_eq!(post_with_key(other, push, "push", "A").await.json()["id"], id);

    let jobs = |second| json!({"jobs": [{"payload": "a"}, {"payload": second}]}).to_string();
    post_with_key(first, "queue/push-batch/batch", "batch", &jobs("b")).await.expect(200);
    assert_reused(&post_with_key(other, "queue/push-batch/batch", "batch", &jobs("c")).await);

    let popped =
        post_with_key(first, "queue/pop/q?wait=20s&lease=10m", "pop", "").await.expect(200);
    let receipt = &popped["items"][0]["receipt"];
    assert_reused(&post_with_key(other, "queue/pop/q?ack", "pop", "").await);
    post_with_key(first, "queue/ack/q", "ack", &json!({"receipt": receipt}).to_string())
        .await
        .expect(200);
    assert_reused(&post_with_key(first, push, "push", "B").await);
}

async fn check_replies_to_reused_keys_are_accurate(nodes: &[String]) {
    let first = &nodes[0];
    let other = &nodes[1];
    let jobs = r#"{"jobs": [{"payload": "a"}, {"payload": "b"}]}"#;
    post_with_key(first, "queue/push/both", "both", "one").await.expect(201);
    let refused = post_with_key(first, "queue/push-batch/both", "both", jobs).await;
    assert_eq!(refused.expect(409)["outcome"], "none");
    let partly = post_with_key(other, "queue/push-batch/both", "both", jobs).await.expect(409);
    let states = [&partly["items"][0]["status"], &partly["items"][1]["status"], &partly["outcome"]];
    assert_eq!(states, ["refused", "created", "done"], "{partly}");
    assert_eq!(partly["failed"], 1);

    post_with_key(first, "queue/limit/both?max_jobs=500", "limit", "").await.expect(200);
    let answer =
        post_with_key(other, "queue/limit/both?max_jobs=900", "limit", "").await.expect(200);
    let stats = ask(other, "GET /v1/queue/show/both", b"").await.expect(200);
    assert_eq!(answer["limits"], stats["limits"]);
}

async fn count_waiting_pops(cluster: &Cluster) -> u32 {
    let mut all = 0;
    for node in &cluster.nodes {
        let page = http_get(&node.metrics, "/metrics").await;
        let gauge =
            page.lines().find_map(|line| line.strip_prefix("dsync_queue_consumers_waiting "));
        all += gauge.and_then(|number| number.parse().ok()).unwrap_or(0);
    }
    all
}

/// Checks that a waiting pop ends when its client disconnects, even if the pop was forwarded.
async fn check_pop_ends_on_disconnect(cluster: &Cluster, nodes: &[String]) {
    let until_waiting = async |count| {
        wait_until("pops to wait", async || {
            (count_waiting_pops(cluster).await == count).then_some(())
        })
        .await;
    };
    let pop = "queue/pop/mails?lease=10m&owner=worker";
    let mut gone = Vec::new();
    for node in nodes {
        let mut web = Web::open(node).await;
        web.send_request(&format!("POST /v1/{pop}&wait=20s"), &[("Idempotency-Key", node)], b"")
            .await;
        gone.push(web);
    }
    until_waiting(3).await;
    drop(gone);
    // The pops must end well before their 20-second wait expires.
    let ended = tokio::time::timeout(Duration::from_secs(12), until_waiting(0)).await;
    assert!(ended.is_ok(), "pops go on waiting for clients that are gone");
    ask(&nodes[0], "POST /v1/queue/push/mails", b"x").await.expect(201);
    let first = post_with_key(&nodes[0], &format!("{pop}&wait=20s"), "next", "").await.expect(200);
    assert_eq!(first["items"][0]["attempt"], 1, "{first}");
    for node in nodes {
        let again = post_with_key(node, pop, "next", "").await.expect(200);
        assert_eq!(again["items"][0]["receipt"], first["items"][0]["receipt"]);
    }
}

async fn check_queue_idempotency(store: Store) {
    let nodes = Nodes::start(Role::Queue, store, 3).await;
    check_key_reuse_is_refused(&nodes.addresses()).await;
    check_replies_to_reused_keys_are_accurate(&nodes.addresses()).await;
    check_pop_ends_on_disconnect(&nodes.cluster, &nodes.addresses()).await;
}

#[tokio::test]
async fn queue_requests_honor_idempotency_keys_on_raft() {
    check_queue_idempotency(Store::Raft).await;
}

#[tokio::test]
async fn queue_requests_honor_idempotency_keys_on_redis() {
    check_queue_idempotency(Store::Redis).await;
}

#[tokio::test]
async fn cache_requests_honor_idempotency_keys() {
    let dev = Dev::start();
    let node = &dev.cache;
    let first = post_with_key(node, "cache/set/k", "set", "1").await.expect(200);
    assert_reused(&post_with_key(node, "cache/set/k", "set", "2").await);
    assert_eq!(post_with_key(node, "cache/set/k", "set", "1").await.expect(200), first);
    // A request that was refused does not use up its key.
    post_with_key(node, "cache/incr/k?by=x", "add", "").await.expect(400);
    assert_eq!(
        post_with_key(node, "cache/incr/k?by=2", "add", "").await.expect(200)["number"],
        "3"
    );
    assert_reused(&post_with_key(node, "cache/incr/k?by=3", "add", "").await);
}
