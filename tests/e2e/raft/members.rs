//! Members rejoin after losing their data: with `raft replace`, across a leader failure, and from a
//! new address.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync_harness::process::node::Node;
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::{Cluster, Leader, Plan, dsctl, shape};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

fn follower(leader: &Leader) -> usize {
    (leader.at + 1) % 3
}

async fn acquire_replicated_lock(cluster: &Cluster) -> serde_json::Value {
    let acquire = ["lock", "acquire", "kept", "--ttl", "1h", "-o", "json"];
    let held = cluster.dsctl(&acquire).await.ok();
    // A majority can grant the lock before the follower that a test will kill has any data.
    cluster.wait_for_convergence().await;
    held
}

/// Checks that the lock `kept` still has the same token, and that a new lock can be acquired.
async fn assert_lock_kept_and_serving(cluster: &Cluster, held: &serde_json::Value) {
    let show = cluster.dsctl(&["lock", "show", "kept", "-o", "json"]).await.ok();
    assert_eq!(show["holders"][0]["token"], held["token"], "{show:#}");
    let next = format!("next-{}", rand::random::<u64>());
    cluster.dsctl(&["lock", "acquire", &next, "--timeout", "20s", "-o", "json"]).await.ok();
}

async fn run_raft_replace(cluster: &Cluster, node: &str, code: i32) -> String {
    let run = cluster.dsctl(&["raft", "replace", node, "--timeout", "20s", "-o", "json"]).await;
    let document = run.expect(code).json();
    if code != 0 {
        shape::assert_error_document(&document, code);
    }
    document.to_string()
}

#[tokio::test]
async fn raft_replace_accepts_only_a_running_node_that_was_wiped() {
    let mut cluster = Cluster::start(3).await;
    let held = acquire_replicated_lock(&cluster).await;
    let leader = cluster.wait_for_leader().await;
    let wiped = follower(&leader);
    let name = cluster.node(wiped).name.clone();
    let leads = cluster.node(leader.at).name.clone();
    let said = run_raft_replace(&cluster, "node-lock-9", 66).await;
    assert!(said.contains("node-lock-1, node-lock-2, node-lock-3"), "{said}");
    for node in [&name, &leads] {
        let said = run_raft_replace(&cluster, node, 73).await;
        assert!(said.contains("still has its data"), "{said}");
    }
    let old = cluster.raft_id(wiped).await;
    cluster.node(wiped).kill();
    // The leader must query the node again instead of relying on its last report.
    let said = run_raft_replace(&cluster, &name, 69).await;
    assert!(said.contains("does not answer"), "{said}");

    cluster.node(wiped).wipe();
    cluster.node(wiped).spawn();
    cluster
        .wait_until("the wiped node to answer", async || {
            cluster.raft().await.get(wiped)?.as_ref().map(drop)
        })
        .await;
    // On a slow machine the leader may already have replaced the node by itself, which exits 73.
    let arguments = ["raft", "replace", &name, "--timeout", "20s", "-o", "json"];
    let run = cluster.dsctl(&arguments).await;
    assert!(matches!(run.code, 0 | 73), "{run}");
    cluster.wait_for_rejoin(&name, old).await;
    cluster.wait_for_convergence().await;
    let said = run_raft_replace(&cluster, &name, 73).await;
    assert!(said.contains("still has its data"), "{said}");
    assert_lock_kept_and_serving(&cluster, &held).await;
}

#[tokio::test]
async fn raft_replace_refuses_a_node_with_data_of_another_cluster() {
    let mut cluster = Cluster::start(3).await;
    let held = acquire_replicated_lock(&cluster).await;
    let leader = cluster.wait_for_leader().await;
    let at = usize::from(leader.at == 0);
    let name = cluster.node(at).name.clone();
    // Create foreign data: a node with the same name forms a single-node cluster.
    let mut other = Cluster::prepare(Plan { size: 2, ..Plan::default() });
    let beside = other.node(1 - at).listen.clone();
    let stranger = other.node(at);
    stranger.edit_env_file(&format!("PEER_ADDRESSES={beside}"), "PEER_ADDRESSES=");
    stranger.spawn();
    other.wait_for_leader().await;
    other.kill_all();
    let foreign = other.node(at).data_dir.clone();
    cluster.node(at).kill();
    let kept = cluster.folder().join("kept");
    let data = cluster.node(at).data_dir.clone();
    assert!(std::fs::rename(&data, &kept).is_ok() && std::fs::rename(foreign, &data).is_ok());
    cluster.node(at).spawn();
    cluster
        .wait_until("the stranger to lead, in a later term", async || {
            (cluster.raft().await.get(at)?.as_ref()?.state == "leader").then_some(())
        })
        .await;
    // Ask the real leader, because the node with the foreign data leads its own cluster.
    let leads = cluster.node(leader.at).listen.clone();
    let ask = ["raft", "replace", &name, "--timeout", "20s", "-o", "json"];
    let said = dsctl::run(&leads, &ask).await.expect(73).json();
    assert!(said.to_string().contains("has data of another cluster"), "{said:#}");
    let show = dsctl::run(&leads, &["lock", "show", "kept", "-o", "json"]).await.ok();
    assert_eq!(show["holders"][0]["token"], held["token"], "{show:#}");
    // The node rejoins once it has its own data back.
    cluster.node(at).kill();
    cluster.node(at).wipe();
    assert!(std::fs::rename(kept, data).is_ok());
    cluster.node(at).spawn();
    cluster.wait_for_convergence().await;
    let view = cluster.raft().await.into_iter().nth(leader.at).flatten();
    let view = view.unwrap_or_else(|| panic!("the leader does not answer"));
    assert!(view.learners.is_empty() && view.voters.len() == 3, "{view:?}");
}

/// Starts five nodes behind proxies, so that two can fail at once.
async fn start_five_proxied_nodes() -> Cluster {
    Cluster::start_plan(Plan { size: 5, proxied: true, seed: 1, ..Plan::default() }).await
}

/// Polls the node's log every 5 ms until it contains `what` more than `before` times.
async fn wait_for_log_message(node: &Node, what: &str, before: usize) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while node.logged().matches(what).count() <= before {
        assert!(Instant::now() < deadline, "{} never says {what:?}", node.name);
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_wiped_and_moved_node_rejoins_while_peer_lists_disagree() {
    let mut cluster = Cluster::start(3).await;
    let held = acquire_replicated_lock(&cluster).await;
    let leader = cluster.wait_for_leader().await;
    let wiped = follower(&leader);
    let name = cluster.node(wiped).name.clone();
    let old = cluster.raft_id(wiped).await;
    let port = cluster.spare_port();
    let node = cluster.node(wiped);
    node.kill();
    node.wipe();
    let before = node.listen.clone();
    node.move_to(port);
    let now = node.listen.clone();
    for other in cluster.nodes.iter().filter(|n| n.name != name) {
        other.edit_env_file(&before, &now);
    }
    // Restart only one of the other two nodes, so that only one has read the new peer list.
    cluster.node(leader.at).kill();
    cluster.node(leader.at).spawn();
    cluster.node(wiped).spawn();
    cluster.wait_for_rejoin(&name, old).await;
    cluster.wait_for_convergence().await;
    assert_lock_kept_and_serving(&cluster, &held).await;
}

/// Simulates a disk that was not yet mounted when the node first started at its new address.
#[tokio::test]
async fn a_moved_node_rejoins_after_starting_once_without_its_data() {
    let mut cluster = Cluster::start(3).await;
    let held = acquire_replicated_lock(&cluster).await;
    let leader = cluster.wait_for_leader().await;
    let at = follower(&leader);
    let port = cluster.spare_port();
    let node = cluster.node(at);
    node.kill();
    let data = node.data_dir.clone();
    let aside = node.data_dir.with_extension("aside");
    assert!(std::fs::rename(&data, &aside).is_ok());
    node.move_to(port);
    node.spawn();
    // Give the leader time to contact the new address with the member's old Raft id.
    sleep(Duration::from_secs(2)).await;
    let node = cluster.node(at);
    node.kill();
    node.wipe();
    drop(std::fs::remove_dir(&data));
    assert!(std::fs::rename(&aside, &data).is_ok());
    node.spawn();
    cluster.wait_for_convergence().await;
    cluster.node(leader.at).kill();
    cluster.wait_for_leader().await;
    assert_lock_kept_and_serving(&cluster, &held).await;
}

mod long {
    use super::*;

    /// A replaced machine starts again with its old data and name. Because it started last, every
    /// node's directory has its address instead of its replacement's.
    #[tokio::test]
    async fn restarting_a_replaced_node_does_not_disconnect_its_replacement() {
        let mut cluster = Cluster::start(3).await;
        let held = acquire_replicated_lock(&cluster).await;
        let leader = cluster.wait_for_leader().await;
        let at = follower(&leader);
        let old = cluster.raft_id(at).await;
        let (port, metrics) = (cluster.spare_port(), cluster.spare_port());
        let folder = cluster.folder().join("former");
        let node = cluster.node(at);
        let name = node.name.clone();
        let before = node.listen.clone();
        node.kill();
        let settings = std::fs::read_to_string(&node.env_file).unwrap_or_default();
        let own = ["NODE_ID", "NODE_HOST", "NODE_PORT", "METRICS_ADDR", "DATA_DIR"];
        let rest = settings.lines().filter(|line| !own.iter().any(|key| line.starts_with(key)));
        let rest: String = rest.flat_map(|line| [line, "\n"]).collect();
        assert!(std::fs::create_dir(&folder).is_ok());
        let before: u16 =
            before.rsplit(':').next().and_then(|p| p.parse().ok()).unwrap_or_default();
        let mut former = Node::prepare(&folder, &name, before, metrics, &rest);
        assert!(std::fs::rename(&node.data_dir, &former.data_dir).is_ok());
        node.move_to(port);
        node.spawn();
        cluster.wait_for_rejoin(&name, old).await;
        cluster.wait_for_convergence().await;
        former.spawn();
        // Give the old node time to send its hello to the others.
        sleep(Duration::from_secs(3)).await;
        // The next election only succeeds if the remaining node can reach the replacement.
        cluster.node(leader.at).kill();
        cluster.wait_for_leader().await;
        assert_lock_kept_and_serving(&cluster, &held).await;
        assert!(former.is_running(), "{}", former.tail(5));
        // The replacement must also be reachable as the leader after the old node has stopped.
        former.kill();
        cluster.node(leader.at).spawn();
        cluster.wait_for_convergence().await;
        cluster.dsctl(&["raft", "transfer", &name]).await.expect(0);
        for (at, other) in cluster.nodes.iter().enumerate() {
            let lock = format!("through-{at}");
            dsctl::run(&other.listen, &["lock", "acquire", &lock, "-n"]).await.expect(0);
            dsctl::run(&other.listen, &["raft", "probe", "-n", "1"]).await.expect(0);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_next_leader_finishes_a_replacement_begun_by_a_killed_leader() {
        let mut cluster = start_five_proxied_nodes().await;
        let held = acquire_replicated_lock(&cluster).await;
        let leader = cluster.wait_for_leader().await;
        let wiped = (leader.at + 1) % 5;
        let name = cluster.node(wiped).name.clone();
        let leads = cluster.node(leader.at).name.clone();
        let old = cluster.raft_id(wiped).await;
        cluster.node(wiped).kill();
        cluster.node(wiped).wipe();
        // Slow the link, so that the node cannot catch up before the link is blocked.
        let slow = Rule { delay: Duration::from_millis(200), ..Rule::default() };
        cluster.faults.set_both(&leads, &name, slow);
        cluster.node(wiped).spawn();
        wait_for_log_message(cluster.node(leader.at), "a member lost its data", 0).await;
        cluster.faults.set_both(&leads, &name, Rule { hold: true, ..Rule::default() });
        let half = async || {
            let views = cluster.raft().await;
            let others = views.into_iter().flatten().filter(|v| v.node != name && v.node != leads);
            others.map(|view| view.learners).find(|learners| !learners.is_empty())
        };
        let learners = cluster.wait_until("the new self to be a learner", half).await;
        assert!(learners.iter().all(|(node, ..)| *node == name), "{learners:?}");
        cluster.node(leader.at).kill();
        assert!(cluster.faults.fired().delayed.load(Ordering::Relaxed) > 0, "nothing was delayed");
        cluster.faults.heal();
        cluster.wait_for_rejoin(&name, old).await;
        assert_lock_kept_and_serving(&cluster, &held).await;
        cluster.node(leader.at).spawn();
        cluster.wait_for_convergence().await;
        cluster.wait_for_rejoin(&name, old).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_next_leader_finishes_a_change_interrupted_in_joint_consensus() {
        let mut cluster = start_five_proxied_nodes().await;
        let held = acquire_replicated_lock(&cluster).await;
        for round in 0..6 {
            let leader = cluster.wait_for_leader().await;
            let wiped = (leader.at + 1) % 5;
            let watched = (leader.at + 2) % 5;
            let name = cluster.node(wiped).name.clone();
            let leads = cluster.node(leader.at).name.clone();
            let old = cluster.raft_id(wiped).await;
            // Delay the followers' replies, so that they have the change well before the leader knows
            // it.
            let slow = Rule { delay: Duration::from_millis(60), ..Rule::default() };
            for other in cluster.nodes.iter().filter(|n| n.name != leads && n.name != name) {
                cluster.faults.set(&other.name, &leads, slow);
            }
            cluster.node(wiped).kill();
            cluster.node(wiped).wipe();
            cluster.node(wiped).spawn();
            let deadline = Instant::now() + Duration::from_secs(30);
            let endpoints = vec![cluster.node(watched).listen.clone()];
            let client = dsync_harness::process::cluster::client_of(endpoints, "watcher");
            let joint = loop {
                let options = dsync::CallOptions {
                    timeout: Duration::from_secs(1),
                    target: Some(cluster.node(watched).name.clone()),
                    ..dsync::CallOptions::default()
                };
                let answer = client.admin(dsync::api::AdminRequest::RaftStatus, options).await;
                if let Ok(Ok(dsync::api::AdminReply::Raft(view))) = answer.map(|a| a.result) {
                    let votes = |new: bool| {
                        view.voters.iter().any(|(n, _, id)| *n == name && (*id != old) == new)
                    };
                    if votes(true) {
                        // Kill the leader immediately, before it can leave the joint configuration.
                        cluster.node(leader.at).signal(Signal::KILL);
                        break view.joint && votes(false);
                    }
                }
                assert!(Instant::now() < deadline, "{name} does not come back");
            };
            cluster.node(leader.at).kill();
            cluster.faults.heal();
            cluster.wait_for_rejoin(&name, old).await;
            assert_lock_kept_and_serving(&cluster, &held).await;
            cluster.node(leader.at).spawn();
            cluster.wait_for_convergence().await;
            let finished = "finished the membership change";
            if joint && cluster.nodes.iter().any(|node| node.logged().contains(finished)) {
                return;
            }
            println!("round {round}: the leader was killed too late");
        }
        panic!("no leader was killed half-way");
    }

    #[tokio::test]
    async fn a_wiped_node_rejoins_from_an_address_that_no_peer_lists() {
        let mut cluster = Cluster::start(3).await;
        let held = acquire_replicated_lock(&cluster).await;
        let leader = cluster.wait_for_leader().await;
        let wiped = follower(&leader);
        let name = cluster.node(wiped).name.clone();
        let old = cluster.raft_id(wiped).await;
        let port = cluster.spare_port();
        let node = cluster.node(wiped);
        node.kill();
        node.wipe();
        node.move_to(port);
        node.spawn();
        cluster.wait_for_rejoin(&name, old).await;
        cluster.wait_for_convergence().await;
        assert_lock_kept_and_serving(&cluster, &held).await;
        // The new address is now in the Raft log, so the outdated peer lists do not matter.
        cluster.kill_all();
        cluster.spawn_all().await;
        cluster.wait_for_convergence().await;
        // With another node down, the quorum depends on the vote of the moved node.
        cluster.node((wiped + 1) % 3).kill();
        cluster.wait_for_leader().await;
        assert_lock_kept_and_serving(&cluster, &held).await;
    }
}
