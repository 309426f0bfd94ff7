//! A cluster that takes the place of a lost one: no number comes twice, and no client mistakes it for
//! the one that it knew.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::path::{Path, PathBuf};
use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::{CallOptions, Client, Code, Fault};
use dsync_core::node::Role;
use dsync_core::protocol::unique_numbers::of_clock;
use dsync_tests::load::holdings::{self, call};
use dsync_tests::process::cluster::client_of;
use dsync_tests::process::local::one_state;
use dsync_tests::process::node::Node;
use dsync_tests::process::web::{Web, ask};
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan};
use serde_json::Value;

use super::upgrade::name_as_the_first_version;

/// Nodes that count as they do by default; none is started.
fn prepare(role: Role, size: usize, lines: &str) -> Cluster {
    let plan = Plan { size, role: Some(role), lines: lines.to_owned(), ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    for node in &mut cluster.nodes {
        node.environment.push(("COUNT_FROM".to_owned(), String::new()));
    }
    cluster
}

async fn start(role: Role, size: usize) -> Cluster {
    let mut cluster = prepare(role, size, "");
    run(&mut cluster).await;
    cluster
}

async fn run(cluster: &mut Cluster) {
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
}

fn lose_all_disks(cluster: &mut Cluster) {
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(Node::wipe);
}

/// The nodes come back with empty disks.
async fn replace(cluster: &mut Cluster) {
    lose_all_disks(cluster);
    run(cluster).await;
}

async fn json(cluster: &Cluster, command: &str) -> Value {
    let words: Vec<&str> = command.split(' ').chain(["--timeout", "30s", "-o", "json"]).collect();
    cluster.dsctl(&words).await.ok()
}

fn number(value: &Value) -> u64 {
    value.as_str().unwrap().parse().unwrap()
}

async fn save(cluster: &Cluster, role: Role) -> PathBuf {
    let file = cluster.folder().join("backup");
    json(cluster, &format!("raft snapshot save {} --role {role}", file.display())).await;
    file
}

/// Returns how much came back.
async fn restore(cluster: &Cluster, file: &Path) -> Value {
    let restore = format!("raft snapshot restore {} --yes", file.display());
    json(cluster, &restore).await["restored"].take()
}

/// The numbers of a deployment, over all its clusters.
struct Numbers {
    role: Role,
    given: Vec<u64>,
}

impl Numbers {
    /// Takes a lock, a job or a key, whose number must be above all before and behind the clock.
    async fn next(&mut self, cluster: &Cluster) {
        let name = format!("n{}", self.given.len());
        let next = match self.role {
            Role::Lock => {
                number(&json(cluster, &format!("lock acquire {name} --ttl 1h")).await["token"])
            }
            Role::Queue => {
                json(cluster, &format!("queue push {name} x")).await;
                let popped = json(cluster, &format!("queue pop {name}")).await;
                let receipt = popped["items"][0]["receipt"].as_str().unwrap();
                receipt.rsplit(':').next().unwrap().parse().unwrap()
            }
            Role::Cache => number(&json(cluster, &format!("cache set {name} x")).await["version"]),
        };
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
        let clock = of_clock(u64::try_from(now_ms).unwrap() + 1);
        assert!(self.given.iter().all(|given| *given < next), "{next} after {:?}", self.given);
        assert!(next <= clock && clock < 1 << 53, "{next} is ahead of the clock, {clock}");
        self.given.push(next);
    }
}

/// Two clusters are made of one backup, and then one of none.
async fn one_cluster_after_the_other(role: Role) {
    let mut numbers = Numbers { role, given: Vec::new() };
    let mut cluster = start(role, 1).await;
    // After a restore the numbers are at the clock, however they began.
    restore(&cluster, &save(&cluster, role).await).await;
    numbers.next(&cluster).await;
    numbers.next(&cluster).await;
    let file = save(&cluster, role).await;
    let mut restored = Vec::new();
    for _ in 0..2 {
        replace(&mut cluster).await;
        if role == Role::Lock {
            json(&cluster, "lock raise-token").await;
        }
        restored.push(restore(&cluster, &file).await);
        numbers.next(&cluster).await;
    }
    assert_eq!(restored, [2, 2]);
    replace(&mut cluster).await;
    numbers.next(&cluster).await;
}

#[tokio::test]
async fn a_backup_in_two_clusters_gives_no_token_twice() {
    one_cluster_after_the_other(Role::Lock).await;
}

#[tokio::test]
async fn a_backup_in_two_clusters_gives_no_receipt_twice() {
    one_cluster_after_the_other(Role::Queue).await;
}

#[tokio::test]
async fn a_backup_in_two_clusters_gives_no_version_twice() {
    one_cluster_after_the_other(Role::Cache).await;
}

#[tokio::test]
async fn a_backup_that_is_ahead_of_the_clock_gives_no_token_twice_in_two_clusters() {
    let mut cluster = start(Role::Lock, 1).await;
    let take = async |cluster: &Cluster, name: &str| {
        number(&json(cluster, &format!("lock acquire {name} --ttl 1h")).await["token"])
    };
    // By an hour, as after a restore at format 2.
    let ahead = take(&cluster, "first").await + (1 << 32);
    json(&cluster, &format!("lock raise-token --to {ahead}")).await;
    let file = save(&cluster, Role::Lock).await;
    let mut last = take(&cluster, "after").await;
    for _ in 0..2 {
        replace(&mut cluster).await;
        restore(&cluster, &file).await;
        let next = take(&cluster, "after").await;
        assert!(last < next && next < 1 << 53, "{next} after {last}");
        last = next;
    }
}

#[tokio::test]
async fn a_new_redis_gives_no_receipt_and_no_version_twice() {
    for role in [Role::Queue, Role::Cache] {
        let mut numbers = Numbers { role, given: Vec::new() };
        for _ in 0..2 {
            let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
            let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
            let mut cluster = prepare(role, 1, &lines);
            cluster.spawn_all().await;
            let look: &[&str] =
                if role == Role::Queue { &["queue", "list"] } else { &["cache", "keys"] };
            let serves = async || (cluster.dsctl(look).await.code == 0).then_some(());
            cluster.wait_until("the node to serve", serves).await;
            numbers.next(&cluster).await;
        }
    }
}

/// By HTTP, a holder has nothing but its token.
#[tokio::test]
async fn a_holder_of_the_lost_cluster_can_do_nothing_with_its_token() {
    let mut cluster = start(Role::Lock, 3).await;
    let node = cluster.nodes[0].listen.clone();
    let post = async |what: &str| ask(&node, &format!("POST /v1/lock/{what}"), b"").await;
    cluster.wait_for_convergence().await;
    let old = post("acquire/leader?ttl=1h&owner=a").await.expect(200);
    replace(&mut cluster).await;
    cluster.wait_for_convergence().await;
    let new = post("acquire/leader?ttl=1h&owner=b").await.expect(200);
    let token = number(&old["token"]);
    post(&format!("renew/leader?token={token}")).await.expect(409);
    post(&format!("release/leader?token={token}")).await.expect(409);
    assert!(number(&new["token"]) > token && number(&new["session"]) > number(&old["session"]));

    // The new leader raises the tokens to its clock, and all nodes take that from the log.
    cluster.kill_all();
    run(&mut cluster).await;
    let next = json(&cluster, "lock acquire next --ttl 1h").await;
    assert!(number(&next["token"]) > number(&new["token"]));
    let agree = async || one_state(&cluster.raft().await.into_iter().collect::<Option<Vec<_>>>()?);
    cluster.wait_until("one state on all nodes", agree).await;
}

#[tokio::test]
async fn an_upgraded_cluster_goes_on_counting_and_its_earlier_backup_comes_back_in_a_new_one() {
    let mut cluster = prepare(Role::Lock, 1, "");
    name_as_the_first_version(&cluster.nodes[0]);
    run(&mut cluster).await;
    assert_eq!(json(&cluster, "lock acquire a --ttl 1h").await["token"], "1");
    assert_eq!(json(&cluster, "lock acquire b --ttl 1h").await["token"], "2");
    let file = save(&cluster, Role::Lock).await;
    json(&cluster, "cluster upgrade --finish").await;
    assert_eq!(json(&cluster, "lock acquire c --ttl 1h").await["token"], "3");
    let index = cluster.raft().await[0].as_ref().unwrap().applied;

    // The backup does not name its cluster, and the new one is ahead of it in all that is counted.
    replace(&mut cluster).await;
    json(&cluster, "lock raise-token").await;
    let client = cluster.client("busy");
    for _ in 0..index {
        holdings::open(&client, "busy", 60_000).await;
    }
    let restored = restore(&cluster, &file).await;
    cluster.dsctl(&["lock", "acquire", "a", "--owner", "other", "--no-wait"]).await.expect(75);
    assert_eq!(restored, 2);
    json(&cluster, "lock release a --token 1").await;
    assert_eq!(restore(&cluster, &file).await, 0, "what was released stays so");
}

#[tokio::test]
async fn a_watcher_of_the_lost_cluster_is_told_of_a_gap() {
    let mut cluster = start(Role::Lock, 1).await;
    let node = cluster.nodes[0].listen.clone();
    let watch = async |headers: &[(&str, &str)]| {
        let mut web = Web::open(&node).await;
        web.ask("GET /v1/lock/events", headers, b"").await;
        web.until("events of locks\n\n").await;
        web
    };
    let id_in =
        |text: String| text.lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned();
    json(&cluster, "lock acquire before --ttl 1h").await;
    let last = id_in(watch(&[]).await.until("\n\n").await);
    let index = cluster.raft().await[0].as_ref().unwrap().applied;

    replace(&mut cluster).await;
    let client = cluster.client("busy");
    let session = holdings::open(&client, "busy", 60_000).await;
    for seq in 1..=index + 1 {
        let acquire = holdings::acquire(&format!("l{seq}"), "busy", 0);
        call(&client, holdings::request(session, seq, acquire)).await;
    }
    let first = watch(&[("Last-Event-ID", &last)]).await.until("}\n\n").await;
    assert!(first.contains("event: gap"), "{first}");

    // Those of the new cluster go on where they have stopped, also after a restart.
    let last = id_in(watch(&[]).await.until("\n\n").await);
    json(&cluster, "lock acquire after --ttl 1h").await;
    cluster.kill_all();
    run(&mut cluster).await;
    let first = watch(&[("Last-Event-ID", &last)]).await.until("}\n\n").await;
    assert!(first.contains("event: granted") && first.contains("after"), "{first}");
}

async fn look(client: &Client, within: Duration) -> Result<LockReply, Fault> {
    let options = CallOptions { timeout: within, ..CallOptions::default() };
    client.lock(LockRequest::WaitGraph, options).await?.result
}

/// Asks until a cluster answers, or is refused for what it is.
async fn is_refused(cluster: &Cluster, client: &Client) -> bool {
    let decided = async || match look(client, Duration::from_secs(2)).await {
        Ok(_) => Some(false),
        Err(fault) => (fault.code == Code::WrongCluster).then_some(true),
    };
    cluster.wait_until("an answer", decided).await
}

/// Starts the first node alone, and connects the client to it while it has no cluster.
async fn meet_before_it_is_formed(cluster: &mut Cluster, client: &Client) {
    cluster.node(0).spawn();
    let answers = async || cluster.raft().await.swap_remove(0).map(drop);
    cluster.wait_until("the node to answer", answers).await;
    look(client, Duration::from_millis(500)).await.unwrap_err();
    run(cluster).await;
}

#[tokio::test]
async fn a_client_does_not_go_on_with_a_cluster_that_is_formed_while_it_is_connected() {
    let mut cluster = prepare(Role::Lock, 2, "");
    let [early, late] =
        ["early", "late"].map(|name| client_of(vec![cluster.nodes[0].listen.clone()], name));
    // One belongs to the first cluster although its first greeting named none.
    meet_before_it_is_formed(&mut cluster, &early).await;
    assert!(!is_refused(&cluster, &early).await && !is_refused(&cluster, &late).await);
    lose_all_disks(&mut cluster);
    meet_before_it_is_formed(&mut cluster, &late).await;
    assert!(is_refused(&cluster, &late).await, "it met a node without a cluster");
    assert!(is_refused(&cluster, &early).await, "it has never learned its cluster");
}

#[tokio::test]
async fn a_client_does_not_go_on_with_another_cluster_through_a_node_of_another_role() {
    let mut locks = start(Role::Lock, 1).await;
    let mut queues = prepare(Role::Queue, 1, &format!("CLUSTER_ADDRESSES={}", locks.endpoints()));
    run(&mut queues).await;
    let client = queues.client("far");
    let knows = async || {
        look(&client, Duration::from_secs(2)).await.ok()?;
        client.cluster(Role::Lock)
    };
    locks.wait_until("the client to know its cluster", knows).await;
    replace(&mut locks).await;
    json(&queues, "cluster accept").await;
    assert!(is_refused(&locks, &client).await);
}

/// Waits until two seconds of an hour are gone, and restores a backup that is made then.
async fn a_restore_gives_no_time_back(role: Role, begin: &[&str], show: &str, left: &str) {
    let cluster = start(role, 1).await;
    for command in begin {
        json(&cluster, command).await;
    }
    let left = async || json(&cluster, show).await.pointer(left).unwrap().as_u64().unwrap();
    let is_less = async || Some(left().await).filter(|left| *left < 3_598_000);
    let before = cluster.wait_until("time to pass", is_less).await;
    restore(&cluster, &save(&cluster, role).await).await;
    let after = left().await;
    assert!(after <= before, "{before} ms were left, and now {after} ms");
}

#[tokio::test]
async fn a_restore_gives_a_lock_no_time_back() {
    let begin = ["lock acquire a --ttl 1h"];
    let left = "/holders/0/expires_in_ms";
    a_restore_gives_no_time_back(Role::Lock, &begin, "lock show a", left).await;
}

#[tokio::test]
async fn a_restore_gives_a_job_no_time_back() {
    let begin = ["queue push q x --id a", "queue pop q --lease 1h"];
    a_restore_gives_no_time_back(Role::Queue, &begin, "queue peek q --id a", "/expires_in_ms")
        .await;
}

#[tokio::test]
async fn a_restore_gives_a_key_no_time_back() {
    let begin = ["cache set k x --ttl 1h"];
    a_restore_gives_no_time_back(Role::Cache, &begin, "cache inspect k", "/ttl_ms").await;
}
