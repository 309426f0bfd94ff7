//! The HTTP routes that report the status of nodes and of the cluster.

use std::collections::BTreeSet;

use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::ask;
use dsync_harness::process::{Cluster, Dev};
use serde_json::json;

#[tokio::test]
async fn any_node_reports_the_status_of_all_nodes() {
    let dev = Dev::start();
    let roles = BTreeSet::from(["cache", "lock", "queue"]);
    wait_until("all nodes to serve", async || {
        let status = ask(&dev.cache, "GET /v1/cluster/status", b"").await.expect(200);
        let nodes = status["items"].as_array().unwrap();
        let serving = nodes.iter().filter(|node| node["state"] == "serving");
        let known: BTreeSet<_> = serving.map(|node| node["role"].as_str().unwrap()).collect();
        (known == roles).then_some(())
    })
    .await;
    for node in [&dev.lock, &dev.queue, &dev.cache] {
        assert_eq!(ask(node, "GET /readyz", b"").await.text(), "ok\n");
        assert_eq!(ask(node, "GET /livez", b"").await.text(), "ok\n");
        assert_eq!(ask(node, "GET /v1/openapi.json", b"").await.expect(200)["openapi"], "3.1.0");
    }
    let info = ask(&dev.cache, "GET /v1/node/info?node=node-lock-1", b"").await;
    assert_eq!(
        (info.expect(200)["role"].as_str(), info.header("dsync-served-by")),
        (Some("lock"), "node-lock-1")
    );
    let health = ask(&dev.cache, "GET /v1/doctor/cluster/health", b"").await.expect(200);
    assert_eq!(health["kind"], "DoctorReport", "{health}");
    assert!(
        health["checks"].as_array().unwrap().iter().all(|one| one["status"] != "fail"),
        "{health}"
    );
    let peers = ask(&dev.cache, "GET /v1/raft/peers?role=queue", b"").await.expect(200);
    assert_eq!(peers["items"][0]["state"], "leader", "{peers}");
    ask(&dev.cache, "GET /v1/node/info?node=nobody", b"").await.expect(404);
}

#[tokio::test]
async fn unreachable_nodes_are_listed_and_a_role_without_nodes_returns_no_items() {
    let mut cluster = Cluster::start(3).await;
    let address = cluster.nodes[0].listen.clone();
    assert_eq!(ask(&address, "GET /v1/cache/stats", b"").await.expect(200)["items"], json!([]));
    cluster.dsctl(&["cache", "stats"]).await.expect(69);
    cluster.node(2).kill();
    for route in ["GET /v1/logs", "GET /v1/events"] {
        let lines = ask(&address, route, b"").await.expect(200);
        assert_eq!(lines["unreachable"][0]["node"], "node-lock-3", "{lines}");
    }
}
