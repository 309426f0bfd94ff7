//! Finishing a rolling upgrade: a new format takes effect once every node supports it and an
//! operator runs `cluster upgrade --finish`.
//!
//! A new cluster starts with the latest format, so these nodes run in the test's process, where
//! they can be made to form theirs with the previous one.

use dsync_core::compat::format::Format;
use dsync_core::config::Timers;
use dsync_core::node::Role;
use dsync_harness::process::dsctl::{self, Run};
use dsync_harness::process::local::{Local, wait_until};
use dsync_harness::process::{Cluster, Plan};
use serde_json::{Value, json};

const PREVIOUS: Format = Format(Format::LATEST.0 - 1);

async fn start_unfinished(role: Role) -> Local {
    Local::start_unfinished(role, PREVIOUS, Timers::default()).await
}

async fn run(endpoints: &str, command: &str) -> Run {
    dsctl::run(endpoints, &command.split(' ').collect::<Vec<_>>()).await
}

/// Returns what `cluster upgrade` shows for the cluster's only role.
async fn upgrade_status(endpoints: &str) -> Value {
    let shown = run(endpoints, "cluster upgrade -o json").await.ok();
    assert_eq!(shown["items"].as_array().unwrap().len(), 1, "{shown:#}");
    shown["items"][0].clone()
}

async fn finish(endpoints: &str, code: i32) -> Value {
    run(endpoints, "cluster upgrade --finish --timeout 30s -o json").await.expect(code).json()
}

async fn status(endpoints: &str) -> Value {
    run(endpoints, "cluster status -o json").await.ok()
}

/// Returns the doctor's finding about an unfinished upgrade, or JSON null if there is none.
async fn unfinished_upgrade_finding(endpoints: &str) -> Value {
    let report = run(endpoints, "doctor cluster network -o json").await.json();
    let mut checks = report["checks"].as_array().unwrap().iter();
    checks.find(|check| check["id"] == "DS-NET-016").cloned().unwrap_or_default()
}

async fn wait_until_all_have_announced(endpoints: &str) {
    let all = async || (upgrade_status(endpoints).await["missing"] == json!([])).then_some(());
    wait_until("all to have announced their format", all).await;
}

/// Stops all nodes, and starts the first `count` again.
async fn restart(cluster: &mut Local, running: &[usize], count: usize) {
    for at in running {
        cluster.stop(*at).await;
    }
    for at in 0..count {
        cluster.run(at).await;
    }
    cluster.leader().await;
}

#[tokio::test]
async fn a_new_cluster_starts_with_the_latest_format() {
    let cluster = Cluster::start(3).await;
    let nodes = &cluster.endpoints();
    let shown = upgrade_status(nodes).await;
    assert_eq!((&shown["format"], &shown["finished"]), (&json!(Format::LATEST.0), &json!(true)));
    assert!(status(nodes).await.get("unfinished_upgrades").is_none());
    assert_eq!(unfinished_upgrade_finding(nodes).await, Value::Null);
    let finished = finish(nodes, 0).await;
    assert_eq!(finished["items"][0]["finished"], true, "{finished:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_finishes_only_after_every_node_announced_its_format() {
    let mut cluster = start_unfinished(Role::Lock).await;
    let nodes = &cluster.endpoints();
    let held = run(nodes, "lock acquire kept --ttl 1h -o json").await.ok();
    let shown = upgrade_status(nodes).await;
    assert_eq!((&shown["format"], &shown["finished"]), (&json!(PREVIOUS.0), &json!(false)));
    assert_eq!(status(nodes).await["unfinished_upgrades"][0]["role"], "lock");
    let finding = unfinished_upgrade_finding(nodes).await;
    assert_eq!(finding["status"], "warn", "{finding:#}");
    assert!(finding["fix"].as_str().unwrap().ends_with("dsctl cluster upgrade --finish"));

    // A node that has been down since the others started could be running any version.
    restart(&mut cluster, &[0, 1, 2], 2).await;
    let refused = finish(nodes, 73).await;
    assert!(refused.to_string().contains("node-lock-3 is down and has not"), "{refused:#}");
    cluster.run(2).await;
    wait_until_all_have_announced(nodes).await;

    // A node may be down once it has announced its format.
    let leader = cluster.leader().await;
    cluster.stop((leader + 1) % 3).await;
    let finished = finish(nodes, 0).await;
    assert_eq!(finished["items"][0]["format"], json!(Format::LATEST.0), "{finished:#}");
    finish(nodes, 0).await;

    // The new format and the existing data survive a restart.
    restart(&mut cluster, &[leader, (leader + 2) % 3], 3).await;
    cluster.wait_for_convergence().await;
    assert_eq!(upgrade_status(nodes).await["finished"], true);
    assert!(status(nodes).await.get("unfinished_upgrades").is_none());
    let show = run(nodes, "lock show kept -o json").await.ok();
    assert_eq!(show["holders"][0]["token"], held["token"], "{show:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_role_finishes_its_upgrade_while_another_role_is_not_ready() {
    let locks = start_unfinished(Role::Lock).await;
    wait_until_all_have_announced(&locks.endpoints()).await;
    let mut queues = start_unfinished(Role::Queue).await;
    restart(&mut queues, &[0, 1, 2], 2).await;
    finish(&format!("{},{}", locks.endpoints(), queues.endpoints()), 73).await;
    assert_eq!(upgrade_status(&locks.endpoints()).await["finished"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_role_finishes_its_upgrade_while_another_role_is_down() {
    let locks = start_unfinished(Role::Lock).await;
    let nodes = &locks.endpoints();
    wait_until_all_have_announced(nodes).await;
    let lines = format!("CLUSTER_ADDRESSES={nodes}");
    let plan = Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() };
    let mut queues = Cluster::start_plan(plan).await;
    for node in nodes.split(',') {
        let is_known = async || {
            run(node, "cluster status").await.stdout.contains("node-queue-1").then_some(())
        };
        wait_until("the queue node to be known", is_known).await;
    }
    queues.kill_all();
    let refused = finish(nodes, 73).await;
    assert!(refused.to_string().contains("node-queue-1"), "{refused:#}");
    assert_eq!(upgrade_status(nodes).await["finished"], false);

    run(nodes, "cluster upgrade --finish --role lock --timeout 30s").await.expect(0);
    assert_eq!(upgrade_status(nodes).await["finished"], true);
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_uncommitted_format_change_is_shown_and_rules_out_a_downgrade() {
        // Long election timeouts keep the leader from noticing its stopped followers before `--finish`.
        let timers = Timers { election_min_ms: 2_000, election_max_ms: 4_000, ..Timers::default() };
        let mut cluster = Local::start_unfinished(Role::Lock, PREVIOUS, timers).await;
        let nodes = &cluster.endpoints();
        let leader = cluster.leader().await;
        wait_until_all_have_announced(nodes).await;
        assert_eq!(upgrade_status(nodes).await.get("pending_format"), None);
        let followers = [1, 2].map(|next| (leader + next) % 3);
        for follower in followers {
            cluster.stop(follower).await;
        }
        let finishing = run(nodes, "cluster upgrade --finish --timeout 3s").await;
        let warning = "going back to the earlier version is no longer safe";
        assert!([69, 75].contains(&finishing.code), "{finishing}");
        assert!(finishing.stderr.contains(warning), "{finishing}");

        // The pending format is in the Raft log, so it is still shown after a restart.
        cluster.stop(leader).await;
        cluster.run(leader).await;
        let shown = async || Some(run(nodes, "cluster upgrade").await).filter(|run| run.code == 0);
        let shown = wait_until("the node to answer", shown).await;
        assert!(shown.to_string().contains(warning), "{shown}");
        let shown = upgrade_status(nodes).await;
        assert_eq!(shown["format"], json!(PREVIOUS.0));
        assert_eq!(shown["pending_format"], json!(Format::LATEST.0));
        assert!(status(nodes).await.to_string().contains(warning));

        // Once a quorum is back, the upgrade finishes without another `--finish`.
        cluster.run(followers[0]).await;
        let finished =
            async || Some(upgrade_status(nodes).await).filter(|it| it["finished"] == true);
        let shown = wait_until("the raise to be committed", finished).await;
        assert_eq!(shown.get("pending_format"), None);
    }
}
