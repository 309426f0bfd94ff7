//! A new cluster replaces a lost one. It must not reuse tokens, receipts or versions, and clients
//! must not mistake it for the old cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::{CallOptions, Client, Code, Fault};
use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use dsync_core::protocol::unique_numbers::clock_value_from_wall_ms;
use dsync_harness::load::holdings::{self, call};
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::local::{assign_cluster_id, common_state_hash};
use dsync_harness::process::node::Node;
use dsync_harness::process::web::{Web, ask};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};
use dsync_harness::released::data::Opened;
use dsync_harness::released::releases;
use serde_json::Value;

/// Prepares nodes with the default `COUNT_FROM`, which tests usually override, and starts none.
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
    spawn_and_wait_for_leader(&mut cluster).await;
    cluster
}

async fn spawn_and_wait_for_leader(cluster: &mut Cluster) {
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
}

fn lose_all_disks(cluster: &mut Cluster) {
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(Node::wipe);
}

/// Wipes all disks and restarts the nodes, which then form a new cluster.
async fn recreate_cluster(cluster: &mut Cluster) {
    lose_all_disks(cluster);
    spawn_and_wait_for_leader(cluster).await;
}

async fn run_json(cluster: &Cluster, command: &str) -> Value {
    let words: Vec<&str> = command.split(' ').chain(["--timeout", "30s", "-o", "json"]).collect();
    cluster.dsctl(&words).await.ok()
}

fn parse_number(value: &Value) -> u64 {
    value.as_str().unwrap().parse().unwrap()
}

async fn save_snapshot(cluster: &Cluster, role: Role) -> PathBuf {
    let file = cluster.folder().join("backup");
    run_json(cluster, &format!("raft snapshot save {} --role {role}", file.display())).await;
    file
}

/// Restores a snapshot, and returns the number of restored records.
async fn restore(cluster: &Cluster, file: &Path) -> Value {
    let restore = format!("raft snapshot restore {} --yes", file.display());
    run_json(cluster, &restore).await["restored"].take()
}

/// The tokens, receipts or versions issued so far by all successive clusters of a deployment.
struct IssuedNumbers {
    role: Role,
    given: Vec<u64>,
}

impl IssuedNumbers {
    /// Gets a new token, receipt or version. Checks that it exceeds all earlier ones, and is not
    /// ahead of the clock.
    async fn next(&mut self, cluster: &Cluster) {
        let name = format!("n{}", self.given.len());
        let next = match self.role {
            Role::Lock => parse_number(
                &run_json(cluster, &format!("lock acquire {name} --ttl 1h")).await["token"],
            ),
            Role::Queue => {
                run_json(cluster, &format!("queue push {name} x")).await;
                let popped = run_json(cluster, &format!("queue pop {name}")).await;
                let receipt = popped["items"][0]["receipt"].as_str().unwrap();
                receipt.rsplit(':').next().unwrap().parse().unwrap()
            }
            Role::Cache => {
                parse_number(&run_json(cluster, &format!("cache set {name} x")).await["version"])
            }
        };
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
        let clock = clock_value_from_wall_ms(u64::try_from(now_ms).unwrap() + 1);
        assert!(self.given.iter().all(|given| *given < next), "{next} after {:?}", self.given);
        assert!(next <= clock && clock < 1 << 53, "{next} is ahead of the clock, {clock}");
        self.given.push(next);
    }
}

/// Restores one backup into two successive clusters, then starts an empty third one.
async fn assert_numbers_rise_across_clusters(role: Role) {
    let mut numbers = IssuedNumbers { role, given: Vec::new() };
    let mut cluster = start(role, 1).await;
    // A restore raises the counters to the clock, whatever their initial values were.
    restore(&cluster, &save_snapshot(&cluster, role).await).await;
    numbers.next(&cluster).await;
    numbers.next(&cluster).await;
    let file = save_snapshot(&cluster, role).await;
    let mut restored = Vec::new();
    for _ in 0..2 {
        recreate_cluster(&mut cluster).await;
        if role == Role::Lock {
            run_json(&cluster, "lock raise-token").await;
        }
        restored.push(restore(&cluster, &file).await);
        numbers.next(&cluster).await;
    }
    assert_eq!(restored, [2, 2]);
    recreate_cluster(&mut cluster).await;
    numbers.next(&cluster).await;
}

#[tokio::test]
async fn tokens_are_not_reused_when_the_backup_is_ahead_of_the_clock() {
    let mut cluster = start(Role::Lock, 1).await;
    let take = async |cluster: &Cluster, name: &str| {
        parse_number(&run_json(cluster, &format!("lock acquire {name} --ttl 1h")).await["token"])
    };
    // Raise the tokens about an hour ahead of the clock, as a restore at format 2 does.
    let ahead = take(&cluster, "first").await + (1 << 32);
    run_json(&cluster, &format!("lock raise-token --to {ahead}")).await;
    let file = save_snapshot(&cluster, Role::Lock).await;
    let mut last = take(&cluster, "after").await;
    for _ in 0..2 {
        recreate_cluster(&mut cluster).await;
        restore(&cluster, &file).await;
        let next = take(&cluster, "after").await;
        assert!(last < next && next < 1 << 53, "{next} after {last}");
        last = next;
    }
}

#[tokio::test]
async fn a_new_redis_never_reuses_a_receipt_or_cache_version() {
    for role in [Role::Queue, Role::Cache] {
        let mut numbers = IssuedNumbers { role, given: Vec::new() };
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

/// Over HTTP, the token is all that identifies a holder.
#[tokio::test]
async fn a_token_of_a_lost_cluster_cannot_renew_or_release_in_the_new_one() {
    let mut cluster = start(Role::Lock, 3).await;
    let node = cluster.nodes[0].listen.clone();
    let post = async |what: &str| ask(&node, &format!("POST /v1/lock/{what}"), b"").await;
    cluster.wait_for_convergence().await;
    let old = post("acquire/leader?ttl=1h&owner=a").await.expect(200);
    recreate_cluster(&mut cluster).await;
    cluster.wait_for_convergence().await;
    let new = post("acquire/leader?ttl=1h&owner=b").await.expect(200);
    let token = parse_number(&old["token"]);
    post(&format!("renew/leader?token={token}")).await.expect(409);
    post(&format!("release/leader?token={token}")).await.expect(409);
    assert!(
        parse_number(&new["token"]) > token
            && parse_number(&new["session"]) > parse_number(&old["session"])
    );

    // A new leader raises the token counter to its clock, and replicates that through the log.
    cluster.kill_all();
    spawn_and_wait_for_leader(&mut cluster).await;
    let next = run_json(&cluster, "lock acquire next --ttl 1h").await;
    assert!(parse_number(&next["token"]) > parse_number(&new["token"]));
    let agree =
        async || common_state_hash(&cluster.raft().await.into_iter().collect::<Option<Vec<_>>>()?);
    cluster.wait_until("one state on all nodes", agree).await;
}

#[tokio::test]
async fn an_upgrade_keeps_the_token_counter() {
    let mut cluster = prepare(Role::Lock, 1, "");
    let node = &cluster.nodes[0];
    assign_cluster_id(&node.data_dir, &node.name, node.role, Format::FIRST).await;
    spawn_and_wait_for_leader(&mut cluster).await;
    assert_eq!(run_json(&cluster, "lock acquire a --ttl 1h").await["token"], "1");
}

/// Such a backup has no cluster id, and all counters of the new cluster are ahead of its own.
#[tokio::test]
async fn a_backup_of_the_first_release_restores_into_a_new_cluster() {
    let first = releases().into_iter().find(|folder| folder.ends_with("af809c8")).unwrap();
    let old = Opened::prepare(&first, Role::Lock, false).await;
    let file = old.backup_path("locks.snap");
    let cluster = start(Role::Lock, 1).await;
    run_json(&cluster, "lock raise-token").await;
    let client = cluster.client("busy");
    for _ in 0..100 {
        holdings::open(&client, "busy", 60_000).await;
    }
    assert_eq!(restore(&cluster, &file).await, 4);
    let acquire = ["lock", "acquire", "deploy/prod", "--owner", "other", "--no-wait"];
    cluster.dsctl(&acquire).await.expect(75);
    run_json(&cluster, "lock release deploy/prod --token 1").await;
    assert_eq!(restore(&cluster, &file).await, 0, "what was released stays so");
}

#[tokio::test]
async fn an_event_id_of_a_lost_cluster_resumes_with_a_gap_event() {
    let mut cluster = start(Role::Lock, 1).await;
    let node = cluster.nodes[0].listen.clone();
    let watch = async |headers: &[(&str, &str)]| {
        let mut web = Web::open(&node).await;
        web.send_request("GET /v1/lock/events", headers, b"").await;
        web.read_until("events of locks\n\n").await;
        web
    };
    let id_in =
        |text: String| text.lines().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned();
    run_json(&cluster, "lock acquire before --ttl 1h").await;
    let last = id_in(watch(&[]).await.read_until("\n\n").await);
    let index = cluster.raft().await[0].as_ref().unwrap().applied;

    recreate_cluster(&mut cluster).await;
    let client = cluster.client("busy");
    let session = holdings::open(&client, "busy", 60_000).await;
    for seq in 1..=index + 1 {
        let acquire = holdings::acquire(&format!("l{seq}"), "busy", 0);
        call(&client, holdings::request(session, seq, acquire)).await;
    }
    let first = watch(&[("Last-Event-ID", &last)]).await.read_until("}\n\n").await;
    assert!(first.contains("event: gap"), "{first}");

    // An event id of the new cluster resumes without a gap, even after a restart.
    let last = id_in(watch(&[]).await.read_until("\n\n").await);
    run_json(&cluster, "lock acquire after --ttl 1h").await;
    cluster.kill_all();
    spawn_and_wait_for_leader(&mut cluster).await;
    let first = watch(&[("Last-Event-ID", &last)]).await.read_until("}\n\n").await;
    assert!(first.contains("event: granted") && first.contains("after"), "{first}");
}

async fn send_lock_read(client: &Client, within: Duration) -> Result<LockReply, Fault> {
    let options = CallOptions { timeout: within, ..CallOptions::default() };
    client.lock(LockRequest::WaitGraph, options).await?.result
}

/// Retries a read until it succeeds or fails with `WrongCluster`. Returns `true` for the latter.
async fn is_wrong_cluster(cluster: &Cluster, client: &Client) -> bool {
    let decided = async || match send_lock_read(client, Duration::from_secs(2)).await {
        Ok(_) => Some(false),
        Err(fault) => (fault.code == Code::WrongCluster).then_some(true),
    };
    cluster.wait_until("an answer", decided).await
}

/// Starts the first node alone, and connects the client to it while it has no cluster.
async fn connect_before_cluster_forms(cluster: &mut Cluster, client: &Client) {
    cluster.node(0).spawn();
    let answers = async || cluster.raft().await.swap_remove(0).map(drop);
    cluster.wait_until("the node to answer", answers).await;
    send_lock_read(client, Duration::from_millis(500)).await.unwrap_err();
    spawn_and_wait_for_leader(cluster).await;
}

#[tokio::test]
async fn a_client_rejects_a_new_cluster_that_forms_while_it_is_connected() {
    let mut cluster = prepare(Role::Lock, 2, "");
    let [early, late] =
        ["early", "late"].map(|name| client_of(vec![cluster.nodes[0].listen.clone()], name));
    // `early` must remember the first cluster, although its handshake carried no cluster id.
    connect_before_cluster_forms(&mut cluster, &early).await;
    assert!(!is_wrong_cluster(&cluster, &early).await && !is_wrong_cluster(&cluster, &late).await);
    lose_all_disks(&mut cluster);
    connect_before_cluster_forms(&mut cluster, &late).await;
    assert!(is_wrong_cluster(&cluster, &late).await, "it met a node without a cluster");
    assert!(is_wrong_cluster(&cluster, &early).await, "it has never learned its cluster");
}

#[tokio::test]
async fn a_client_rejects_a_new_cluster_reached_through_another_role() {
    let mut locks = start(Role::Lock, 1).await;
    let mut queues = prepare(Role::Queue, 1, &format!("CLUSTER_ADDRESSES={}", locks.endpoints()));
    spawn_and_wait_for_leader(&mut queues).await;
    let client = queues.client("far");
    let knows = async || {
        send_lock_read(&client, Duration::from_secs(2)).await.ok()?;
        client.cluster(Role::Lock)
    };
    locks.wait_until("the client to know its cluster", knows).await;
    recreate_cluster(&mut locks).await;
    run_json(&queues, "cluster accept").await;
    assert!(is_wrong_cluster(&locks, &client).await);
}

/// Waits until a one-hour TTL has run for two seconds, then checks that a backup and restore do not
/// extend it.
async fn assert_restore_does_not_extend_ttl(role: Role, begin: &[&str], show: &str, left: &str) {
    let cluster = start(role, 1).await;
    for command in begin {
        run_json(&cluster, command).await;
    }
    let left = async || run_json(&cluster, show).await.pointer(left).unwrap().as_u64().unwrap();
    let is_less = async || Some(left().await).filter(|left| *left < 3_598_000);
    let before = cluster.wait_until("time to pass", is_less).await;
    restore(&cluster, &save_snapshot(&cluster, role).await).await;
    let after = left().await;
    assert!(after <= before, "{before} ms were left, and now {after} ms");
}

#[tokio::test]
async fn a_restore_does_not_extend_a_lock_ttl() {
    let begin = ["lock acquire a --ttl 1h"];
    let left = "/holders/0/expires_in_ms";
    assert_restore_does_not_extend_ttl(Role::Lock, &begin, "lock show a", left).await;
}

#[tokio::test]
async fn a_restore_does_not_extend_a_job_lease() {
    let begin = ["queue push q x --id a", "queue pop q --lease 1h"];
    assert_restore_does_not_extend_ttl(
        Role::Queue,
        &begin,
        "queue peek q --id a",
        "/expires_in_ms",
    )
    .await;
}

#[tokio::test]
async fn a_restore_does_not_extend_a_cache_ttl() {
    let begin = ["cache set k x --ttl 1h"];
    assert_restore_does_not_extend_ttl(Role::Cache, &begin, "cache inspect k", "/ttl_ms").await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn clusters_restored_from_one_backup_never_reuse_a_fencing_token() {
        assert_numbers_rise_across_clusters(Role::Lock).await;
    }

    #[tokio::test]
    async fn clusters_restored_from_one_backup_never_reuse_a_receipt() {
        assert_numbers_rise_across_clusters(Role::Queue).await;
    }

    #[tokio::test]
    async fn clusters_restored_from_one_backup_never_reuse_a_cache_version() {
        assert_numbers_rise_across_clusters(Role::Cache).await;
    }
}
