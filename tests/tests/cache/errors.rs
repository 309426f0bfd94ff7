//! Tests what a cache node rejects: invalid requests, a node ID that is in use, and a peer that
//! uses another store.
#![expect(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test fails by panicking"
)]

use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, Changed, KEYS_MAX, KeyRequest};
use dsync_core::cache::op::{
    Action, Bytes, Condition, Outcome, TAGS_MAX, TTL_STORED_MAX_MS, VALUE_MAX, Value,
    normalize_tags,
};
use dsync_core::node::Role;
use dsync_core::protocol::name::{NAME_MAX, Name};
use dsync_core::{Code, Effect, Fault};
use dsync_tests::cache::CacheTestClient;
use dsync_tests::cache::nodes::Nodes;
use dsync_tests::cache::test_client::{key, set};
use dsync_tests::process::cluster::client_of;
use dsync_tests::process::node::http_get;
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan};

fn set_action_of_size(bytes: usize, tags: usize, ttl_ms: Option<u64>) -> Action {
    let tags = (0..tags).map(|n| key(&format!("tag-{n}"))).collect();
    let value = Value { bytes: Bytes::from(vec![b'x'; bytes]), tags: normalize_tags(tags) };
    Action::Set { value, condition: Condition::Always, ttl_ms }
}

fn assert_rejected_without_effect(fault: &Fault, code: Code) {
    assert_eq!((fault.code, fault.effect), (code, Effect::None), "{fault:?}");
}

async fn check_invalid_requests_have_no_effect(on_redis: bool) {
    let nodes = Nodes::start(on_redis, false, "").await;
    let client = nodes.at(0);
    client.set("k", "one").await.unwrap();
    for (action, code) in [
        (set_action_of_size(VALUE_MAX + 1, 0, None), Code::LimitReached),
        (set_action_of_size(1, TAGS_MAX + 1, None), Code::InvalidArgument),
        (set_action_of_size(1, 0, Some(0)), Code::InvalidArgument),
        (set_action_of_size(1, 0, Some(TTL_STORED_MAX_MS + 1)), Code::InvalidArgument),
    ] {
        assert_rejected_without_effect(&client.apply_action("k", action).await.unwrap_err(), code);
    }
    // One invalid change fails the whole request, before any change is applied.
    let changes = vec![(key("k"), set("two")), (key("l"), set_action_of_size(1, 0, Some(0)))];
    assert_rejected_without_effect(
        &client.ask(CacheRequest::Key(KeyRequest::Do { changes })).await.unwrap_err(),
        Code::InvalidArgument,
    );
    let keys = |count: usize| (0..count).map(|n| key(&format!("k{n}"))).collect::<Vec<_>>();
    for count in [0, KEYS_MAX + 1] {
        let request = CacheRequest::Key(KeyRequest::Get { keys: keys(count), max_stale_ms: None });
        assert_rejected_without_effect(
            &client.ask(request).await.unwrap_err(),
            Code::InvalidArgument,
        );
        let changes = keys(count).into_iter().map(|key| (key, set("x"))).collect();
        let request = CacheRequest::Key(KeyRequest::Do { changes });
        assert_rejected_without_effect(
            &client.ask(request).await.unwrap_err(),
            Code::InvalidArgument,
        );
    }
    // An invalid key is rejected before a request can be built.
    for text in ["", &"k".repeat(NAME_MAX + 1), "a\nb"] {
        let fault = Name::parse("key", text).unwrap_err();
        assert_rejected_without_effect(&fault, Code::InvalidArgument);
    }
    assert_eq!(client.get("k").await.unwrap().as_deref(), Some("one"));
    check_requests_at_the_limits_succeed(&client).await;
    check_invalid_increments_fail(&client).await;
}

async fn check_requests_at_the_limits_succeed(client: &CacheTestClient) {
    let largest = set_action_of_size(VALUE_MAX, TAGS_MAX, Some(TTL_STORED_MAX_MS));
    assert_eq!(client.apply_action("large", largest).await.unwrap().outcome, Outcome::Set);
    let got = client.get_with_version("large", None).await.unwrap().value.unwrap();
    assert_eq!((got.bytes.as_slice().len(), got.tags.len()), (VALUE_MAX, TAGS_MAX));
    let longest = "k".repeat(NAME_MAX);
    client.set(&longest, "x").await.unwrap();
    assert_eq!(client.get(&longest).await.unwrap().as_deref(), Some("x"));
    let keys = (0..KEYS_MAX).map(|n| key(&format!("k{n}"))).collect();
    let reply =
        client.ask(CacheRequest::Key(KeyRequest::Get { keys, max_stale_ms: None })).await.unwrap();
    let CacheReply::Read(got) = reply else { panic!("another answer") };
    assert_eq!(got.len(), KEYS_MAX);
    assert!(got.iter().all(|one| one.value.is_none()));
}

async fn check_invalid_increments_fail(client: &CacheTestClient) {
    let add = |by| Action::Increment { by };
    for text in ["", "x", "1.5", "+1", "007", " 1", "9223372036854775808"] {
        client.set("n", text).await.unwrap();
        let Changed { outcome, .. } = client.apply_action("n", add(1)).await.unwrap();
        assert_eq!(outcome, Outcome::NotANumber, "{text:?}");
        assert_eq!(client.get("n").await.unwrap().as_deref(), Some(text), "it is as it was");
    }
    client.set("n", &i64::MIN.to_string()).await.unwrap();
    assert_eq!(client.apply_action("n", add(-1)).await.unwrap().outcome, Outcome::Overflow);
    assert_eq!(
        client.apply_action("n", add(1)).await.unwrap().outcome,
        Outcome::Number(i64::MIN + 1)
    );
}

#[tokio::test]
async fn bad_requests_are_refused_and_nothing_is_done_on_raft() {
    check_invalid_requests_have_no_effect(false).await;
}

#[tokio::test]
async fn bad_requests_are_refused_and_nothing_is_done_on_redis() {
    check_invalid_requests_have_no_effect(true).await;
}

/// Prepares cache nodes on `redis`, with `others` as their `CLUSTER_ADDRESSES`.
fn prepare_redis_cluster(redis: &Redis, size: usize, others: &str) -> Cluster {
    let redis = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let lines = format!("{redis}CLUSTER_ADDRESSES={others}\n");
    Cluster::prepare(Plan { size, role: Some(Role::Cache), lines, ..Plan::default() })
}

fn client_at(cluster: &Cluster, at: usize) -> CacheTestClient {
    let listen = cluster.nodes.get(at).expect("a node of that place").listen.clone();
    CacheTestClient::new(client_of(vec![listen], "hand").fail_fast())
}

async fn wait_until_serving(cluster: &Cluster, count: usize) {
    let client = client_at(cluster, 0);
    cluster
        .wait_until("the cache to serve", async || {
            let view = client.view().await.ok()?;
            (view.serving && view.members.len() == count).then_some(())
        })
        .await;
}

#[tokio::test]
async fn a_node_with_a_duplicate_id_reports_it_and_does_not_join() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let mut first = prepare_redis_cluster(&redis, 2, "");
    first.spawn_all().await;
    wait_until_serving(&first, 2).await;
    client_at(&first, 0).set("k", "one").await.unwrap();
    let before = client_at(&first, 0).view().await.unwrap();
    // Start a second node named `node-cache-1`, at another address.
    let mut second = prepare_redis_cluster(&redis, 1, "");
    second.spawn_all().await;
    let taken = "NODE_ID node-cache-1 is in use by a running node at";
    let node = second.nodes.first().expect("it has one");
    second
        .wait_until("it to see the other", async || node.logged().contains(taken).then_some(()))
        .await;
    let ready = http_get(&node.metrics, "/readyz").await;
    assert!(ready.contains("503"), "it takes no part: {ready}");
    let fault = client_at(&second, 0)
        .with_timeout(Duration::from_secs(3))
        .apply_action("k", set("theirs"))
        .await;
    // The request may be forwarded to the members. The duplicate node itself changes nothing.
    if let Err(fault) = fault {
        assert_eq!(fault.code, Code::Unavailable, "{fault:?}");
    }
    let after = client_at(&first, 0).view().await.unwrap();
    assert_eq!(after.epoch, before.epoch, "the others go on undisturbed");
    assert_eq!(after.members, before.members);
    client_at(&first, 0).set("k", "two").await.unwrap();
    assert_eq!(client_at(&first, 1).get("k").await.unwrap().as_deref(), Some("two"));
    // Once the original node is gone for good, its name is free.
    first.node(0).kill();
    wait_until_serving(&second, 2).await;
    assert_eq!(client_at(&second, 0).get("k").await.unwrap().as_deref(), Some("two"));
}

#[tokio::test]
async fn a_node_that_uses_another_store_does_not_join() {
    let stores = tokio::join!(
        Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }),
        Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() })
    );
    let mut first = prepare_redis_cluster(&stores.0, 1, "");
    first.spawn_all().await;
    wait_until_serving(&first, 1).await;
    client_at(&first, 0).set("k", "one").await.unwrap();
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", stores.1.port());
    let mut second =
        Cluster::prepare(Plan { size: 1, role: Some(Role::Cache), lines, ..Plan::default() });
    let other = first.endpoints();
    second
        .nodes
        .first()
        .expect("it has one")
        .edit_env_file("PEER_ADDRESSES=", &format!("PEER_ADDRESSES={other}"));
    second.spawn_all().await;
    let client = client_at(&second, 0).with_timeout(Duration::from_secs(1));
    let said = second
        .wait_until("the node of another store to say so", async || {
            let fault = client.get("k").await.err()?;
            fault.message.contains("use another store than").then_some(fault)
        })
        .await;
    assert_eq!(said.code, Code::Unavailable);
    // Neither values nor views cross between the two stores.
    assert_eq!(client_at(&first, 0).get("k").await.unwrap().as_deref(), Some("one"));
    assert_eq!(client_at(&first, 0).view().await.unwrap().members.len(), 1);
}
