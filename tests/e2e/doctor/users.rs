//! Tests that the doctor, `cluster usage` and `CLIENT LIST` say who uses what.

use std::time::Duration;

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Redis, machines, web};
use serde_json::Value;

use crate::doctor::redis::{durable_redis_plan, start_healthy};

const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::test]
async fn another_application_that_fills_redis_is_blamed_instead_of_the_queues() {
    let redis = Redis::start(durable_redis_plan()).await;
    let cluster = start_healthy(&redis).await;
    cluster.dsctl(&["queue", "push", "mails", "hello"]).await.expect(0);
    let mut other = Resp::open(&format!("127.0.0.1:{}", redis.port())).await;
    let value = "v".repeat(20_000);
    let commands: Vec<String> = (0..1_000).map(|n| format!("SET thumbnail:{n} {value}")).collect();
    other.pipeline(&commands).await;
    assert_eq!(other.ask("CONFIG SET maxmemory 16mb").await, "+OK");
    let found =
        Diagnosis::wait_for_root_cause(&cluster.endpoints(), "other data fills", PATIENCE).await;
    assert!(found.root_text("evidence").contains("begin with \"thumbnail:\""), "{}", found.run);
    assert!(!found.root_text("fix").contains("consumers"), "{}", found.run);
}

#[tokio::test]
async fn usage_lists_clients_collections_subscribers_and_slow_scripts() {
    let cluster = machines::start(3, "").await;
    let mut ranker = Resp::open(&cluster.nodes[0].listen).await;
    ranker.ask("CLIENT SETNAME ranker").await;
    let strings = (0..3_000).map(|n| format!("SET user:{n}:name x"));
    let members = (0..3_000).map(|n| format!("ZADD scores {n} player-with-a-long-name-{n}"));
    ranker.pipeline(&strings.chain(members).collect::<Vec<_>>()).await;
    let slow = "local n = 0 for i = 1, 1500000 do n = n + i end return redis.call('SET', 'sum', n)";
    let sha = ranker.call(["SCRIPT", "LOAD", slow]).await;
    assert_eq!(ranker.call(["EVAL", slow, "0"]).await, "+OK");
    let mut listener = Resp::open(&cluster.nodes[0].listen).await;
    listener.ask("CLIENT SETNAME chat").await;
    listener.ask("SUBSCRIBE room").await;

    let all = ranker.ask("CLIENT LIST").await;
    assert!(all.contains("name=ranker") && all.contains("name=chat"), "{all}");
    let subscribed = ranker.ask("CLIENT LIST TYPE pubsub").await;
    assert!(subscribed.contains("sub=1") && !subscribed.contains("name=ranker"), "{subscribed}");

    let usage = cluster.dsctl(&["cluster", "usage", "-o", "json"]).await.ok();
    let client = |name: &str| -> &Value {
        usage["clients"].as_array().unwrap().iter().find(|one| one["name"] == name).unwrap()
    };
    assert_eq!(usage["clients"][0], *client("ranker"), "{usage}");
    assert!(client("ranker")["requests"].as_u64() >= Some(6_000), "{usage}");
    assert_eq!(client("ranker")["address"], "127.0.0.1");
    assert_eq!([&client("chat")["connections"], &client("chat")["subscriptions"]], [1, 1]);
    assert_eq!(usage["prefixes"][0]["prefix"], "user:", "{usage}");
    assert!((2_900..3_100).contains(&usage["prefixes"][0]["keys"].as_u64().unwrap()), "{usage}");
    assert_eq!([&usage["keys"][0]["key"], &usage["keys"][0]["type"]], ["scores", "zset"]);
    assert!(sha.contains(usage["scripts"][0]["sha"].as_str().unwrap()), "{usage}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_producer_that_fills_the_memory_is_named_first() {
        let cluster = machines::start(3, "MAX_MEMORY_BYTES=128MiB").await;
        let at = &cluster.nodes[0].listen;
        let push = async |queue: &str, name: &str, payload: &[u8]| {
            let line = format!("POST /v1/queue/push/{queue}");
            web::ask_with(at, &line, &[("User-Agent", name)], payload).await.status < 300
        };
        assert!(push("mails", "shop", b"hello").await);
        let payload = vec![b'x'; 200_000];
        // A single queue may take only a part of the memory.
        for queue in ["exports", "exports-2", "exports-3", "exports-4"] {
            while push(queue, "exporter/2", &payload).await {}
        }
        let (evidence, fix) =
            Diagnosis::wait_for_evidence(&cluster.endpoints(), "its memory is", PATIENCE).await;
        assert!(evidence.contains("exporter/2 at 127.0.0.1 has pushed"), "{evidence}");
        assert!(fix.starts_with("if exporter/2 at 127.0.0.1 should not push so much"), "{fix}");
    }
}
