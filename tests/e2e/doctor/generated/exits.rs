//! Tests the doctor on the reasons why `dsd` exits, other than an invalid configuration.

use std::fs;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::Cluster;
use rustix::process::Signal;

use super::{
    assert_no_failures, check_root_cause, doctor, prepare_nodes, redis, sample_cases,
    start_until_healthy,
};

/// A change that is made to the third node while it is down.
type Change = fn(&mut Cluster);

fn set(cluster: &mut Cluster, key: &str, value: String) {
    cluster.node(2).environment.push((key.to_owned(), value));
}

fn data_dir_of(cluster: &Cluster, at: usize) -> String {
    cluster.nodes[at].data_dir.display().to_string()
}

/// Changes that prevent a restart, each with the text that the root cause must contain.
const STARTS: [(Change, &[&str]); 9] = [
    // Simulates a copied node file, whose NODE_ID also determines the default DATA_DIR.
    (
        |all| {
            set(all, "NODE_ID", all.nodes[0].name.clone());
            set(all, "DATA_DIR", data_dir_of(all, 0));
        },
        &["two nodes have the NODE_ID node-lock-1", "its own NODE_ID"],
    ),
    (
        |all| set(all, "DATA_DIR", data_dir_of(all, 0)),
        &["node-lock-3", "belongs to node", "a DATA_DIR of its own"],
    ),
    (|all| set(all, "NODE_ID", "renamed".to_owned()), &["node-lock-3", "NODE_ID"]),
    (
        |all| set(all, "METRICS_ADDR", all.nodes[0].metrics.clone()),
        &["node-lock-3", "METRICS_ADDR"],
    ),
    // Simulates a variable that was left exported in the shell.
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

/// All nodes exit, so no running node can report the reason.
#[tokio::test]
async fn an_unsafe_redis_is_diagnosed_after_all_nodes_have_exited() {
    let redis = redis(&["--maxmemory-policy", "allkeys-lru"]).await;
    let mut cluster = prepare_nodes(Role::Queue, Some(&redis));
    cluster.spawn_all().await;
    let words = ["node-queue-1", "maxmemory-policy noeviction"];
    assert_no_failures(&Vec::from_iter(check_root_cause(&cluster, "all", &words).await));
}

#[tokio::test]
async fn exit_reasons_omit_rejected_values_and_are_cleared_by_a_start() {
    let mut cluster = prepare_nodes(Role::Lock, None);
    start_until_healthy(&mut cluster).await;
    cluster.node(2).kill();
    set(&mut cluster, "LOCK_DELAY_MS", "0 CLUSTER_SECRET=hunter2".to_owned());
    cluster.node(2).spawn();
    assert_no_failures(&Vec::from_iter(
        check_root_cause(&cluster, "refused", &["LOCK_DELAY_MS"]).await,
    ));
    let told = doctor(&cluster, &[]).await.run.stdout + &cluster.nodes[0].logged();
    assert!(!told.contains("hunter2"), "{told}");
    cluster.node(2).exit_code(Duration::from_secs(10)).await;
    cluster.node(2).environment.clear();
    for signal in [Signal::TERM, Signal::KILL] {
        start_until_healthy(&mut cluster).await;
        cluster.node(2).signal(signal);
        cluster.node(2).exit_code(Duration::from_secs(20)).await;
        doctor(&cluster, &[]).await.expect("failed", "DS-NET-002", "node-lock-3");
    }
}

/// This happens when nodes are started in another working directory: nothing fails, but all locks
/// are gone.
#[tokio::test]
async fn nodes_started_with_a_new_data_dir_report_the_previous_one() {
    let mut cluster = prepare_nodes(Role::Lock, None);
    start_until_healthy(&mut cluster).await;
    cluster.kill_all();
    for node in &mut cluster.nodes {
        node.environment.push(("DATA_DIR".to_owned(), format!("{}.new", node.data_dir.display())));
    }
    start_until_healthy(&mut cluster).await;
    let fix = |at| format!("with DATA_DIR={} ", data_dir_of(&cluster, at));
    assert_no_failures(&Vec::from_iter(
        check_root_cause(&cluster, "moved", &[&fix(0), &fix(1), &fix(2)]).await,
    ));
}

#[tokio::test]
async fn a_data_dir_deleted_under_a_running_node_is_diagnosed() {
    let mut cluster = prepare_nodes(Role::Lock, None);
    start_until_healthy(&mut cluster).await;
    // A file that the node creates meanwhile would keep the directory from being removed.
    cluster.node(0).signal(Signal::STOP);
    fs::remove_dir_all(data_dir_of(&cluster, 0)).expect("it is there");
    cluster.node(0).signal(Signal::CONT);
    assert_no_failures(&Vec::from_iter(
        check_root_cause(&cluster, "deleted", &["node-lock-1", "was deleted"]).await,
    ));
}

/// Only the first node can start, and it has never heard from the others.
#[tokio::test]
async fn one_port_exported_for_all_nodes_is_diagnosed() {
    let mut cluster = prepare_nodes(Role::Lock, None);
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
    assert_no_failures(&Vec::from_iter(check_root_cause(&cluster, "exported", &words).await));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn the_reason_why_a_node_cannot_restart_is_diagnosed() {
        let mut failures = Vec::new();
        for (change, words) in sample_cases(STARTS, 4) {
            let mut cluster = prepare_nodes(Role::Lock, None);
            start_until_healthy(&mut cluster).await;
            cluster.node(2).kill();
            change(&mut cluster);
            cluster.node(2).spawn();
            failures.extend(check_root_cause(&cluster, words[1], words).await);
        }
        assert_no_failures(&failures);
    }
}
