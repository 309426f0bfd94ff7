//! Servers that lose their data: which nodes tell it, of which server, and until when.

use std::fs;

use dsync_tests::jobs::test_client::job;
use dsync_tests::jobs::wait_for_ring;
use dsync_tests::process::redis_sets::Shards;
use dsync_tests::process::{Cluster, Node, Redis, RedisPlan};
use dsync_tests::source::root;
use tempfile::TempDir;

use super::redis_topologies::{LONG, NONE, at, hand, start};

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

/// What the nodes tell who asks.
async fn status(cluster: &Cluster) -> String {
    cluster.dsctl(&["cluster", "status", "-o", "json"]).await.json().to_string()
}

/// Nodes that were down know their store again, so that their clients go on; and who restores a backup is not
/// told that it is missing.
#[tokio::test]
async fn nodes_that_were_down_know_an_emptied_redis_again() {
    let mut redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let mut cluster = start(2, at(&redis)).await;
    let user = hand(&cluster, "q");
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
    // A client of before.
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

/// The nodes were started on an empty Redis, with empty folders, before the backup was put in.
#[tokio::test]
async fn a_backup_of_another_store_is_no_loss() {
    let mut redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let before = start(1, at(&redis)).await;
    hand(&before, "q").create([job("kept", "")]).await;
    drop(before);
    let backup = redis.restart_in(TempDir::new().unwrap()).await;
    let cluster = start(2, at(&redis)).await;
    redis.restart_in(backup).await;
    let connected = |node: &Node| node.logged().matches("connected to Redis").count() > 1;
    let all = async || cluster.nodes.iter().all(connected).then_some(());
    cluster.wait_until("the nodes to connect again", all).await;
    wait_for_ring(&cluster, 2).await;
    assert!(hand(&cluster, "q").show("kept").await.is_some());
    assert!(!status(&cluster).await.contains(LOST));
}

/// A node that knew nothing has numbered the empty server; one that knows better comes later.
#[tokio::test]
async fn an_emptied_redis_is_missed_under_a_new_number_too() {
    let mut redis = Redis::start(RedisPlan::default()).await;
    let mut cluster = start(1, at(&redis)).await;
    cluster.kill_all();
    redis.restart().await;
    let fresh = start(1, at(&redis)).await;
    drop(fresh);
    cluster.spawn_all().await;
    let missed = async || status(&cluster).await.contains(LOST).then_some(());
    cluster.wait_until("the node to miss the data", missed).await;
}

/// With the rights that the page has for their user, and an address where no server is any more.
#[tokio::test]
async fn each_server_of_a_redis_cluster_is_missed_by_all_nodes() {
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
    let lines = shards.lines().replace("REDIS_CLUSTER=", &seeds);
    let cluster = start(2, format!("{lines}REDIS_USERNAME=dsync\nREDIS_PASSWORD=SECRET\n")).await;

    let hears = |server: &Redis| {
        query::<(String, usize)>(server, "PUBSUB NUMSUB dsync:wake").is_ok_and(|(_, some)| some > 0)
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

/// The node knows a later format than the backup, and cannot write that down.
#[tokio::test]
async fn jobs_leave_a_full_redis_that_has_a_backup_of_an_earlier_format() {
    let redis = Redis::start(RedisPlan::default()).await;
    let cluster = start(1, at(&redis)).await;
    let is_raised = async || query::<String>(&redis, "GET dsync:fenced").ok();
    cluster.wait_until("the latest format", is_raised).await;
    let user = hand(&cluster, "q");
    user.create([job("a", "")]).await;
    let mut restore = redis::pipe();
    restore.atomic().cmd("SET").arg("dsync:layout").arg("2/256");
    restore.cmd("CONFIG").arg(&["SET", "maxmemory", "1"]);
    restore.cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).exec(&mut redis.connection()).unwrap();
    assert_eq!(user.take(LONG, NONE).await.receipt.id.as_str(), "a");
}
