//! Tests that `dsctl doctor` identifies the single fault in the Redis of some queue nodes.

use std::net::UdpSocket;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::queue::Command;
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::redis_sets::{Sentinel, Shards, replica_of};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, dsctl};
use tokio::io::AsyncWriteExt as _;
use tokio::time::sleep;

pub(super) fn durable_redis_plan() -> RedisPlan {
    RedisPlan { append_only: true, ..RedisPlan::default() }
}

/// Prepares three queue nodes that expect Redis at `port`.
fn prepare_nodes(port: u16) -> Cluster {
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={port}\n");
    Cluster::prepare(Plan { role: Some(Role::Queue), lines, ..Plan::default() })
}

/// Starts the nodes, and waits until each answers a ping, whether or not it is serving.
async fn start(cluster: &mut Cluster) {
    cluster.spawn_all().await;
    for at in 0..cluster.nodes.len() {
        let listen = cluster.nodes[at].listen.clone();
        cluster
            .wait_until("the node to answer", async || {
                (dsctl::run(&listen, &["node", "ping", &listen]).await.code == 0).then_some(())
            })
            .await;
    }
}

/// Starts three queue nodes on `redis`, and waits until the doctor finds them healthy.
pub(super) async fn start_healthy(redis: &Redis) -> Cluster {
    let mut cluster = prepare_nodes(redis.port());
    start(&mut cluster).await;
    let healthy = ["doctor", "cluster", "health", "--wait", "20s"];
    Diagnosis::run_command(&cluster.endpoints(), &healthy).await.expect_healthy();
    cluster
}

/// Waits until the nodes' cached observations of Redis have expired.
async fn wait_for_fresh_observations() {
    sleep(Duration::from_millis(400)).await;
}

async fn set_redis_config(redis: &Redis, key: &str, value: &str) {
    let mut to = redis.connection();
    redis::cmd("CONFIG").arg("SET").arg(key).arg(value).exec(&mut to).expect("it is set");
    wait_for_fresh_observations().await;
}

#[tokio::test]
async fn unsafe_redis_settings_and_full_memory_are_diagnosed() {
    let redis = Redis::start(durable_redis_plan()).await;
    let cluster = start_healthy(&redis).await;
    let endpoints = cluster.endpoints();
    let healthy = ["doctor", "cluster", "health", "--wait", "20s"];
    set_redis_config(&redis, "appendonly", "no").await;
    Diagnosis::of(&endpoints).await.expect("degraded", "DS-REDIS-010", "node-queue-1");
    set_redis_config(&redis, "appendonly", "yes").await;
    set_redis_config(&redis, "maxmemory-policy", "allkeys-lru").await;
    Diagnosis::of(&endpoints).await.expect("failed", "DS-REDIS-011", "node-queue-1");
    set_redis_config(&redis, "maxmemory-policy", "noeviction").await;
    set_redis_config(&redis, "maxmemory", "1").await;
    Diagnosis::of(&endpoints).await.expect("failed", "DS-REDIS-008", "node-queue-1");
    let quiet = ["doctor", "cluster", "redis", "--no-write"];
    wait_for_fresh_observations().await;
    // This becomes a failure as soon as Redis rejects the nodes' own heartbeats.
    assert_eq!(Diagnosis::run_command(&endpoints, &quiet).await.root_cause().0, "DS-REDIS-008");
    set_redis_config(&redis, "maxmemory", "0").await;
    Diagnosis::run_command(&endpoints, &healthy).await.expect_healthy();
}

#[tokio::test]
async fn memory_that_waiting_jobs_have_reserved_is_diagnosed() {
    let redis = Redis::start(durable_redis_plan()).await;
    let mut cluster = prepare_nodes(redis.port());
    start(&mut cluster).await;
    let healthy = ["doctor", "cluster", "health", "--wait", "20s"];
    Diagnosis::run_command(&cluster.endpoints(), &healthy).await.expect_healthy();
    set_redis_config(&redis, "maxmemory", "16mb").await;
    let queue = QueueTestClient::new(cluster.client("producer"), "q");
    let mut pushed = 0;
    let refusal = loop {
        let jobs = (pushed..pushed + 1_000).map(|id: u32| job(&id.to_string(), "x"));
        match queue.try_execute(Command::push(jobs.collect()), Duration::ZERO, None).await {
            Ok(_) => pushed += 1_000,
            Err(fault) => break fault,
        }
    };
    assert!(refusal.message.contains("waiting jobs have reserved the rest"), "{refusal}");
    wait_for_fresh_observations().await;
    let report =
        Diagnosis::run_command(&cluster.endpoints(), &["doctor", "cluster", "redis"]).await;
    assert_eq!(report.root_cause().0, "DS-REDIS-008");
}

#[tokio::test]
async fn nodes_pointed_at_a_replica_are_diagnosed() {
    let master = Redis::start(durable_redis_plan()).await;
    let replica = Redis::start(replica_of(master.port())).await;
    let mut cluster = prepare_nodes(replica.port());
    start(&mut cluster).await;
    Diagnosis::of(&cluster.endpoints()).await.expect("failed", "DS-REDIS-005", "node-queue-1");
}

#[tokio::test]
async fn nodes_on_different_redis_servers_are_diagnosed() {
    let (one, other) =
        (Redis::start(durable_redis_plan()).await, Redis::start(durable_redis_plan()).await);
    let mut cluster = prepare_nodes(one.port());
    let port = |redis: &Redis| format!("REDIS_PORT={}\n", redis.port());
    cluster.nodes[1].edit_env_file(&port(&one), &port(&other));
    start(&mut cluster).await;
    Diagnosis::of(&cluster.endpoints()).await.expect("failed", "DS-REDIS-013", "node-queue-2");
}

/// The nodes list the cluster's servers in different orders, and the first server does not own
/// every slot.
#[tokio::test]
async fn a_healthy_redis_cluster_has_no_findings() {
    let shards = Shards::start().await;
    let servers = shards.env_lines().trim().replace("REDIS_CLUSTER=", "");
    let mut servers: Vec<&str> = servers.split(',').collect();
    let mut cluster = prepare_nodes(0);
    for node in &cluster.nodes {
        servers.rotate_left(1);
        let line = format!("REDIS_CLUSTER={}\n", servers.join(","));
        node.edit_env_file("REDIS_HOST=127.0.0.1\nREDIS_PORT=0\n", &line);
    }
    start(&mut cluster).await;
    let healthy = ["doctor", "cluster", "health", "--wait", "20s"];
    Diagnosis::run_command(&cluster.endpoints(), &healthy).await.expect_healthy();
}

#[tokio::test]
async fn a_node_exits_78_if_its_redis_address_is_a_dsd_node() {
    let locks = Cluster::start(1).await;
    let port: u16 =
        locks.nodes[0].listen.rsplit(':').next().and_then(|p| p.parse().ok()).expect("a port");
    let mut cluster = prepare_nodes(port);
    cluster.spawn_all().await;
    assert_eq!(cluster.node(0).exit_code(Duration::from_secs(30)).await, 78);
    assert!(cluster.nodes[0].logged().contains("this is dsd node-lock-1"));
}

#[tokio::test]
async fn a_foreign_server_at_the_redis_address_is_diagnosed() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let mut cluster = prepare_nodes(listener.local_addr().expect("it has an address").port());
    tokio::spawn(async move {
        while let Ok((mut caller, _)) = listener.accept().await {
            tokio::spawn(async move {
                caller.write_all(b"220 mail.example.org ESMTP\r\n").await?;
                tokio::io::copy(&mut caller, &mut tokio::io::sink()).await
            });
        }
    });
    start(&mut cluster).await;
    Diagnosis::of(&cluster.endpoints()).await.expect("failed", "DS-REDIS-004", "node-queue-1");
}

/// Returns a non-loopback address of this machine, without sending anything.
fn own_address() -> String {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a port is free");
    let way = socket.connect("198.51.100.1:9").and_then(|()| socket.local_addr());
    way.expect("protected mode is seen from an address other than loopback: give this machine one")
        .ip()
        .to_string()
}

/// In protected mode, Redis accepts only loopback connections, which locks out nodes on other
/// machines.
#[tokio::test]
async fn redis_in_protected_mode_is_diagnosed() {
    let args = ["--bind", "0.0.0.0", "--protected-mode", "yes"].map(str::to_owned).to_vec();
    let redis = Redis::start(RedisPlan { args, ..durable_redis_plan() }).await;
    let mut cluster = prepare_nodes(redis.port());
    let there = format!("REDIS_HOST={}\n", own_address());
    cluster.nodes.iter().for_each(|node| node.edit_env_file("REDIS_HOST=127.0.0.1\n", &there));
    start(&mut cluster).await;
    Diagnosis::of(&cluster.endpoints()).await.expect("failed", "DS-REDIS-006", "node-queue-1");
}

/// Simulates someone who adds an entry to a queue's Redis list by hand.
#[tokio::test]
async fn a_queue_with_inconsistent_data_is_diagnosed() {
    let redis = Redis::start(durable_redis_plan()).await;
    let mut cluster = prepare_nodes(redis.port());
    start(&mut cluster).await;
    let endpoints = cluster.endpoints();
    let healthy = ["doctor", "cluster", "redis", "--wait", "20s"];
    Diagnosis::run_command(&endpoints, &healthy).await.expect_healthy();
    cluster.dsctl(&["queue", "push", "mails", "hello"]).await.expect(0);
    let report = Diagnosis::of(&endpoints).await;
    report.expect_healthy();
    assert!(report.run.stdout.contains("DS-QUEUE-001"), "{}", report.run);
    let mut to = redis.connection();
    let keys: Vec<String> = redis::cmd("KEYS").arg("*").query(&mut to).expect("keys");
    let is_list = |key: &&String| {
        redis::cmd("TYPE")
            .arg(key)
            .query::<String>(&mut redis.connection())
            .is_ok_and(|t| t == "list")
    };
    let list = keys.iter().find(is_list).expect("the list of jobs that are ready");
    redis::cmd("RPUSH").arg(list).arg("ghost").exec(&mut to).expect("it is pushed");
    for arguments in
        [&["doctor", "cluster", "health"][..], &["doctor", "cluster", "redis", "--no-write"]]
    {
        Diagnosis::run_command(&endpoints, arguments).await.expect("degraded", "DS-QUEUE-001", "");
    }
}

/// Waits until the doctor's only finding contains `summary`, and asserts that it is a failure with
/// this `id`.
async fn wait_for_only_finding(cluster: &Cluster, id: &str, summary: &str) {
    let found = async || {
        let report =
            Diagnosis::run_command(&cluster.endpoints(), &["doctor", "cluster", "redis"]).await;
        let root = report.document["root_cause"]["summary"].as_str();
        let root = root.is_some_and(|root| root.contains(summary));
        (root && report.findings().len() == 1).then_some(report)
    };
    let report = cluster.wait_until(summary, found).await;
    assert_eq!((report.verdict.as_str(), report.root_cause().0.as_str()), ("failed", id));
}

#[tokio::test]
async fn redis_data_loss_is_diagnosed() {
    let mut redis = Redis::start(durable_redis_plan()).await;
    let mut cluster = prepare_nodes(redis.port());
    start(&mut cluster).await;
    let healthy = ["doctor", "cluster", "health", "--wait", "20s"];
    Diagnosis::run_command(&cluster.endpoints(), &healthy).await.expect_healthy();
    redis::cmd("FLUSHALL").exec(&mut redis.connection()).expect("it is emptied");
    let summary = format!("Redis at 127.0.0.1:{} has lost all its data", redis.port());
    wait_for_only_finding(&cluster, "DS-REDIS-016", &summary).await;
    redis.kill9();
    redis.restart().await;
    Diagnosis::run_command(&cluster.endpoints(), &healthy).await.expect_healthy();
}

#[tokio::test]
async fn a_sentinel_port_configured_as_redis_is_diagnosed() {
    let redis = Redis::start(durable_redis_plan()).await;
    let sentinel = Sentinel::start_with(redis.port(), "");
    let lines = sentinel.env_lines();
    let port = lines.split([':', '\n']).find_map(|part| part.parse().ok()).expect("its port");
    let mut cluster = prepare_nodes(port);
    start(&mut cluster).await;
    assert!(
        Diagnosis::wait_for_finding(&cluster, "is a Sentinel").await.1.contains("REDIS_SENTINELS")
    );
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn a_redis_with_a_password_that_nodes_lack_is_diagnosed() {
        let plan = RedisPlan { password: Some("s3cret".to_owned()), ..durable_redis_plan() };
        let redis = Redis::start(plan).await;
        let mut cluster = prepare_nodes(redis.port());
        start(&mut cluster).await;
        let report = Diagnosis::of(&cluster.endpoints()).await;
        report.expect("failed", "DS-REDIS-003", "node-queue-1");
        let with = format!("REDIS_PORT={}\nREDIS_PASSWORD=wrong\n", redis.port());
        cluster.kill_all();
        for node in &cluster.nodes {
            node.edit_env_file(&format!("REDIS_PORT={}\n", redis.port()), &with);
        }
        start(&mut cluster).await;
        let report = Diagnosis::of(&cluster.endpoints()).await;
        report.expect("failed", "DS-REDIS-003", "node-queue-1");
        assert!(!report.run.stdout.contains("wrong"), "no password in a report: {}", report.run);
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_frozen_or_killed_redis_is_diagnosed() {
        let mut redis = Redis::start(durable_redis_plan()).await;
        let mut cluster = prepare_nodes(redis.port());
        start(&mut cluster).await;
        redis.suspend();
        let report = Diagnosis::of(&cluster.endpoints()).await;
        redis.resume();
        report.expect("failed", "DS-REDIS-001", "node-queue-1");
        redis.kill9();
        Diagnosis::of(&cluster.endpoints()).await.expect("failed", "DS-REDIS-001", "node-queue-1");
        assert_eq!(
            Diagnosis::run_command(&cluster.endpoints(), &["doctor", "cluster", "network"])
                .await
                .verdict,
            "healthy",
            "the network is well"
        );
    }

    /// The server that the node's settings name stays healthy. Another master fails.
    #[tokio::test]
    async fn an_unresponsive_redis_cluster_master_is_diagnosed() {
        let mut shards = Shards::start_with(0, &["--cluster-node-timeout", "60000"]).await;
        let at = shards.master_of("dsync:formats").expect("a master");
        let lines = format!("REDIS_CLUSTER=127.0.0.1:{}\n", shards.servers[(at + 1) % 3].port());
        let role = Some(Role::Queue);
        let mut cluster = Cluster::prepare(Plan { role, size: 1, lines, ..Plan::default() });
        start(&mut cluster).await;
        let healthy = ["doctor", "cluster", "health", "--wait", "20s"];
        Diagnosis::run_command(&cluster.endpoints(), &healthy).await.expect_healthy();
        let master = &mut shards.servers[at];
        let summary =
            format!("the master 127.0.0.1:{} of the Redis Cluster does not answer", master.port());
        master.suspend();
        wait_for_only_finding(&cluster, "DS-REDIS-001", &summary).await;
        let upgrade = cluster.dsctl(&["cluster", "upgrade"]).await;
        assert!(upgrade.code == 69 && upgrade.stderr.contains(&summary), "{upgrade}");
        master.kill9();
        wait_for_fresh_observations().await;
        wait_for_only_finding(&cluster, "DS-REDIS-001", &summary).await;
    }
}
