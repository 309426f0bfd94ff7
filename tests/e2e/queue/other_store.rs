//! A queue node whose settings select another store than the one that has its jobs.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, machines};

const EXITS_WITHIN: Duration = Duration::from_secs(30);
/// A line that every node's file has. The tests add settings before it.
const ANCHOR: &str = "NODE_ID=";

async fn start(role: Role, lines: &str) -> Cluster {
    let plan = Plan { size: 1, role: Some(role), lines: lines.to_owned(), ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.spawn_all().await;
    cluster
}

async fn wait_for_success(cluster: &Cluster, command: &[&str]) {
    let succeeds = async || (cluster.dsctl(command).await.code == 0).then_some(());
    cluster.wait_until("the command to succeed", succeeds).await;
}

fn restart_with(cluster: &mut Cluster, old: &str, new: &str) {
    let node = cluster.node(0);
    node.kill();
    node.edit_env_file(old, new);
    node.spawn();
}

#[tokio::test]
async fn a_refused_node_with_all_roles_creates_no_log() {
    let redis = Redis::start(RedisPlan::default()).await;
    let on_redis = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let mut cluster = machines::start(1, &on_redis).await;
    wait_for_success(&cluster, &["queue", "push", "q", "x"]).await;
    // As after an upgrade from a cache in Redis, which a new log would keep from being imported.
    cluster.node(0).kill();
    std::fs::remove_dir_all(cluster.node(0).data_dir.join("cache")).unwrap();
    restart_with(&mut cluster, &on_redis, "");
    assert_eq!(cluster.node(0).exit_code(EXITS_WITHIN).await, 78);
    let data_dir = &cluster.node(0).data_dir;
    assert!(data_dir.join("lock/log").exists() && !data_dir.join("cache/log").exists());
}

#[tokio::test]
async fn a_cache_node_keeps_its_values_when_it_is_given_a_redis() {
    let redis = Redis::start(RedisPlan::default()).await;
    let mut cluster = start(Role::Cache, "").await;
    wait_for_success(&cluster, &["cache", "set", "a", "a"]).await;
    let on_redis = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n{ANCHOR}", redis.port());
    restart_with(&mut cluster, ANCHOR, &on_redis);
    wait_for_success(&cluster, &["cache", "get", "a"]).await;
    cluster.dsctl(&["cache", "set", "a", "b"]).await.expect(0);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_queue_node_changes_its_store_only_if_told_to() {
        let redis = Redis::start(RedisPlan::default()).await;
        let on_redis = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
        let with_redis = format!("{on_redis}{ANCHOR}");
        for (first, old, new, other) in
            [("", ANCHOR, &*with_redis, "redis"), (&*on_redis, &*on_redis, "", "raft")]
        {
            let mut cluster = start(Role::Queue, first).await;
            wait_for_success(&cluster, &["queue", "push", other, "x"]).await;
            restart_with(&mut cluster, old, new);
            assert_eq!(cluster.node(0).exit_code(EXITS_WITHIN).await, 78);
            let said = cluster.node(0).logged();
            assert!(said.contains(&format!("STORE={other} to leave them behind")), "{said}");

            restart_with(&mut cluster, ANCHOR, &format!("STORE={other}\n{ANCHOR}"));
            wait_for_success(&cluster, &["queue", "list"]).await;
            cluster.dsctl(&["queue", "show", other]).await.expect(66);
        }
    }
}
