//! Finishing an upgrade: a new format takes effect once every node supports it and an operator runs
//! `cluster upgrade --finish`.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::sync::Arc;

use dsd::raft::storage::fs::{Fs, RealFs};
use dsd::raft::storage::identity::Identity;
use dsd::raft::storage::log::{LogOptions, LogStore};
use dsync_core::compat::format::Format;
use dsync_core::node::{ClusterId, Role};
use dsync_tests::process::node::Node;
use dsync_tests::process::{Cluster, Plan};
use serde_json::{Value, json};

/// Gives a node a cluster id of the first format, so that its cluster starts in that format.
///
/// The files are the same as after a crash just before the cluster is formed.
pub(crate) fn assign_first_format_cluster_id(node: &Node) {
    let fs: Arc<dyn Fs> = Arc::new(RealFs);
    let dir = &node.data_dir;
    let mut identity = Identity::open(Arc::clone(&fs), dir, &node.name, node.role, 1, 1).unwrap();
    identity.save_cluster_id(ClusterId::formed_at(Format::FIRST, 0xabc)).unwrap();
    drop(LogStore::open(fs, &dir.join("log"), LogOptions::default()).unwrap());
}

/// Returns what `cluster upgrade` shows for the cluster's only role.
async fn upgrade_status(cluster: &Cluster) -> Value {
    let shown = cluster.dsctl(&["cluster", "upgrade", "-o", "json"]).await.ok();
    assert_eq!(shown["items"].as_array().unwrap().len(), 1, "{shown:#}");
    shown["items"][0].clone()
}

async fn finish(cluster: &Cluster, code: i32) -> Value {
    let finish = ["cluster", "upgrade", "--finish", "--timeout", "30s", "-o", "json"];
    cluster.dsctl(&finish).await.expect(code).json()
}

async fn status(cluster: &Cluster) -> Value {
    cluster.dsctl(&["cluster", "status", "-o", "json"]).await.ok()
}

/// Returns the doctor's finding about an unfinished upgrade, or JSON null if there is none.
async fn unfinished_upgrade_finding(cluster: &Cluster) -> Value {
    let doctor = ["doctor", "cluster", "network", "-o", "json"];
    let report = cluster.dsctl(&doctor).await.json();
    let checks = report["checks"].as_array().unwrap().iter();
    checks.clone().find(|check| check["id"] == "DS-NET-016").cloned().unwrap_or_default()
}

#[tokio::test]
async fn a_new_cluster_starts_with_the_latest_format() {
    let cluster = Cluster::start(3).await;
    let shown = upgrade_status(&cluster).await;
    assert_eq!((&shown["format"], &shown["finished"]), (&json!(Format::LATEST.0), &json!(true)));
    assert!(status(&cluster).await.get("unfinished_upgrades").is_none());
    assert_eq!(unfinished_upgrade_finding(&cluster).await, Value::Null);
    let finished = finish(&cluster, 0).await;
    assert_eq!(finished["items"][0]["finished"], true, "{finished:#}");
}

#[tokio::test]
async fn an_upgrade_finishes_only_after_every_node_announced_its_format() {
    let mut cluster = Cluster::prepare(Plan::default());
    assign_first_format_cluster_id(&cluster.nodes[0]);
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    // The status and the doctor also ask the third node, which may not have joined yet.
    cluster.wait_for_convergence().await;
    let held = cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h", "-o", "json"]).await.ok();
    let shown = upgrade_status(&cluster).await;
    assert_eq!((&shown["format"], &shown["finished"]), (&json!(1), &json!(false)), "{shown:#}");
    assert_eq!(status(&cluster).await["unfinished_upgrades"][0]["role"], "lock");
    let finding = unfinished_upgrade_finding(&cluster).await;
    assert_eq!(finding["status"], "warn", "{finding:#}");
    assert!(finding["fix"].as_str().unwrap().ends_with("dsctl cluster upgrade --finish"));

    // A node that has been down since the others started could be running any version.
    cluster.stop_all().await;
    cluster.node(0).spawn();
    cluster.node(1).spawn();
    cluster.wait_for_leader().await;
    let refused = finish(&cluster, 73).await;
    assert!(refused.to_string().contains("node-lock-3 is down and has not"), "{refused:#}");
    cluster.node(2).spawn();
    let all = async || {
        let shown = upgrade_status(&cluster).await;
        shown["missing"].as_array().unwrap().is_empty().then_some(())
    };
    cluster.wait_until("all to have announced their format", all).await;

    // A node may be down once it has announced its format.
    let leader = cluster.wait_for_leader().await;
    cluster.node((leader.at + 1) % 3).kill();
    let finished = finish(&cluster, 0).await;
    assert_eq!(finished["items"][0]["format"], json!(Format::LATEST.0), "{finished:#}");
    finish(&cluster, 0).await;

    // The new format and the existing data survive a restart.
    cluster.stop_all().await;
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    assert_eq!(upgrade_status(&cluster).await["finished"], true);
    assert!(status(&cluster).await.get("unfinished_upgrades").is_none());
    let show = cluster.dsctl(&["lock", "show", "kept", "-o", "json"]).await.ok();
    assert_eq!(show["holders"][0]["token"], held["token"], "{show:#}");
}

#[tokio::test]
async fn no_role_finishes_its_upgrade_while_another_role_is_not_ready() {
    let mut locks = Cluster::prepare(Plan { size: 1, ..Plan::default() });
    let lines = "STORE=raft\n".to_owned();
    let mut queues = Cluster::prepare(Plan { role: Some(Role::Queue), lines, ..Plan::default() });
    for cluster in [&mut locks, &mut queues] {
        assign_first_format_cluster_id(&cluster.nodes[0]);
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
    }
    queues.wait_for_convergence().await;
    queues.stop_all().await;
    queues.node(0).spawn();
    queues.node(1).spawn();
    queues.wait_for_leader().await;
    let endpoints = format!("{},{}", locks.endpoints(), queues.endpoints());
    let finish = ["cluster", "upgrade", "--finish", "--timeout", "30s"];
    dsync_tests::process::dsctl::run(&endpoints, &finish).await.expect(73);
    assert_eq!(upgrade_status(&locks).await["finished"], false);
}

#[tokio::test]
async fn an_uncommitted_format_change_is_shown_and_rules_out_a_downgrade() {
    // Long election timeouts keep the leader from noticing its dead followers before `--finish`.
    let lines = "RAFT_ELECTION_MIN_MS=1500\nRAFT_ELECTION_MAX_MS=3000".to_owned();
    let mut cluster = Cluster::prepare(Plan { lines, ..Plan::default() });
    assign_first_format_cluster_id(&cluster.nodes[0]);
    cluster.spawn_all().await;
    let ready = async || (upgrade_status(&cluster).await["missing"] == json!([])).then_some(());
    let leader = cluster.wait_for_leader().await.at;
    cluster.wait_until("all to have announced their format", ready).await;
    assert_eq!(upgrade_status(&cluster).await.get("pending_format"), None);
    let followers = [1, 2].map(|next| (leader + next) % 3);
    for follower in followers {
        cluster.node(follower).kill();
    }
    let run = cluster.dsctl(&["cluster", "upgrade", "--finish", "--timeout", "3s"]).await;
    let warning = "going back to the earlier version is no longer safe";
    assert!([69, 75].contains(&run.code) && run.stderr.contains(warning), "{run}");

    // The pending format is in the Raft log, so it is still shown after a restart.
    cluster.node(leader).kill();
    cluster.node(leader).spawn();
    let shown = async || {
        let run = cluster.dsctl(&["cluster", "upgrade"]).await;
        (run.code == 0).then_some(run)
    };
    let run = cluster.wait_until("the node to answer", shown).await;
    assert!(run.to_string().contains(warning), "{run}");
    let shown = upgrade_status(&cluster).await;
    assert_eq!((&shown["format"], &shown["pending_format"]), (&json!(1), &json!(Format::LATEST.0)));
    assert!(status(&cluster).await.to_string().contains(warning));

    // Once a quorum is back, the upgrade finishes without another `--finish`.
    cluster.node(followers[0]).spawn();
    let finished = async || {
        let shown = upgrade_status(&cluster).await;
        (shown["finished"] == true).then_some(shown)
    };
    let shown = cluster.wait_until("the raise to be committed", finished).await;
    assert_eq!(shown.get("pending_format"), None);
}
