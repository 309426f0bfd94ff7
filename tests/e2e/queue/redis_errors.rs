//! Tests that nodes report why Redis rejects writes, and recover when it accepts them again.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::queue::{Command, NewJob, Settled};
use dsync_core::{Code, Effect, Fault};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{ids, job, receipts};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

/// The timeout of a push. It is shorter than the client's default, and the reason for a failure
/// must arrive within it.
const WITHIN: Duration = Duration::from_secs(3);

async fn start(redis: &Redis) -> (Cluster, QueueTestClient) {
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let plan = Plan { role: Some(Role::Queue), size: 1, lines, ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.spawn_all().await;
    let client = QueueTestClient::new(cluster.client("hand"), "orders");
    cluster.wait_until("the first push", async || push(&client, "first").await.ok()).await;
    (cluster, client)
}

/// Pushes a job, with a timeout of [`WITHIN`].
async fn push(client: &QueueTestClient, id: &str) -> Result<(), Fault> {
    let push = Command::push(vec![job(id, "x")]);
    dsync_harness::jobs::command(client.client(), client.queue(), push, WITHIN).await.map(|_| ())
}

/// Pushes until a push fails without effect and with `what` in its message. A push that was in
/// flight while Redis changed may have an unknown outcome.
async fn wait_for_refusal(cluster: &Cluster, client: &QueueTestClient, what: &str) {
    let told = cluster.wait_until(what, async || {
        let fault = push(client, "refused").await.err()?;
        (fault.message.contains(what) && fault.effect == Effect::None).then_some(fault)
    });
    let fault = told.await;
    assert_eq!(fault.code, Code::Unavailable, "{fault:?}");
    assert!(fault.retryable && fault.message.contains("Redis at 127.0.0.1:"), "{fault:?}");
}

async fn wait_for_accepted_push(cluster: &Cluster, client: &QueueTestClient) {
    cluster.wait_until("a push", async || push(client, "refused").await.ok()).await;
}

fn run_redis_command(redis: &Redis, words: &[&str]) {
    let (name, arguments) = words.split_first().unwrap();
    redis::cmd(name).arg(arguments).exec(&mut redis.connection()).unwrap();
}

#[tokio::test]
async fn pushes_fail_while_the_master_is_demoted_to_a_replica() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (cluster, client) = start(&redis).await;
    run_redis_command(&redis, &["REPLICAOF", "127.0.0.1", "1"]);
    wait_for_refusal(&cluster, &client, "is a replica").await;
    run_redis_command(&redis, &["REPLICAOF", "NO", "ONE"]);
    wait_for_accepted_push(&cluster, &client).await;
}

/// Jobs can be consumed from a Redis that is out of memory, even after reconnecting, because
/// nothing else frees memory.
#[tokio::test]
async fn jobs_can_be_consumed_while_redis_is_out_of_memory() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (mut cluster, client) = start(&redis).await;
    client.create([job("held", "x"), NewJob { ttl_ms: 1_000, ..job("short", "x") }]).await;
    let held = client.pop(2, Duration::from_secs(5), WITHIN).await;
    assert_eq!(ids(&held), ["first", "held"]);
    run_redis_command(&redis, &["CONFIG", "SET", "maxmemory", "500kb"]);
    let fault = push(&client, "refused").await.unwrap_err();
    assert_eq!(
        (fault.code, fault.effect, fault.retryable),
        (Code::LimitReached, Effect::None, false)
    );
    assert!(fault.message.contains("out of memory"), "{fault}");
    // Leases can still be extended and settled, even though another job has expired meanwhile.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let extend = Command::Extend { receipts: receipts(&held), lease_ms: 60_000 };
    assert_eq!(client.settle(extend).await, [Settled::Done; 2]);
    let release = Command::Release { receipts: receipts(&held[..1]) };
    assert_eq!(client.settle(release).await, [Settled::Done]);
    assert_eq!(client.ack(receipts(&held[1..])).await, [Settled::Done]);
    assert_eq!(client.counts().await, [1, 0, 0, 1]);
    assert!(!cluster.nodes[0].logged().contains("cannot write heartbeats"));
    run_redis_command(&redis, &["CLIENT", "KILL", "TYPE", "normal"]);
    let job = client.pop_one(Duration::from_secs(5), Duration::from_secs(5)).await;
    assert_eq!(client.ack(vec![job.receipt]).await, [Settled::Done]);
    // A node that starts now can serve as well.
    cluster.node(0).kill();
    cluster.spawn_all().await;
    assert_eq!(client.counts().await, [0, 0, 0, 1]);
    run_redis_command(&redis, &["CONFIG", "SET", "maxmemory", "0"]);
    wait_for_accepted_push(&cluster, &client).await;
}

/// If a flushed Redis got a new store ID, restarted nodes and running nodes would disagree about
/// its identity.
#[tokio::test]
async fn a_flushed_server_keeps_its_store_id() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (cluster, client) = start(&redis).await;
    let number = || -> Option<String> {
        redis::cmd("GET").arg("dsync:store").query(&mut redis.connection()).unwrap()
    };
    let before = number();
    assert!(before.is_some());
    run_redis_command(&redis, &["FLUSHALL"]);
    cluster.wait_until("the number to come back", async || number()).await;
    assert_eq!(number(), before);
    wait_for_accepted_push(&cluster, &client).await;
}

/// A setting that could lose jobs is reported when it is changed, not only at the next connection.
#[tokio::test]
async fn changing_to_an_unsafe_setting_logs_a_warning() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (cluster, _) = start(&redis).await;
    run_redis_command(&redis, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    let node = &cluster.nodes[0];
    let logged = "were changed: maxmemory-policy is allkeys-lru";
    cluster.wait_until(logged, async || node.logged().contains(logged).then_some(())).await;
}

#[tokio::test]
async fn pushes_fail_while_redis_cannot_write_to_its_disk() {
    let folder = tempfile::TempDir::new().unwrap();
    // A directory with this name prevents Redis from writing its snapshot.
    std::fs::create_dir(folder.path().join("dump.rdb")).unwrap();
    let args = ["--enable-protected-configs", "yes", "--save", "3600 1"].map(str::to_owned);
    let redis = Redis::start(RedisPlan { args: args.to_vec(), ..RedisPlan::default() }).await;
    let (cluster, client) = start(&redis).await;
    run_redis_command(&redis, &["CONFIG", "SET", "dir", folder.path().to_str().unwrap()]);
    run_redis_command(&redis, &["BGSAVE"]);
    wait_for_refusal(&cluster, &client, "cannot write to its disk").await;
    std::fs::remove_dir(folder.path().join("dump.rdb")).unwrap();
    run_redis_command(&redis, &["BGSAVE"]);
    wait_for_accepted_push(&cluster, &client).await;
}

/// The configured port belongs to an HTTP server.
#[tokio::test]
async fn a_server_that_is_not_redis_is_reported_in_the_log() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            // Ignore write errors, because the client may have disconnected.
            drop(socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await);
        }
    });
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={port}\n");
    let plan = Plan { role: Some(Role::Queue), size: 1, lines, ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.node(0).spawn();
    let node = &cluster.nodes[0];
    let logged = format!("the server at 127.0.0.1:{port} does not answer like Redis");
    cluster.wait_until(&logged, async || node.logged().contains(&logged).then_some(())).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn pushes_fail_while_redis_is_loading_its_data() {
        // Each key takes 10 ms to load, and Redis answers requests between keys.
        let args = [
            ["--key-load-delay", "10000"],
            ["--loading-process-events-interval-bytes", "1024"],
            ["--rdbcompression", "no"],
        ];
        let args = args.concat().into_iter().map(str::to_owned).collect();
        let plan = RedisPlan { append_only: true, args, ..RedisPlan::default() };
        let mut redis = Redis::start(plan).await;
        let (cluster, client) = start(&redis).await;
        for key in 0..600 {
            run_redis_command(&redis, &["SET", &format!("key-{key}"), &"x".repeat(2_000)]);
        }
        run_redis_command(&redis, &["BGREWRITEAOF"]);
        cluster
            .wait_until("the file", async || {
                let mut connection = redis.connection();
                let info: String =
                    redis::cmd("INFO").arg("persistence").query(&mut connection).ok()?;
                info.contains("aof_rewrite_in_progress:0").then_some(())
            })
            .await;
        tokio::join!(
            redis.restart(),
            wait_for_refusal(&cluster, &client, "is still loading its data")
        );
        wait_for_accepted_push(&cluster, &client).await;
    }
}
