//! Tests nodes whose Redis data differs from their peers' or has been rolled back. No node may
//! serve a stale value, and no version may be reused.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use dsync_core::cache::op::{Condition, Outcome};
use dsync_tests::cache::nodes::Nodes;
use dsync_tests::cache::test_client::set_if;
use dsync_tests::process::redis_sets::{connected_replica_count, replica_of};
use dsync_tests::process::{Redis, RedisPlan};
use tokio::net::{TcpListener, TcpStream};

fn query(redis: &Redis, words: &str) -> String {
    let mut command = redis::Cmd::new();
    command.arg(words.split(' ').collect::<Vec<_>>()).query(&mut redis.connection()).unwrap()
}

/// Starts a proxy that forwards new connections to the port in `target`, and returns its port. It
/// stands in for a DNS name that can be repointed.
async fn start_switchable_proxy(target: Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let far = TcpStream::connect(("127.0.0.1", target.load(Ordering::Relaxed))).await;
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far?).await });
        }
    });
    port
}

/// Checks that the first node reports using another store, and fails requests instead of returning
/// values that the others have since changed.
async fn check_first_node_serves_nothing_stale(nodes: &Nodes) {
    let told =
        async || nodes.cluster.nodes[0].logged().contains("uses another store").then_some(());
    nodes.cluster.wait_until("the node to notice", told).await;
    // Wait until the others serve in a view without the first node. By then, a faulty first node
    // would have formed a view of its own.
    let alone = async || {
        nodes.at(1).view().await.ok().filter(|view| view.serving && view.members.len() == 2)
    };
    nodes.cluster.wait_until("the others to serve", alone).await;
    let odd = nodes.at(0);
    let other = nodes.at(1);
    other.set("k", "two").await.unwrap();
    let (set, got) = tokio::join!(odd.set("other", "one"), odd.get("k"));
    assert!(set.is_err() && got.is_err(), "{set:?}, {got:?}");
}

#[tokio::test]
async fn a_node_with_another_database_serves_nothing() {
    let mut nodes = Nodes::start(true, false, "").await;
    let node = nodes.cluster.node(0);
    node.kill();
    node.edit_env_file("REDIS_HOST=", "REDIS_DB=3\nREDIS_HOST=");
    node.spawn();
    check_first_node_serves_nothing_stale(&nodes).await;
    assert!(!nodes.cluster.nodes[0].logged().contains("has lost all its data"));
}

#[tokio::test]
async fn a_node_whose_address_leads_to_an_empty_server_serves_nothing() {
    let mut nodes = Nodes::start(true, false, "").await;
    let real = nodes.redis.as_ref().unwrap().port();
    let empty = Redis::start(RedisPlan::default()).await;
    let target = Arc::new(AtomicU16::new(real));
    let name = start_switchable_proxy(Arc::clone(&target)).await;
    nodes
        .cluster
        .node(0)
        .edit_env_file(&format!("REDIS_PORT={real}"), &format!("REDIS_PORT={name}"));
    for port in [real, empty.port()] {
        nodes.wait_until_serving(3).await;
        target.store(port, Ordering::Relaxed);
        nodes.cluster.node(0).kill();
        nodes.cluster.node(0).spawn();
    }
    check_first_node_serves_nothing_stale(&nodes).await;
    target.store(real, Ordering::Relaxed);
    nodes.wait_until_serving(3).await;
    assert_eq!(
        nodes.at(0).get("k").await.unwrap().as_deref(),
        Some("two"),
        "it came back by itself"
    );
}

/// The Redis server replaces its data with an older copy, without a restart. The nodes are frozen
/// meanwhile, so they never see it as a replica.
#[tokio::test]
async fn versions_are_not_reused_after_a_running_server_is_rolled_back() {
    let args = ["--repl-diskless-sync-delay", "0"].map(str::to_owned).to_vec();
    let plan = RedisPlan { append_only: true, args, ..RedisPlan::default() };
    let nodes = Nodes::start_on(Some(Redis::start(plan).await), false, "").await;
    let redis = nodes.redis.as_ref().unwrap();
    let epoch = async || nodes.at(0).view().await.unwrap().epoch;
    nodes.at(0).set("k", "old").await.unwrap();
    let before = epoch().await;
    let copy = Redis::start(replica_of(redis.port())).await;
    let is_in_step = |one: &Redis| query(one, "INFO replication").contains("master_link_status:up");
    nodes.cluster.wait_until("the copy", async || is_in_step(&copy).then_some(())).await;
    query(&copy, "REPLICAOF NO ONE");
    query(&copy, "CONFIG SET repl-diskless-sync-delay 0");
    let lost = nodes.at(0).set("k", "new").await.unwrap();
    assert_eq!(nodes.at(1).get("k").await.unwrap().as_deref(), Some("new"));
    assert_eq!(epoch().await, before, "a replica that connects changes no data");

    nodes.cluster.nodes.iter().for_each(|node| node.signal(rustix::process::Signal::STOP));
    query(redis, &format!("REPLICAOF 127.0.0.1 {}", copy.port()));
    let follows =
        async || (connected_replica_count(copy.port()) == 1 && is_in_step(redis)).then_some(());
    nodes.cluster.wait_until("the server to have the copy", follows).await;
    query(redis, "REPLICAOF NO ONE");
    nodes.cluster.nodes.iter().for_each(|node| node.signal(rustix::process::Signal::CONT));

    let set = async || nodes.at(0).set("k", "third").await.ok();
    let next = nodes.cluster.wait_until("a write", set).await;
    assert!(next > lost, "{next} after {lost}");
    let stale = nodes.at(1).apply_action("k", set_if("x", Condition::Version(lost))).await.unwrap();
    assert_eq!(stale.outcome, Outcome::Unmet(Some(next)));
}

/// The server reloads its own earlier snapshot, so only its data changes.
#[tokio::test]
async fn versions_are_not_reused_after_a_server_reloads_an_old_snapshot() {
    let args = ["--enable-debug-command", "local"].map(str::to_owned).to_vec();
    let redis = Redis::start(RedisPlan { args, ..RedisPlan::default() }).await;
    let nodes = Nodes::start_on(Some(redis), false, "").await;
    let redis = nodes.redis.as_ref().unwrap();
    nodes.at(0).set("k", "old").await.unwrap();
    query(redis, "SAVE");
    let lost = nodes.at(0).set("k", "new").await.unwrap();
    assert_eq!(nodes.at(1).get("k").await.unwrap().as_deref(), Some("new"));
    query(redis, "DEBUG RELOAD NOSAVE");
    let has_old = async || nodes.at(1).get("k").await.ok()?.filter(|value| value == "old");
    nodes.cluster.wait_until("the copy to be dropped", has_old).await;
    let set = async || nodes.at(0).set("k", "third").await.ok();
    let next = nodes.cluster.wait_until("a write", set).await;
    assert!(next > lost, "{next} after {lost}");
}
