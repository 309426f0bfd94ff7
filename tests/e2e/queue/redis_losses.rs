//! Tests Redis servers that lose their data: which nodes report the loss, for which server, and for
//! how long.

use std::fs;

use dsync_harness::jobs::test_client::job;
use dsync_harness::jobs::wait_for_ring;
use dsync_harness::process::redis_sets::Shards;
use dsync_harness::process::{Cluster, Node, Redis, RedisPlan};
use dsync_harness::source::root;
use tempfile::TempDir;

use super::redis_topologies::{LONG, NONE, queue_client, redis_settings, start};

const LOST: &str = "has lost all its data";

fn query<T: redis::FromRedisValue>(redis: &Redis, words: &str) -> redis::RedisResult<T> {
    let mut command = redis::Cmd::new();
    command.arg(words.split(' ').collect::<Vec<_>>());
    command.query(&mut redis.connection())
}

/// Waits until every node has saved the addresses of its Redis Cluster. A node does this in the
/// background, after it has written the marks by which it detects data loss.
pub(super) async fn wait_for_saved_servers(cluster: &Cluster) {
    let has_saved = |node: &Node| node.data_dir.join("redis-servers").exists();
    let all_have_saved = async || cluster.nodes.iter().all(has_saved).then_some(());
    cluster.wait_until("the nodes to save the Redis addresses", all_have_saved).await;
}

/// Returns the output of `dsctl cluster status` as JSON text.
async fn status(cluster: &Cluster) -> String {
    cluster.dsctl(&["cluster", "status", "-o", "json"]).await.json().to_string()
}

/// Nodes that were down while Redis lost its data restore its store ID, so that existing clients
/// keep working. Restoring a backup clears the report of the loss.
#[tokio::test]
async fn nodes_that_were_down_detect_data_loss_and_restore_the_store_id() {
    let mut redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let mut cluster = start(2, redis_settings(&redis)).await;
    let user = queue_client(&cluster, "q");
    user.create([job("kept", "")]).await;
    let number = |redis: &Redis| query::<String>(redis, "GET dsync:store").unwrap();
    let before = number(&redis);
    cluster.kill_all();
    let backup = redis.restart_in(TempDir::new().unwrap()).await;
    cluster.spawn_all().await;
    cluster
        .wait_until("all nodes to miss the data", async || {
            cluster.nodes.iter().all(|node| node.logged().contains(LOST)).then_some(())
        })
        .await;
    assert_eq!(number(&redis), before);
    // This client was created before the data loss.
    user.create([job("new", "")]).await;
    assert!(status(&cluster).await.contains(LOST));
    redis.restart_in(backup).await;
    cluster
        .wait_until("the job to be back", async || {
            let status = status(&cluster).await;
            (user.show("kept").await.is_some() && !status.contains(LOST)).then_some(())
        })
        .await;
}

/// The nodes start with empty data directories on an empty Redis, and the backup is restored
/// afterwards.
#[tokio::test]
async fn restoring_a_backup_of_another_store_is_not_reported_as_data_loss() {
    let mut redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let before = start(1, redis_settings(&redis)).await;
    queue_client(&before, "q").create([job("kept", "")]).await;
    drop(before);
    let backup = redis.restart_in(TempDir::new().unwrap()).await;
    let cluster = start(2, redis_settings(&redis)).await;
    redis.restart_in(backup).await;
    let connected = |node: &Node| node.logged().matches("connected to Redis").count() > 1;
    let all = async || cluster.nodes.iter().all(connected).then_some(());
    cluster.wait_until("the nodes to connect again", all).await;
    wait_for_ring(&cluster, 2).await;
    assert!(queue_client(&cluster, "q").show("kept").await.is_some());
    assert!(!status(&cluster).await.contains(LOST));
}

/// A fresh node gives the empty server a new store ID, before a node that remembers the old store
/// starts.
#[tokio::test]
async fn data_loss_is_detected_even_after_redis_gets_a_new_store_id() {
    let mut redis = Redis::start(RedisPlan::default()).await;
    let mut cluster = start(1, redis_settings(&redis)).await;
    cluster.kill_all();
    redis.restart().await;
    let fresh = start(1, redis_settings(&redis)).await;
    drop(fresh);
    cluster.spawn_all().await;
    let missed = async || status(&cluster).await.contains(LOST).then_some(());
    cluster.wait_until("the node to miss the data", missed).await;
}

/// The node must raise the format again, although Redis refuses most writes.
#[tokio::test]
async fn jobs_can_be_popped_from_a_full_redis_restored_to_an_earlier_format() {
    let redis = Redis::start(RedisPlan::default()).await;
    let cluster = start(1, redis_settings(&redis)).await;
    let is_raised = async || query::<String>(&redis, "GET dsync:fenced").ok();
    cluster.wait_until("the latest format", is_raised).await;
    let user = queue_client(&cluster, "q");
    user.create([job("a", "")]).await;
    let mut restore = redis::pipe();
    restore.atomic().cmd("SET").arg("dsync:layout").arg("2/256");
    restore.cmd("CONFIG").arg(&["SET", "maxmemory", "1"]);
    restore.cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).exec(&mut redis.connection()).unwrap();
    assert_eq!(user.pop_one(LONG, NONE).await.receipt.id.as_str(), "a");
}

mod long {
    use super::*;

    /// The nodes have only the ACL rights that the manual documents, and one of their seed addresses is
    /// dead.
    #[tokio::test]
    async fn all_nodes_detect_data_loss_on_each_server_of_a_redis_cluster() {
        let mut shards = Shards::start().await;
        let page =
            fs::read_to_string(root().join("docs/operate/redis.md")).unwrap().replace("\n  ", " ");
        let rights = page.split('`').find(|code| code.starts_with("ACL SETUSER")).unwrap();
        for server in &shards.servers {
            query::<String>(server, rights).unwrap();
        }
        let mut gone = Redis::start(RedisPlan::default()).await;
        gone.kill9();
        let seeds = format!("REDIS_CLUSTER=127.0.0.1:{},", gone.port());
        let lines = shards.env_lines().replace("REDIS_CLUSTER=", &seeds);
        let cluster =
            start(2, format!("{lines}REDIS_USERNAME=dsync\nREDIS_PASSWORD=SECRET\n")).await;

        let hears = |server: &Redis| {
            query::<(String, usize)>(server, "PUBSUB NUMSUB dsync:wake")
                .is_ok_and(|(_, some)| some > 0)
        };
        cluster
            .wait_until("the nodes to hear of each other's jobs", async || {
                shards.servers.iter().any(hears).then_some(())
            })
            .await;

        let marked = |server: &Redis| {
            query::<bool>(server, "EXISTS dsync:marked:{dsync:store}").is_ok_and(|there| there)
        };
        let home = async || shards.servers.iter().position(marked);
        let home = cluster.wait_until("the marks", home).await;
        // A node that is still writing its initial marks would restore them and hide the loss.
        wait_for_saved_servers(&cluster).await;
        let other = (home + 1) % 3;
        let told = |port: u16| {
            let words = format!("Redis at 127.0.0.1:{port} {LOST}");
            cluster.nodes.iter().all(|node| node.logged().contains(&words))
        };
        query::<String>(&shards.servers[other], "FLUSHALL").unwrap();
        let port = shards.servers[other].port();
        cluster.wait_until("all to miss it", async || told(port).then_some(())).await;
        let missed = status(&cluster).await.matches(LOST).count();
        assert_eq!(missed, 2, "of one server by each of two nodes");

        for server in &shards.servers {
            query::<String>(server, "FLUSHALL").unwrap();
        }
        let all = async || shards.servers.iter().all(|one| told(one.port())).then_some(());
        cluster.wait_until("all to miss all of them", all).await;
        for server in &mut shards.servers {
            server.restart().await;
            query::<String>(server, rights).unwrap();
        }
        let none = async || (!status(&cluster).await.contains(LOST)).then_some(());
        cluster.wait_until("nobody to miss anything", none).await;
    }
}
