//! Members are added, removed and moved while the cluster serves. Removed members and old disk
//! images must never rejoin.

use std::process::Command;
use std::time::Duration;

use dsync::Client;
use dsync::lock::{Acquire, Session, SessionOptions};
use dsync_harness::load::{Load, Mix, holdings};
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::node::http_get;
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::{Cluster, Plan, dsctl};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

pub(super) const EXIT_REMOVED: i32 = 77;
pub(super) const LONG: Duration = Duration::from_secs(40);

fn names(cluster: &Cluster, places: &[usize]) -> Vec<String> {
    places.iter().map(|at| cluster.nodes[*at].name.clone()).collect()
}

pub(super) async fn change_members(
    cluster: &Cluster,
    verb: &str,
    places: &[usize],
    timeout: &str,
) -> dsctl::Run {
    let names = names(cluster, places);
    let words = ["cluster", verb, "--timeout", timeout, "-o", "json"].into_iter();
    cluster.dsctl(&words.chain(names.iter().map(String::as_str)).collect::<Vec<_>>()).await
}

pub(super) async fn spawn_and_add(cluster: &mut Cluster, places: &[usize]) -> Value {
    for at in places {
        cluster.node(*at).spawn();
    }
    change_members(cluster, "add", places, "40s").await.ok()
}

/// Prepares `size` nodes, starts the first alone, and adds two more. The rest are not started.
async fn grow_to_three_voters(size: usize) -> Cluster {
    let mut cluster = Cluster::start_alone(Plan { size, ..Plan::default() }).await;
    cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h"]).await.expect(0);
    spawn_and_add(&mut cluster, &[1, 2]).await;
    cluster
}

/// Gives the first node the settings that it has if it grew under version 0.1.
async fn restart_first_node_without_join(cluster: &mut Cluster) {
    let join = format!("JOIN={}", cluster.nodes[0].advertise);
    cluster.node(0).edit_env_file(&join, "PEER_ADDRESSES=");
    cluster.node(0).kill();
    cluster.node(0).spawn();
    cluster.wait_for_convergence().await;
}

pub(super) async fn assert_lock_still_held(endpoints: &str) {
    let refused = ["lock", "acquire", "kept", "--owner", "other", "--timeout", "30s", "-o", "json"];
    let run = dsctl::run(endpoints, &refused).await;
    assert!(run.stdout.contains("would_block"), "{run}");
}

/// Waits until the nodes at `places` are the voters, and no membership change is pending.
pub(super) async fn wait_for_voters(cluster: &Cluster, places: &[usize]) {
    let wanted = names(cluster, places);
    let listed = async || {
        let run = cluster.dsctl(&["cluster", "members", "-o", "json"]).await;
        let list = (run.code == 0).then(|| run.json()).filter(|list| list["pending"].is_null())?;
        let voters = list["items"].as_array()?.iter().filter(|one| one["state"] == "voter");
        voters.filter_map(|one| one["node"].as_str()).eq(&wanted).then_some(())
    };
    cluster.wait_until("the change to end", listed).await;
}

/// Requests a membership change without waiting for it to finish.
async fn begin_member_change(cluster: &Cluster, verb: &str, places: &[usize]) {
    let query: Vec<_> = names(cluster, places).iter().map(|node| format!("node={node}")).collect();
    let asked = async || {
        let at = &cluster.nodes[cluster.leader().await?.at].listen;
        let url = format!("http://{at}/v1/cluster/{verb}?{}", query.join("&"));
        let curl =
            Command::new("curl").args(["-fsS", "--noproxy", "*", "-X", "POST", &url]).output();
        curl.unwrap().status.success().then_some(())
    };
    cluster.wait_until("the request to be taken", asked).await;
}

/// Acquires a lock repeatedly until `stop`, and returns the longest time between two grants.
async fn longest_gap(client: Client, stop: CancellationToken) -> Duration {
    let options = SessionOptions::new("gaps").ttl(Duration::from_secs(60));
    let session = Session::open(&client, options).await.unwrap();
    let mut last = Instant::now();
    let mut longest = Duration::ZERO;
    while !stop.is_cancelled() {
        let lock = session.acquire("gap", &Acquire::exclusive().wait(LONG)).await.unwrap();
        longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
        lock.release().await.unwrap();
        sleep(Duration::from_millis(10)).await;
    }
    session.close().await.unwrap();
    longest
}

/// Blocks large packets to a node, so that it gets hellos and heartbeats but no log entries.
async fn block_log_replication(cluster: &Cluster, at: usize) {
    for other in &cluster.nodes {
        cluster.faults.set(
            &other.name,
            &cluster.nodes[at].name,
            Rule { mtu: Some(1_500), ..Rule::default() },
        );
    }
    let client = cluster.client("filler");
    holdings::acquire_many_locks(
        &client,
        holdings::open(&client, "filler", 3_600_000).await,
        &"x".repeat(200),
        100,
    )
    .await;
}

#[tokio::test]
async fn removing_a_voter_is_refused_until_the_remaining_quorum_catches_up() {
    let cluster = Cluster::start_plan(Plan { proxied: true, ..Plan::default() }).await;
    let leader = cluster.wait_for_leader().await.at;
    let [behind, healthy] = [1, 2].map(|step| (leader + step) % 3);
    block_log_replication(&cluster, behind).await;
    let refused = change_members(&cluster, "remove", &[healthy], "10s").await;
    assert!(refused.expect(73).stdout.contains(&cluster.nodes[behind].name), "{refused}");
    cluster.dsctl(&["lock", "acquire", "goes-on"]).await.expect(0);
    cluster.faults.heal();
    cluster.wait_for_convergence().await;
    change_members(&cluster, "remove", &[healthy], "40s").await.ok();
}

#[tokio::test]
async fn a_stuck_replacement_does_not_block_another_replacement() {
    let mut cluster = Cluster::start_plan(Plan { size: 5, proxied: true, ..Plan::default() }).await;
    let leader = cluster.wait_for_leader().await.at;
    let mut wiped = [1, 2].map(|step| (leader + step) % 5);
    wiped.sort_unstable();
    let [stuck, other] = wiped;
    let old = cluster.raft_id(other).await;
    block_log_replication(&cluster, stuck).await;
    for at in wiped {
        cluster.node(at).kill();
        cluster.node(at).wipe();
        cluster.node(at).spawn();
    }
    let is_replaced = async || {
        let view = cluster.raft().await.swap_remove(other)?;
        (view.id != old && view.voters.iter().any(|(.., id)| *id == view.id)).then_some(())
    };
    cluster.wait_until("the other one to vote", is_replaced).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_cluster_grows_and_shrinks_under_load_while_leaders_are_killed() {
        let mut cluster = Cluster::start_alone(Plan { size: 5, ..Plan::default() }).await;
        let load = Load::start(&cluster, 5, Mix::default(), &["kill -9 of the leader"]);
        let stop = CancellationToken::new();
        let gap = tokio::spawn(longest_gap(cluster.client("gaps"), stop.clone()));
        sleep(Duration::from_secs(2)).await;
        spawn_and_add(&mut cluster, &[1, 2]).await;
        for (verb, changed, voters) in
            [("add", &[3, 4], &[0, 1, 2, 3, 4][..]), ("remove", &[0, 3], &[1, 2, 4])]
        {
            sleep(Duration::from_secs(2)).await;
            cluster.spawn_all().await;
            begin_member_change(&cluster, verb, changed).await;
            sleep(Duration::from_millis(rand::random_range(0..300))).await;
            let leader = cluster.wait_for_leader().await.at;
            let fault = load.now();
            cluster.node(leader).kill();
            load.record_recovery(&cluster, "kill -9 of the leader", fault).await;
            cluster.node(leader).spawn();
            wait_for_voters(&cluster, voters).await;
        }
        for at in [0, 3] {
            assert_eq!(cluster.node(at).exit_code(LONG).await, EXIT_REMOVED);
        }
        sleep(Duration::from_secs(2)).await;
        stop.cancel();
        println!("the longest gap between two grants: {:?}", gap.await.unwrap());
        let report = load.finish(&cluster).await;
        assert!(report.grants > 100, "hardly any work was done: {report}");
    }

    #[tokio::test]
    async fn the_first_node_forms_no_second_cluster_from_old_data_or_settings() {
        let mut cluster = Cluster::start_alone(Plan::default()).await;
        let data = cluster.node(0).data_dir.clone();
        let image = cluster.folder().join("image");
        cluster.node(0).kill();
        assert!(Command::new("cp").arg("-a").args([&data, &image]).status().unwrap().success());
        cluster.node(0).spawn();
        cluster.wait_for_leader().await;
        cluster
            .dsctl(&["lock", "acquire", "kept", "--ttl", "1h", "--timeout", "30s"])
            .await
            .expect(0);
        spawn_and_add(&mut cluster, &[1, 2]).await;
        restart_first_node_without_join(&mut cluster).await;
        let found = Diagnosis::of(&cluster.endpoints()).await;
        assert!(found.findings().iter().any(|(id, ..)| id == "DS-RAFT-017"), "{}", found.run);

        let old = cluster.raft_id(0).await;
        cluster.node(0).kill();
        cluster.node(0).wipe();
        std::fs::rename(image, data).unwrap();
        cluster.wait_for_leader().await;
        cluster.node(0).spawn();
        assert_eq!(cluster.node(0).exit_code(LONG).await, 70);
        assert!(cluster.node(0).tail(5).contains("older copy"), "{}", cluster.node(0).tail(5));

        cluster.node(0).wipe();
        cluster.node(0).spawn();
        cluster.wait_for_rejoin("node-lock-1", old).await;
        assert_lock_still_held(&cluster.node(0).listen).await;
    }

    #[tokio::test]
    async fn the_first_node_needs_join_to_remove_itself_and_can_rejoin_after_a_wipe() {
        let mut cluster = grow_to_three_voters(3).await;
        restart_first_node_without_join(&mut cluster).await;
        let first = cluster.node(0).listen.clone();
        let remove = ["cluster", "remove", "node-lock-1", "--timeout", "30s"];
        let refused = dsctl::run(&first, &remove).await;
        assert!(refused.expect(73).stderr.contains("restart node-lock-1 with JOIN="), "{refused}");
        let join = format!("JOIN={}", cluster.nodes[1].advertise);
        cluster.node(0).replace_peers(&join);
        cluster.node(0).kill();
        cluster.node(0).spawn();
        cluster.wait_for_convergence().await;
        dsctl::run(&first, &remove).await.expect(0);
        assert_eq!(cluster.node(0).exit_code(LONG).await, EXIT_REMOVED);
        cluster.node(0).wipe();
        spawn_and_add(&mut cluster, &[0]).await;
        assert_lock_still_held(&first).await;
    }

    #[tokio::test]
    async fn moved_members_find_each_other_through_addresses_in_the_raft_log() {
        let mut cluster = grow_to_three_voters(3).await;
        for at in 0..3 {
            let port = cluster.spare_port();
            cluster.node(at).kill();
            cluster.node(at).move_to(port);
            cluster.node(at).spawn();
            let noted = async || {
                let run = cluster.dsctl(&["cluster", "members", "-o", "json"]).await;
                (run.code == 0 && run.json()["items"][at]["address"] == *cluster.nodes[at].listen)
                    .then_some(())
            };
            cluster.wait_until("the new address to be in the log", noted).await;
            cluster.wait_for_convergence().await;
        }
        // By now, every address in the configuration files is out of date.
        cluster.kill_all();
        cluster.spawn_all().await;
        cluster.wait_for_convergence().await;
        assert_lock_still_held(&cluster.endpoints()).await;
    }

    #[tokio::test]
    async fn add_times_out_and_names_the_link_if_replication_is_blocked() {
        let mut cluster = Cluster::start_alone(Plan { proxied: true, ..Plan::default() }).await;
        block_log_replication(&cluster, 2).await;
        cluster.spawn_all().await;
        let link = format!("link from node-lock-1 to {}", cluster.nodes[2].advertise);
        let stuck = change_members(&cluster, "add", &[1, 2], "5s").await;
        assert!(stuck.expect(75).to_string().contains(&link), "{stuck}");
        let found = Diagnosis::of(&cluster.endpoints()).await;
        assert!(found.run.expect(1).stdout.contains(&link), "{}", found.run);
        cluster.faults.heal();
        wait_for_voters(&cluster, &[0, 1, 2]).await;
    }

    #[tokio::test]
    async fn a_removed_node_can_rejoin_only_after_its_data_is_wiped() {
        let mut cluster = grow_to_three_voters(4).await;
        spawn_and_add(&mut cluster, &[3]).await;
        cluster.node(3).kill();
        change_members(&cluster, "remove", &[3], "40s").await.ok();
        // The node was down during its removal, and only learns of it when it starts.
        for _ in 0..2 {
            cluster.node(3).spawn();
            assert_eq!(cluster.node(3).exit_code(LONG).await, EXIT_REMOVED);
            assert!(cluster.node(3).tail(3).contains("was removed from its cluster"));
        }
        cluster.node(3).wipe();
        let added = spawn_and_add(&mut cluster, &[3]).await;
        assert!(
            added["advice"].to_string().contains("with 4 voters, only 1 can fail"),
            "{added:#}"
        );
        assert_lock_still_held(&cluster.node(3).listen).await;
    }

    #[tokio::test]
    async fn a_disk_image_taken_during_a_membership_change_stops_only_its_node() {
        let mut cluster = Cluster::start_alone(Plan::default()).await;
        cluster.spawn_all().await;
        begin_member_change(&cluster, "add", &[1, 2]).await;
        cluster.node(2).kill();
        let has_learner = async || {
            cluster.raft().await[0].as_ref().filter(|view| view.learners.len() == 2).map(drop)
        };
        cluster.wait_until("learners", has_learner).await;
        cluster.node(0).kill();
        let data = cluster.node(0).data_dir.clone();
        let image = cluster.folder().join("image");
        assert!(Command::new("cp").arg("-a").args([&data, &image]).status().unwrap().success());
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        wait_for_voters(&cluster, &[0, 1, 2]).await;
        cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h"]).await.expect(0);
        cluster.wait_for_convergence().await;

        cluster.stop_all().await;
        cluster.node(0).wipe();
        std::fs::rename(image, data).unwrap();
        cluster.node(0).spawn();
        cluster.wait_for_leader().await;
        for number in 0..20 {
            cluster.dsctl(&["lock", "acquire", &format!("forked-{number}")]).await.expect(0);
        }
        cluster.spawn_all().await;
        assert_eq!(cluster.node(0).exit_code(LONG).await, 70);
        assert_lock_still_held(&cluster.endpoints()).await;
        assert!(cluster.node(1).is_running() && cluster.node(2).is_running());
    }

    #[tokio::test]
    async fn unsafe_removals_are_refused_and_stuck_additions_are_reported() {
        let mut cluster = grow_to_three_voters(4).await;
        let leader = cluster.wait_for_leader().await.at;
        let [down, other] = [1, 2].map(|step| (leader + step) % 3);
        cluster.node(down).kill();
        let is_missed = async || {
            let run = cluster.dsctl(&["cluster", "members", "-o", "json"]).await;
            (run.code == 0 && run.json()["items"][down]["answers"] == false).then_some(())
        };
        cluster.wait_until("it to be missed", is_missed).await;
        let refused = change_members(&cluster, "remove", &[other], "40s").await;
        assert!(refused.expect(73).stdout.contains("would lose its majority"), "{refused}");
        cluster.node(down).spawn();

        // The new node dies before it has caught up. The leader needs two steps to make it a voter.
        cluster.node(3).spawn();
        cluster.nodes[3].wait_until_logged("waits for `dsctl cluster add").await;
        begin_member_change(&cluster, "add", &[3]).await;
        cluster.node(3).kill();
        let told = async || {
            let found = Diagnosis::of(&cluster.endpoints()).await.findings();
            found
                .iter()
                .any(|(id, status, _)| id == "DS-RAFT-016" && status == "fail")
                .then_some(())
        };
        cluster.wait_until("the doctor to find it stuck", told).await;
        let counted = async || {
            let metrics =
                http_get(&cluster.nodes[cluster.leader().await?.at].metrics, "/metrics").await;
            let changing =
                metrics.lines().find(|line| line.starts_with("dsync_raft_changing_members"));
            changing.unwrap().ends_with(" 1").then_some(())
        };
        cluster.wait_until("the metric to show it", counted).await;
        change_members(&cluster, "remove", &[3], "40s").await.ok();
        wait_for_voters(&cluster, &[0, 1, 2]).await;
    }
}
