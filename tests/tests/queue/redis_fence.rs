//! Tests the upgrade of Redis to format 3, which moves keys while nodes run, and that scripts do
//! not touch a later format.
//!
//! `tests/suites/upgrade/upgraded` runs the scripts of released versions on the moved keys.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::time::Duration;

use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{MEMBERS, encode_heartbeat};
use dsync_core::queue::{Command, Query};
use dsync_core::redis::fence::FENCED;
use dsync_core::redis::formats::{LAYOUT, layout};
use dsync_tests::jobs::QueueTestClient;
use dsync_tests::jobs::test_client::{ids, job, receipts};
use dsync_tests::process::redis_sets::Shards;
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan};
use dsync_tests::queue::Scripts;
use dsync_tests::queue::scripts::{evalsha, fence_all};

const LEASE: Duration = Duration::from_secs(60);

/// Tries a command on each server, and returns the first successful reply. In a Redis Cluster, only
/// the server that has the key succeeds.
fn query_any_server(servers: &[Redis], words: &[&str]) -> Option<String> {
    let mut command = redis::Cmd::new();
    command.arg(words);
    servers.iter().find_map(|server| command.query(&mut server.connection()).ok())
}

/// Returns whether every key that released scripts access first has been replaced by a string,
/// which makes those scripts fail.
fn is_fenced(servers: &[Redis]) -> bool {
    let partitions = (0..256).map(|partition| format!("dsync:{{p{partition:03}}}:queues"));
    let others = ["dsync:members", "dsync:{dsync-cache}:s", "dsync:{dsync-cache}:b"];
    let mut all = others.map(str::to_owned).into_iter().chain(partitions);
    all.all(|key| query_any_server(servers, &["TYPE", &key]).unwrap() == "string")
}

#[expect(clippy::cognitive_complexity, reason = "a story of many steps")]
async fn finish_upgrade_and_check_jobs(servers: &[Redis], lines: String) -> Cluster {
    query_any_server(servers, &["SET", LAYOUT, &layout(Format(2))]).unwrap();
    let mut cluster =
        Cluster::prepare(Plan { role: Some(Role::Queue), size: 2, lines, ..Plan::default() });
    cluster.spawn_all().await;
    let succeeds = async |words: &[&str]| (cluster.dsctl(words).await.code == 0).then_some(());
    cluster
        .wait_until("the first push", async || {
            succeeds(&["queue", "push", "mail", "x", "--id", "idle"]).await
        })
        .await;
    let hands: Vec<QueueTestClient> =
        (0..8).map(|n| QueueTestClient::new(cluster.client("hand"), &format!("q:{n}"))).collect();
    let mut held = Vec::new();
    for client in &hands {
        client.create([job("leased", "x"), job("ready", "x")]).await;
        held.push(receipts(&client.pop(1, LEASE, Duration::ZERO).await));
    }
    assert!(!is_fenced(servers), "nodes of the release may still come back");
    cluster
        .wait_until("the end", async || succeeds(&["cluster", "upgrade", "--finish"]).await)
        .await;
    assert!(is_fenced(servers));
    let counters = query_any_server(servers, &["HGET", "dsync:{p063}:mail:c", "s"]);
    assert_eq!(counters.unwrap(), "moved in format 3", "of a queue that nobody has touched");
    for (client, held) in hands.iter().zip(held) {
        client.ack(held).await;
        assert_eq!(ids(&client.pop(9, LEASE, Duration::ZERO).await), ["ready"]);
        assert_eq!(client.stats().await.totals.acked, 1);
        client.assert_audit_passes().await;
    }
    let listed = cluster.dsctl(&["queue", "list", "-o", "json"]).await.ok();
    assert_eq!(listed["items"].as_array().unwrap().len(), 9, "{listed:#}");
    let shown = cluster.dsctl(&["cluster", "upgrade", "-o", "json"]).await.ok();
    assert_eq!(shown["items"][0]["nodes"].as_array().unwrap().len(), 2, "{shown:#}");
    cluster
}

#[tokio::test]
async fn the_end_of_an_upgrade_locks_out_old_scripts_and_keeps_all_jobs() {
    let redis = Redis::start(RedisPlan::default()).await;
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let servers = [redis];
    let cluster = finish_upgrade_and_check_jobs(&servers, lines).await;
    query_any_server(&servers, &["FLUSHALL"]).unwrap();
    cluster.wait_until("a new fence", async || query_any_server(&servers, &["GET", FENCED])).await;
    assert!(is_fenced(&servers));
}

#[tokio::test]
async fn an_upgrade_in_a_redis_cluster_locks_out_old_scripts_and_keeps_all_jobs() {
    let shards = Shards::start().await;
    finish_upgrade_and_check_jobs(&shards.servers, shards.env_lines()).await;
}

#[tokio::test]
async fn scripts_refuse_to_touch_a_store_with_a_newer_format() {
    let server = Redis::start(RedisPlan::default()).await;
    let mut scripts = Scripts::load(&server);
    let queue = Name::parse("queue", "mail").unwrap();
    scripts.run(&queue, &[Command::Push { jobs: vec![job("kept", "x")] }], None).unwrap();
    fence_all(scripts.connection(), Format(Format::LATEST.0 + 1));
    let changes = || {
        let info: String = redis::cmd("INFO").query(&mut server.connection()).unwrap();
        info.lines().find(|line| line.starts_with("rdb_changes")).unwrap().to_owned()
    };
    let before = changes();
    let sha: String =
        redis::cmd("SCRIPT").arg("LOAD").arg(MEMBERS).query(scripts.connection()).unwrap();
    let beat = evalsha(&sha, &encode_heartbeat(&queue, 1, "a:1", false)).exec(scripts.connection());
    for refusal in [
        beat.unwrap_err().to_string(),
        scripts.run(&queue, &[Command::Purge], None).unwrap_err(),
        scripts.ask(&[Query::Stats { queue }], None).unwrap_err(),
    ] {
        assert!(refusal.contains("this version of dsd supports formats up to"), "{refusal}");
    }
    assert_eq!(changes(), before);
}
