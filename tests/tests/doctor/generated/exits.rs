//! The ways in which `dsd` ends, besides a configuration that it refuses.

use std::fs;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_tests::process::Cluster;
use rustix::process::Signal;

use super::{assert_none, chosen, doctor, found, mended, nodes, redis};

/// What is done to the third node while it is down.
type Change = fn(&mut Cluster);

fn set(cluster: &mut Cluster, key: &str, value: String) {
    cluster.node(2).environment.push((key.to_owned(), value));
}

fn folder(cluster: &Cluster, at: usize) -> String {
    cluster.nodes[at].data_dir.display().to_string()
}

/// Each with the words that its root cause must have.
const STARTS: [(Change, &[&str]); 9] = [
    // A copied file, and the default DATA_DIR that follows from its NODE_ID.
    (
        |all| {
            set(all, "NODE_ID", all.nodes[0].name.clone());
            set(all, "DATA_DIR", folder(all, 0));
        },
        &["two nodes have the NODE_ID node-lock-1", "its own NODE_ID"],
    ),
    (
        |all| set(all, "DATA_DIR", folder(all, 0)),
        &["node-lock-3", "belongs to node", "a DATA_DIR of its own"],
    ),
    (|all| set(all, "NODE_ID", "renamed".to_owned()), &["node-lock-3", "NODE_ID"]),
    (
        |all| set(all, "METRICS_ADDR", all.nodes[0].metrics.clone()),
        &["node-lock-3", "METRICS_ADDR"],
    ),
    // A variable that was left exported.
    (
        |all| {
            set(all, "NODE_PORT", all.nodes[0].listen.rsplit(':').next().expect("a port").into());
            set(all, "NODE_ADVERTISE", all.nodes[0].listen.clone());
        },
        &["node-lock-3 has the port of node-lock-1", "NODE_PORT="],
    ),
    (|all| all.node(2).role = Role::Cache, &["node-lock-3", "--node-type lock"]),
    (
        |all| fs::write(all.nodes[2].data_dir.join("identity"), "?").expect("it is writable"),
        &["node-lock-3", "identity is damaged", "restore"],
    ),
    (
        |all| fs::remove_dir_all(all.nodes[2].data_dir.join("log")).expect("it is there"),
        &["node-lock-3", "contains no log"],
    ),
    (
        |all| set(all, "DATA_DIR", all.folder().display().to_string()),
        &["node-lock-3", "is not a data directory", "set DATA_DIR"],
    ),
];

#[tokio::test]
async fn a_node_that_cannot_start_again() {
    let mut failures = Vec::new();
    for (change, words) in chosen(STARTS, 4) {
        let mut cluster = nodes(Role::Lock, None);
        mended(&mut cluster).await;
        cluster.node(2).kill();
        change(&mut cluster);
        cluster.node(2).spawn();
        failures.extend(found(&cluster, words[1], words).await);
    }
    assert_none(&failures);
}

/// No node is left to tell the others to.
#[tokio::test]
async fn nodes_that_all_refuse_their_redis() {
    let redis = redis(&["--maxmemory-policy", "allkeys-lru"]).await;
    let mut cluster = nodes(Role::Queue, Some(&redis));
    cluster.spawn_all().await;
    let words = ["node-queue-1", "maxmemory-policy noeviction"];
    assert_none(&Vec::from_iter(found(&cluster, "all", &words).await));
}

#[tokio::test]
async fn last_words_keep_no_refused_value_and_do_not_outlast_a_start() {
    let mut cluster = nodes(Role::Lock, None);
    mended(&mut cluster).await;
    cluster.node(2).kill();
    set(&mut cluster, "LOCK_DELAY_MS", "0 CLUSTER_SECRET=hunter2".to_owned());
    cluster.node(2).spawn();
    assert_none(&Vec::from_iter(found(&cluster, "refused", &["LOCK_DELAY_MS"]).await));
    let told = doctor(&cluster, &[]).await.run.stdout + &cluster.nodes[0].logged();
    assert!(!told.contains("hunter2"), "{told}");
    cluster.node(2).exit_code(Duration::from_secs(10)).await;
    cluster.node(2).environment.clear();
    for signal in [Signal::TERM, Signal::KILL] {
        mended(&mut cluster).await;
        cluster.node(2).signal(signal);
        cluster.node(2).exit_code(Duration::from_secs(20)).await;
        doctor(&cluster, &[]).await.expect("failed", "DS-NET-002", "node-lock-3");
    }
}

/// As when they are started in another working directory: nothing fails, and all locks are gone.
#[tokio::test]
async fn nodes_that_start_empty_beside_their_data_say_where_it_is() {
    let mut cluster = nodes(Role::Lock, None);
    mended(&mut cluster).await;
    cluster.kill_all();
    for node in &mut cluster.nodes {
        node.environment.push(("DATA_DIR".to_owned(), format!("{}.new", node.data_dir.display())));
    }
    mended(&mut cluster).await;
    let fix = |at| format!("with DATA_DIR={} ", folder(&cluster, at));
    assert_none(&Vec::from_iter(found(&cluster, "moved", &[&fix(0), &fix(1), &fix(2)]).await));
}

#[tokio::test]
async fn a_data_dir_that_is_deleted_under_its_node() {
    let mut cluster = nodes(Role::Lock, None);
    mended(&mut cluster).await;
    fs::remove_dir_all(folder(&cluster, 0)).expect("it is there");
    assert_none(&Vec::from_iter(found(&cluster, "deleted", &["node-lock-1", "was deleted"]).await));
}

/// Only the first one starts, and has never heard of the others.
#[tokio::test]
async fn a_port_that_is_exported_for_all_nodes() {
    let mut cluster = nodes(Role::Lock, None);
    let first = cluster.nodes[0].listen.clone();
    cluster.node(0).spawn();
    let answers = async || (cluster.dsctl(&["node", "ping", &first]).await.code == 0).then_some(());
    cluster.wait_until("the first node to answer", answers).await;
    for node in &mut cluster.nodes[1..] {
        let port = first.rsplit(':').next().expect("a port");
        node.environment.push(("NODE_PORT".to_owned(), port.to_owned()));
        node.environment.push(("NODE_ADVERTISE".to_owned(), first.clone()));
        node.spawn();
    }
    let words = ["node-lock-2 has the port of node-lock-1", "node-lock-3 has the port of"];
    assert_none(&Vec::from_iter(found(&cluster, "exported", &words).await));
}
