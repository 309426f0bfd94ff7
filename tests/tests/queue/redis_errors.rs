//! A Redis that takes no writes says why, and so do the nodes; when it takes them again, so do they.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::queue::{Command, NewJob, Settled};
use dsync_core::{Code, Effect, Fault};
use dsync_tests::jobs::QueueTestClient;
use dsync_tests::jobs::test_client::{ids, job, receipts};
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

/// Less than a client waits by itself: the reason comes within its time.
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

/// Pushes, for at most [`WITHIN`].
async fn push(client: &QueueTestClient, id: &str) -> Result<(), Fault> {
    let push = Command::Push { jobs: vec![job(id, "x")] };
    dsync_tests::jobs::command(client.client(), client.queue(), push, WITHIN).await.map(|_| ())
}

/// Pushes until the node says that, of that Redis, without having done anything. A push that was on
/// its way while Redis changed may leave its outcome open.
async fn refused(cluster: &Cluster, client: &QueueTestClient, what: &str) {
    let told = cluster.wait_until(what, async || {
        let fault = push(client, "refused").await.err()?;
        (fault.message.contains(what) && fault.effect == Effect::None).then_some(fault)
    });
    let fault = told.await;
    assert_eq!(fault.code, Code::Unavailable, "{fault:?}");
    assert!(fault.retryable && fault.message.contains("Redis at 127.0.0.1:"), "{fault:?}");
}

async fn accepted(cluster: &Cluster, client: &QueueTestClient) {
    cluster.wait_until("a push", async || push(client, "refused").await.ok()).await;
}

fn run(redis: &Redis, words: &[&str]) {
    let (name, arguments) = words.split_first().unwrap();
    redis::cmd(name).arg(arguments).exec(&mut redis.connection()).unwrap();
}

#[tokio::test]
async fn a_master_that_becomes_a_replica() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (cluster, client) = start(&redis).await;
    run(&redis, &["REPLICAOF", "127.0.0.1", "1"]);
    refused(&cluster, &client, "is a replica").await;
    run(&redis, &["REPLICAOF", "NO", "ONE"]);
    accepted(&cluster, &client).await;
}

/// Jobs can be taken from a Redis whose memory is full, after a new connection too: nothing else
/// makes room.
#[tokio::test]
async fn a_full_server_lets_jobs_out() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (mut cluster, client) = start(&redis).await;
    client.create([job("held", "x"), NewJob { ttl_ms: 1_000, ..job("short", "x") }]).await;
    let held = client.pop(2, Duration::from_secs(5), WITHIN).await;
    assert_eq!(ids(&held), ["first", "held"]);
    run(&redis, &["CONFIG", "SET", "maxmemory", "500kb"]);
    let fault = push(&client, "refused").await.unwrap_err();
    assert_eq!(
        (fault.code, fault.effect, fault.retryable),
        (Code::LimitReached, Effect::None, false)
    );
    assert!(fault.message.contains("out of memory"), "{fault}");
    // Leases live on, and what is over for others is in nobody's way.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let extend = Command::Extend { receipts: receipts(&held), lease_ms: 60_000 };
    assert_eq!(client.settle(extend).await, [Settled::Done; 2]);
    let release = Command::Release { receipts: receipts(&held[..1]) };
    assert_eq!(client.settle(release).await, [Settled::Done]);
    assert_eq!(client.ack(receipts(&held[1..])).await, [Settled::Done]);
    assert_eq!(client.counts().await, [1, 0, 0, 1]);
    assert!(!cluster.nodes[0].logged().contains("cannot write heartbeats"));
    run(&redis, &["CLIENT", "KILL", "TYPE", "normal"]);
    let job = client.take(Duration::from_secs(5), Duration::from_secs(5)).await;
    assert_eq!(client.ack(vec![job.receipt]).await, [Settled::Done]);
    // A node that starts now can serve as well.
    cluster.node(0).kill();
    cluster.spawn_all().await;
    assert_eq!(client.counts().await, [0, 0, 0, 1]);
    run(&redis, &["CONFIG", "SET", "maxmemory", "0"]);
    accepted(&cluster, &client).await;
}

/// Else nodes that are restarted take an emptied Redis for another one than those that are not.
#[tokio::test]
async fn an_emptied_server_is_the_same_store_as_before() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (cluster, client) = start(&redis).await;
    let number = || -> Option<String> {
        redis::cmd("GET").arg("dsync:store").query(&mut redis.connection()).unwrap()
    };
    let before = number();
    assert!(before.is_some());
    run(&redis, &["FLUSHALL"]);
    cluster.wait_until("the number to come back", async || number()).await;
    assert_eq!(number(), before);
    accepted(&cluster, &client).await;
}

/// What would lose jobs is told when it is switched on, not at the next connection.
#[tokio::test]
async fn a_setting_that_becomes_unsafe_is_warned_of() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let (cluster, _) = start(&redis).await;
    run(&redis, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    let node = &cluster.nodes[0];
    let logged = "were changed: maxmemory-policy is allkeys-lru";
    cluster.wait_until(logged, async || node.logged().contains(logged).then_some(())).await;
}

#[tokio::test]
async fn a_disk_that_cannot_be_written() {
    let folder = tempfile::TempDir::new().unwrap();
    // A folder of that name is in the way of the file.
    std::fs::create_dir(folder.path().join("dump.rdb")).unwrap();
    let args = ["--enable-protected-configs", "yes", "--save", "3600 1"].map(str::to_owned);
    let redis = Redis::start(RedisPlan { args: args.to_vec(), ..RedisPlan::default() }).await;
    let (cluster, client) = start(&redis).await;
    run(&redis, &["CONFIG", "SET", "dir", folder.path().to_str().unwrap()]);
    run(&redis, &["BGSAVE"]);
    refused(&cluster, &client, "cannot write to its disk").await;
    std::fs::remove_dir(folder.path().join("dump.rdb")).unwrap();
    run(&redis, &["BGSAVE"]);
    accepted(&cluster, &client).await;
}

#[tokio::test]
async fn a_server_that_is_still_loading() {
    // Each key takes 10 ms to be read, and questions are answered after each.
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
        run(&redis, &["SET", &format!("key-{key}"), &"x".repeat(2_000)]);
    }
    run(&redis, &["BGREWRITEAOF"]);
    cluster
        .wait_until("the file", async || {
            let mut connection = redis.connection();
            let info: String = redis::cmd("INFO").arg("persistence").query(&mut connection).ok()?;
            info.contains("aof_rewrite_in_progress:0").then_some(())
        })
        .await;
    tokio::join!(redis.restart(), refused(&cluster, &client, "is still loading its data"));
    accepted(&cluster, &client).await;
}

/// The port is that of another server.
#[tokio::test]
async fn what_is_no_redis_is_called_so() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            // Who has hung up needs no answer.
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
