//! The W3C trace context of a push reaches the job's consumer.

use dsync_core::node::Role;
use dsync_harness::process::dsctl;
use dsync_harness::process::web::{ask, ask_with};
use serde_json::json;

use super::stores::{Nodes, Store};

fn traceparent(span: usize) -> String {
    format!("00-0123456789abcdef0123456789abcdef-{span:016x}-01")
}

async fn check_trace_context_propagation(store: Store) {
    let nodes = Nodes::start(Role::Queue, store, 3).await;
    nodes.cluster.dsctl(&["cluster", "wait", "--for", "all-up"]).await.expect(0);
    let addresses = nodes.addresses();
    for (address, span) in addresses.iter().cycle().zip(1..=4) {
        let parent = traceparent(span);
        let headers = [
            ("Idempotency-Key", "order-1"),
            ("traceparent", &parent),
            ("tracestate", "a=1"),
            ("tracestate", "b=2"),
        ];
        let pushed = ask_with(address, "POST /v1/queue/push/q", &headers, b"x").await;
        assert_eq!(pushed.expect(201)["status"], "created", "attempt {span}");
    }
    let print = "echo $TRACEPARENT $TRACESTATE";
    let mut push = dsctl::command(&addresses[0], &["queue", "push", "q", "x"]);
    push.env("TRACEPARENT", traceparent(5));
    dsctl::run_command(push).await.expect(0);
    let worked =
        nodes.cluster.dsctl(&["queue", "work", "q", "--drain", "--", "sh", "-c", print]).await;
    assert_eq!(
        worked.expect(0).stdout,
        format!("{} a=1,b=2\n{}\n", traceparent(1), traceparent(5))
    );

    let jobs =
        json!({"jobs": [{"payload": "a"}, {"payload": "b", "headers": {"traceparent": "own"}}]});
    for parent in [traceparent(9), "invalid".to_owned()] {
        let headers = [("traceparent", parent.as_str())];
        let body = jobs.to_string();
        ask_with(&addresses[0], "POST /v1/queue/push-batch/q", &headers, body.as_bytes())
            .await
            .expect(200);
    }
    let popped = ask(&addresses[1], "POST /v1/queue/pop/q?max=4", b"").await.expect(200);
    let parents: Vec<_> =
        (0..4).map(|at| popped["items"][at]["headers"]["traceparent"].as_str()).collect();
    assert_eq!(parents, [Some(traceparent(9).as_str()), Some("own"), None, Some("own")]);
}

#[tokio::test]
async fn the_trace_context_of_a_push_reaches_the_consumer_on_raft() {
    check_trace_context_propagation(Store::Raft).await;
}

#[tokio::test]
async fn the_trace_context_of_a_push_reaches_the_consumer_on_redis() {
    check_trace_context_propagation(Store::Redis).await;
}
