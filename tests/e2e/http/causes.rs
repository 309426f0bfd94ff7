//! The `cause` field of an error must reach the caller from the node where the error occurred.

use dsync_core::node::Role;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::ask;
use dsync_harness::process::{Cluster, Plan};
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
async fn the_error_cause_names_an_unknown_path_or_parameter() {
    let cluster = Cluster::start(1).await;
    for (request, body, cause) in [
        ("GET /api/v1/lock/list", "", json!({"kind": "no_route", "path": "/api/v1/lock/list"})),
        ("POST /v1/lock/acquire/a?tll=1s", "", json!({"kind": "unknown_parameter", "name": "tll"})),
        // `idd` is a field of a job, so dropping a request parameter of that name would not help.
        ("POST /v1/queue/push-batch/q", r#"{"jobs": [{"idd": "a"}]}"#, Value::Null),
        ("POST /v1/lock/release/a", "", Value::Null),
    ] {
        let problem = ask(&cluster.nodes[0].listen, request, body.as_bytes()).await.json();
        assert_eq!(problem.get("cause"), Some(&cause), "{request}: {problem}");
    }
}

#[tokio::test]
async fn a_lock_node_without_a_majority_reports_the_cause_cut_off() {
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

mod long {
    use super::*;

    #[tokio::test]
    async fn a_redis_error_keeps_its_cause_when_forwarded() {
        let mut queues = Nodes::start(Role::Queue, Store::Redis, 1).await;
        let lines = format!("CLUSTER_ADDRESSES={}", queues.cluster.endpoints());
        let locks = Cluster::start_plan(Plan { size: 1, lines, ..Plan::default() }).await;
        let redis = queues.redis.as_mut().unwrap();
        let server = format!("127.0.0.1:{}", redis.port());
        redis.kill9();
        let cause = json!({"kind": "redis", "error": "unreachable", "server": server});
        wait_for_cause(&locks.nodes[0].listen, "GET /v1/queue/list", cause).await;
    }

    /// The doctor and the filter for prefix tokens recognize Redis errors only by this cause.
    #[tokio::test]
    async fn a_write_that_redis_does_not_confirm_has_redis_as_its_cause() {
        let queues = Nodes::start(Role::Queue, Store::Redis, 1).await;
        let address = &queues.cluster.nodes[0].listen;
        let push = "POST /v1/queue/push/q";
        ask(address, push, b"before").await.expect(201);
        let mut connection = queues.redis.as_ref().unwrap().connection();
        redis::cmd("CLIENT").arg(&["PAUSE", "60000", "WRITE"]).exec(&mut connection).unwrap();
        let problem = ask(address, push, b"paused").await.json();
        assert_eq!(problem["cause"]["kind"], "redis", "{problem}");
    }

    #[tokio::test]
    async fn a_cache_node_without_a_majority_reports_the_cause_cut_off() {
        let mut cluster = Nodes::start(Role::Cache, Store::Raft, 3).await.cluster;
        cluster.node(1).kill();
        cluster.node(2).kill();
        let node = &cluster.nodes[0];
        let cause = json!({"kind": "cut_off", "node": node.name});
        wait_for_cause(&node.listen, "GET /v1/cache/get/k", cause).await;
    }

    /// The conversion may still be queued after the outage, because its withdrawal may have been lost.
    #[tokio::test]
    async fn a_lock_conversion_interrupted_by_an_outage_has_an_unknown_outcome() {
        let mut cluster = Cluster::start(3).await;
        let address = cluster.nodes[0].listen.clone();
        let shared = |owner| {
            ["lock", "acquire", "a", "--shared", "--ttl", "5m", "--owner", owner, "-o", "json"]
        };
        cluster.dsctl(&shared("other")).await.expect(0);
        let own = cluster.dsctl(&shared("own")).await.ok();
        let token = own["token"].as_str().unwrap();
        let convert = format!("POST /v1/lock/convert/a?token={token}&to=exclusive&wait=20s");
        let outage = async {
            wait_until("the conversion waits", async || {
                let shown = cluster.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
                shown["waiters"].get(0).map(drop)
            })
            .await;
            cluster.node(1).kill();
            cluster.node(2).kill();
        };
        let (answer, ()) = tokio::join!(ask(&address, &convert, b""), outage);
        assert_eq!(answer.json()["outcome"], "unknown", "{}", answer.text());
    }
}
