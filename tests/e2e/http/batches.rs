//! A batch fails if none of its items succeeds. After a partial success, the top-level field
//! `failed` counts the failures.

use dsync_core::node::Role;
use dsync_harness::process::web::{Answer, ask};
use serde_json::{Value, json};

use super::stores::{Nodes, Store};

async fn post(node: &str, route: &str, body: &Value) -> Answer {
    ask(node, &format!("POST /v1/{route}"), body.to_string().as_bytes()).await
}

/// Returns the number of failures, and the value of `field` for each item.
fn summarize_batch(document: &Value, field: &str) -> Value {
    let items = document["items"].as_array().into_iter().flatten();
    json!([document["failed"], items.map(|item| &item[field]).collect::<Vec<_>>()])
}

#[tokio::test]
async fn a_queue_batch_fails_if_a_job_is_refused_or_every_receipt_is_stale() {
    for store in [Store::Raft, Store::Redis] {
        let nodes = Nodes::start(Role::Queue, store, 1).await;
        let node = &nodes.addresses()[0];
        let post =
            async |verb: &str, body: Value| post(node, &format!("queue/{verb}/q"), &body).await;
        post("limit", json!({"max_jobs": 1})).await.expect(200);
        let jobs = json!({"jobs": [{"payload": "a"}, {"payload": "b"}]});
        let partly = post("push-batch", jobs.clone()).await.expect(429);
        assert_eq!(partly["outcome"], "done");
        assert_eq!(summarize_batch(&partly, "status"), json!([1, ["created", "refused"]]));
        let full = post("push-batch", jobs).await.expect(429);
        assert_eq!(summarize_batch(&full, "status"), json!([2, ["refused", "refused"]]));
        assert_eq!((&full["code"], &full["outcome"]), (&json!("queue_full"), &json!("none")));

        for verb in ["ack", "nack", "reject", "release", "extend"] {
            let stale = post(verb, json!({"receipt": ["x:1", "y:1"]})).await.expect(409);
            assert_eq!(summarize_batch(&stale, "result"), json!([2, ["stale", "stale"]]), "{verb}");
            assert_eq!(stale["code"], "stale_receipt");
        }
        let job = &post("pop", json!({"wait": "20s"})).await.expect(200)["items"][0];
        let partly = post("reject", json!({"receipt": ["x:1", job["receipt"]]})).await.expect(200);
        assert_eq!(partly["failed"], 1, "{partly}");

        for verb in ["dlq-redrive", "dlq-purge"] {
            assert_eq!(post(verb, json!({"id": ["x", "y"]})).await.expect(404)["failed"], 2);
        }
        let partly = post("dlq-purge", json!({"id": ["x", job["id"]]})).await.expect(200);
        assert_eq!((&partly["jobs"], &partly["failed"]), (&json!(1), &json!(1)));
    }
}

#[tokio::test]
async fn a_cache_batch_fails_if_an_item_fails() {
    let nodes = Nodes::start(Role::Cache, Store::Raft, 1).await;
    let node = &nodes.addresses()[0];
    let items = json!({"items": [{"key": "a", "value": "1"}, {"key": "b", "value": "2"}]});
    let done = post(node, "cache/mset", &items).await.expect(200);
    assert_eq!(summarize_batch(&done, "result"), json!([0, ["set", "set"]]));
    for key in ["a", "b"] {
        ask(node, &format!("PUT /v1/cache/key/{key}?fence=7"), b"3").await.expect(200);
    }
    let refused = post(node, "cache/del?fence=6", &json!({"keys": ["a", "b"]})).await.expect(409);
    assert_eq!(summarize_batch(&refused, "result"), json!([2, ["failed", "failed"]]));
    let partly = post(node, "cache/del?fence=6", &json!({"keys": ["c", "a"]})).await.expect(409);
    assert_eq!((&partly["failed"], &partly["outcome"]), (&json!(1), &json!("done")), "{partly}");
}
