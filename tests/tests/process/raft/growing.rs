//! Members are added, removed and moved while the cluster serves; and what must never come back.
#![expect(clippy::indexing_slicing, clippy::unwrap_used, reason = "a test fails by panicking")]

use std::process::Command;
use std::time::Duration;

use dsync::Client;
use dsync::lock::{Acquire, Session, SessionOptions};
use dsync_tests::load::{Load, Mix, holdings};
use dsync_tests::process::doctor::Diagnosis;
use dsync_tests::process::node::http_get;
use dsync_tests::process::proxy::Rule;
use dsync_tests::process::{Cluster, Plan, dsctl};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

pub(super) const EXIT_REMOVED: i32 = 77;
pub(super) const LONG: Duration = Duration::from_secs(40);

fn names(cluster: &Cluster, places: &[usize]) -> Vec<String> {
    places.iter().map(|at| cluster.nodes[*at].name.clone()).collect()
}

pub(super) async fn change(
    cluster: &Cluster,
    verb: &str,
    places: &[usize],
    timeout: &str,
) -> dsctl::Run {
    let names = names(cluster, places);
    let words = ["cluster", verb, "--timeout", timeout, "-o", "json"].into_iter();
    cluster.dsctl(&words.chain(names.iter().map(String::as_str)).collect::<Vec<_>>()).await
}

pub(super) async fn add(cluster: &mut Cluster, places: &[usize]) -> Value {
    for at in places {
        cluster.node(*at).spawn();
    }
    change(cluster, "add", places, "40s").await.ok()
}

/// Three voters, of which the first was alone; the others of that size are not started.
async fn grown(size: usize) -> Cluster {
    let mut cluster = Cluster::start_alone(Plan { size, ..Plan::default() }).await;
    cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h"]).await.expect(0);
    add(&mut cluster, &[1, 2]).await;
    cluster
}

pub(super) async fn keeps_its_lock(endpoints: &str) {
    let refused = ["lock", "acquire", "kept", "--owner", "other", "--timeout", "30s", "-o", "json"];
    let run = dsctl::run(endpoints, &refused).await;
    assert!(run.stdout.contains("would_block"), "{run}");
}

/// Waits until these are the voters, and nothing is under way.
pub(super) async fn settled(cluster: &Cluster, places: &[usize]) {
    let wanted = names(cluster, places);
    let listed = async || {
        let run = cluster.dsctl(&["cluster", "members", "-o", "json"]).await;
        let list = (run.code == 0).then(|| run.json()).filter(|list| list["pending"].is_null())?;
        let voters = list["items"].as_array()?.iter().filter(|one| one["state"] == "voter");
        voters.filter_map(|one| one["node"].as_str()).eq(&wanted).then_some(())
    };
    cluster.wait_until("the change to end", listed).await;
}

/// Asks for a change, and does not wait for it.
async fn ask_only(cluster: &Cluster, verb: &str, places: &[usize]) {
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

/// The longest time between two grants.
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_becomes_three_five_and_three_under_load_while_leaders_are_killed() {
    let mut cluster = Cluster::start_alone(Plan { size: 5, ..Plan::default() }).await;
    let load = Load::start(&cluster, 5, Mix::default(), &["kill -9 of the leader"]);
    let stop = CancellationToken::new();
    let gap = tokio::spawn(longest_gap(cluster.client("gaps"), stop.clone()));
    sleep(Duration::from_secs(2)).await;
    add(&mut cluster, &[1, 2]).await;
    for (verb, changed, voters) in
        [("add", &[3, 4], &[0, 1, 2, 3, 4][..]), ("remove", &[0, 3], &[1, 2, 4])]
    {
        sleep(Duration::from_secs(2)).await;
        cluster.spawn_all().await;
        ask_only(&cluster, verb, changed).await;
        sleep(Duration::from_millis(rand::random_range(0..300))).await;
        let leader = cluster.wait_for_leader().await.at;
        let fault = load.begin();
        cluster.node(leader).kill();
        load.recovered(&cluster, "kill -9 of the leader", fault).await;
        cluster.node(leader).spawn();
        settled(&cluster, voters).await;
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
async fn a_removed_disk_never_votes_again_and_its_name_can() {
    let mut cluster = grown(4).await;
    add(&mut cluster, &[3]).await;
    cluster.node(3).kill();
    change(&cluster, "remove", &[3], "40s").await.ok();
    // It has heard nothing of it.
    for _ in 0..2 {
        cluster.node(3).spawn();
        assert_eq!(cluster.node(3).exit_code(LONG).await, EXIT_REMOVED);
        assert!(cluster.node(3).tail(3).contains("was removed from its cluster"));
    }
    cluster.node(3).wipe();
    let added = add(&mut cluster, &[3]).await;
    assert!(added["advice"].to_string().contains("with 4 voters, only 1 can fail"), "{added:#}");
    keeps_its_lock(&cluster.node(3).listen).await;
}

#[tokio::test]
async fn the_first_node_founds_no_second_cluster_from_its_old_image_or_its_old_file() {
    let mut cluster = Cluster::start_alone(Plan::default()).await;
    let data = cluster.node(0).data_dir.clone();
    let image = cluster.folder().join("image");
    cluster.node(0).kill();
    assert!(Command::new("cp").arg("-a").args([&data, &image]).status().unwrap().success());
    cluster.node(0).spawn();
    cluster.wait_for_leader().await;
    cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h", "--timeout", "30s"]).await.expect(0);
    let added = add(&mut cluster, &[1, 2]).await;
    assert!(added["advice"].to_string().contains("its PEER_ADDRESSES is empty"), "{added:#}");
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
    keeps_its_lock(&cluster.node(0).listen).await;
}

#[tokio::test]
async fn a_first_node_is_removed_through_itself_and_then_founds_nothing() {
    let mut cluster = grown(3).await;
    let first = cluster.node(0).listen.clone();
    dsctl::run(&first, &["cluster", "remove", "node-lock-1", "--timeout", "30s"]).await.expect(0);
    assert_eq!(cluster.node(0).exit_code(LONG).await, EXIT_REMOVED);
    assert!(cluster.nodes[0].tail(3).contains(&cluster.nodes[1].listen), "it names the members");
    cluster.node(0).wipe();
    add(&mut cluster, &[0]).await;
    keeps_its_lock(&first).await;
}

#[tokio::test]
async fn an_image_from_the_middle_of_a_change_stops_no_other_member() {
    let mut cluster = Cluster::start_alone(Plan::default()).await;
    cluster.spawn_all().await;
    ask_only(&cluster, "add", &[1, 2]).await;
    cluster.node(2).kill();
    let has_learner =
        async || cluster.raft().await[0].as_ref().filter(|view| view.learners.len() == 2).map(drop);
    cluster.wait_until("learners", has_learner).await;
    cluster.node(0).kill();
    let data = cluster.node(0).data_dir.clone();
    let image = cluster.folder().join("image");
    assert!(Command::new("cp").arg("-a").args([&data, &image]).status().unwrap().success());
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    settled(&cluster, &[0, 1, 2]).await;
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
    keeps_its_lock(&cluster.endpoints()).await;
    assert!(cluster.node(1).is_running() && cluster.node(2).is_running());
}

#[tokio::test]
async fn what_would_lose_the_majority_is_refused_and_what_is_stuck_is_told() {
    let mut cluster = grown(4).await;
    let leader = cluster.wait_for_leader().await.at;
    let [down, other] = [1, 2].map(|step| (leader + step) % 3);
    cluster.node(down).kill();
    let is_missed = async || {
        let run = cluster.dsctl(&["cluster", "members", "-o", "json"]).await;
        (run.code == 0 && run.json()["items"][down]["answers"] == false).then_some(())
    };
    cluster.wait_until("it to be missed", is_missed).await;
    let refused = change(&cluster, "remove", &[other], "40s").await;
    assert!(refused.expect(73).stdout.contains("would lose its majority"), "{refused}");
    cluster.node(down).spawn();

    // A newcomer that dies before it has caught up, which takes two steps of the leader.
    cluster.node(3).spawn();
    cluster.nodes[3].until_logged("waits for `dsctl cluster add").await;
    ask_only(&cluster, "add", &[3]).await;
    cluster.node(3).kill();
    let told = async || {
        let found = Diagnosis::of(&cluster.endpoints()).await.findings();
        found.iter().any(|(id, status, _)| id == "DS-RAFT-016" && status == "fail").then_some(())
    };
    cluster.wait_until("the doctor to find it stuck", told).await;
    let counted = async || {
        let metrics =
            http_get(&cluster.nodes[cluster.leader().await?.at].metrics, "/metrics").await;
        let changing = metrics.lines().find(|line| line.starts_with("dsync_raft_changing_members"));
        changing.unwrap().ends_with(" 1").then_some(())
    };
    cluster.wait_until("the metric to show it", counted).await;
    change(&cluster, "remove", &[3], "40s").await.ok();
    settled(&cluster, &[0, 1, 2]).await;
}

#[tokio::test]
async fn members_that_have_moved_find_each_other_by_the_log() {
    let mut cluster = grown(3).await;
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
    // No file names an address that is still in use.
    cluster.kill_all();
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    keeps_its_lock(&cluster.endpoints()).await;
}

/// From now on, greetings and heartbeats reach that node, and the log does not.
async fn starve(cluster: &Cluster, at: usize) {
    for other in &cluster.nodes {
        cluster.faults.set(
            &other.name,
            &cluster.nodes[at].name,
            Rule { mtu: Some(1_500), ..Rule::default() },
        );
    }
    let client = cluster.client("filler");
    holdings::hold(
        &client,
        holdings::open(&client, "filler", 3_600_000).await,
        &"x".repeat(200),
        100,
    )
    .await;
}

#[tokio::test]
async fn a_voter_stays_while_the_majority_without_it_has_not_caught_up() {
    let cluster = Cluster::start_plan(Plan { proxied: true, ..Plan::default() }).await;
    let leader = cluster.wait_for_leader().await.at;
    let [behind, healthy] = [1, 2].map(|step| (leader + step) % 3);
    starve(&cluster, behind).await;
    let refused = change(&cluster, "remove", &[healthy], "10s").await;
    assert!(refused.expect(73).stdout.contains(&cluster.nodes[behind].name), "{refused}");
    cluster.dsctl(&["lock", "acquire", "goes-on"]).await.expect(0);
    cluster.faults.heal();
    cluster.wait_for_convergence().await;
    change(&cluster, "remove", &[healthy], "40s").await.ok();
}

#[tokio::test]
async fn adding_ends_if_the_log_does_not_reach_a_newcomer_and_names_the_link() {
    let mut cluster = Cluster::start_alone(Plan { proxied: true, ..Plan::default() }).await;
    starve(&cluster, 2).await;
    cluster.spawn_all().await;
    let link = format!("link from node-lock-1 to {}", cluster.nodes[2].advertise);
    let stuck = change(&cluster, "add", &[1, 2], "5s").await;
    assert!(stuck.expect(75).to_string().contains(&link), "{stuck}");
    let found = Diagnosis::of(&cluster.endpoints()).await;
    assert!(found.run.expect(1).stdout.contains(&link), "{}", found.run);
    cluster.faults.heal();
    settled(&cluster, &[0, 1, 2]).await;
}

#[tokio::test]
async fn a_replacement_that_is_stuck_keeps_no_other_out() {
    let mut cluster = Cluster::start_plan(Plan { size: 5, proxied: true, ..Plan::default() }).await;
    let leader = cluster.wait_for_leader().await.at;
    let mut wiped = [1, 2].map(|step| (leader + step) % 5);
    wiped.sort_unstable();
    let [stuck, other] = wiped;
    let old = cluster.raft_id(other).await;
    starve(&cluster, stuck).await;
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
