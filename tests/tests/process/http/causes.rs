//! The `cause` of an error, from the node that has it to the caller.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

use dsync_core::node::Role;
use dsync_tests::process::local::wait_until;
use dsync_tests::process::web::ask;
use dsync_tests::process::{Cluster, Plan};
use serde_json::{Value, json};

use super::stores::{Nodes, Store};

async fn wait_for_cause(address: &str, request: &str, cause: Value) {
    wait_until(&format!("the cause {cause}"), async || {
        let answer = ask(address, request, b"").await;
        (answer.status >= 500 && answer.json()["cause"] == cause).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_wrong_path_or_parameter_is_named_as_data() {
    let cluster = Cluster::start(1).await;
    for (request, body, cause) in [
        ("GET /api/v1/lock/list", "", json!({"kind": "no_route", "path": "/api/v1/lock/list"})),
        ("POST /v1/lock/acquire/a?tll=1s", "", json!({"kind": "unknown_parameter", "name": "tll"})),
        // A client that left out its parameter `idd` would gain nothing.
        ("POST /v1/queue/push-batch/q", r#"{"jobs": [{"idd": "a"}]}"#, Value::Null),
        ("POST /v1/lock/release/a", "", Value::Null),
    ] {
        let problem = ask(&cluster.nodes[0].listen, request, body.as_bytes()).await.json();
        assert_eq!(problem.get("cause"), Some(&cause), "{request}: {problem}");
    }
}

#[tokio::test]
async fn a_node_without_a_majority_says_that_it_is_cut_off() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    let follower = (cluster.wait_for_leader().await.at + 1) % 3;
    for other in [1, 2] {
        cluster.node((follower + other) % 3).kill();
    }
    let node = &cluster.nodes[follower];
    let cause = json!({"kind": "cut_off", "node": node.name});
    wait_for_cause(&node.listen, "POST /v1/lock/acquire/a", cause).await;
}

#[tokio::test]
async fn an_error_of_redis_keeps_its_cause_through_a_node_that_forwards() {
    let mut queues = Nodes::start(Role::Queue, Store::Redis, 1).await;
    let lines = format!("CLUSTER_ADDRESSES={}", queues.cluster.endpoints());
    let locks = Cluster::start_plan(Plan { size: 1, lines, ..Plan::default() }).await;
    let redis = queues.redis.as_mut().unwrap();
    let server = format!("127.0.0.1:{}", redis.port());
    redis.kill9();
    let cause = json!({"kind": "redis", "error": "unreachable", "server": server});
    wait_for_cause(&locks.nodes[0].listen, "GET /v1/queue/list", cause).await;
}
