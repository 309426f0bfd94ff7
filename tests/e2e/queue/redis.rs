//! Queue nodes on a Redis that refuses, forgets or delays their calls.

use std::time::Duration;

use dsync::NodeConnection;
use dsync::api::{QueueReply, QueueRequest, RequestHeader};
use dsync::preamble::Plane;
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Backoff, Command, JobId, NewJob, Outcome, Pushed, Query, QueryResult};
use dsync_core::{Code, Effect, Fault};
use dsync_harness::jobs::{QueueTestClient, command, wait_for_pops, wait_for_ring};
use dsync_harness::process::redis::{Redis, RedisPlan};
use dsync_harness::process::{Cluster, Plan};
use dsync_harness::timeouts::assert_within;
use dsync_harness::wire::{net, test_client_hello};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

fn queue() -> Name {
    Name::parse("queue", "orders").unwrap()
}

fn durable_redis_plan() -> RedisPlan {
    RedisPlan { append_only: true, ..RedisPlan::default() }
}

/// Starts `size` nodes on `redis`, and waits until all of them are in the ring.
async fn start(redis: &Redis, size: usize) -> Cluster {
    let mut cluster = prepare(redis, size, "");
    cluster.spawn_all().await;
    wait_for_ring(&cluster, size).await;
    cluster
}

fn prepare(redis: &Redis, size: usize, more: &str) -> Cluster {
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n{more}", redis.port());
    Cluster::prepare(Plan { role: Some(Role::Queue), size, lines, ..Plan::default() })
}

fn job(number: u32) -> NewJob {
    NewJob {
        id: JobId::random(number.into()),
        payload: b"x".to_vec(),
        priority: 0,
        delay_ms: 0,
        max_attempts: 1,
        backoff: Backoff::default(),
        ttl_ms: 0,
        headers: Vec::new(),
        ..NewJob::default()
    }
}

async fn push(cluster: &Cluster, number: u32, within: Duration) -> Result<Outcome, Fault> {
    let client = cluster.client("pusher");
    command(&client, &queue(), Command::push(vec![job(number)]), within).await
}

/// Returns whether the push created a new job.
fn is_created(pushed: &Result<Outcome, Fault>) -> bool {
    pushed.as_ref() == Ok(&Outcome::Pushed(vec![Pushed::Created]))
}

#[tokio::test]
async fn flushed_scripts_are_loaded_again() {
    let redis = Redis::start(durable_redis_plan()).await;
    let cluster = start(&redis, 1).await;
    for number in 0..3 {
        assert!(is_created(&push(&cluster, number, Duration::from_secs(5)).await));
        let mut connection = redis.connection();
        redis::cmd("SCRIPT").arg("FLUSH").query::<()>(&mut connection).unwrap();
    }
}

#[tokio::test]
async fn push_errors_say_why_redis_rejects_writes() {
    let redis = Redis::start(durable_redis_plan()).await;
    let cluster = start(&redis, 1).await;
    let within = Duration::from_secs(2);
    let set = |key: &str, value: &str| {
        let mut connection = redis.connection();
        redis::cmd("CONFIG").arg("SET").arg(key).arg(value).query::<()>(&mut connection).unwrap();
    };
    // A push may time out during a retry and report a less specific error, so repeat it.
    let refused = async |number, what: &str| {
        let told = async || {
            let fault = push(&cluster, number, within).await.unwrap_err();
            assert_eq!(fault.code, Code::Unavailable, "{fault:?}");
            fault.message.contains(what).then_some(())
        };
        cluster.wait_until(what, told).await;
    };
    set("maxmemory", "1");
    let fault = push(&cluster, 1, within).await.unwrap_err();
    assert_eq!(fault.code, Code::LimitReached, "{fault:?}");
    assert!(fault.message.contains("out of memory (maxmemory)"), "{fault:?}");
    set("maxmemory", "0");
    assert!(is_created(&push(&cluster, 1, within).await), "nothing was done the first time");
    set("min-replicas-to-write", "1");
    refused(2, "too few replicas").await;
    set("min-replicas-to-write", "0");
    assert!(is_created(&push(&cluster, 2, within).await));
}

#[tokio::test]
async fn a_wrong_password_is_reported_but_not_logged() {
    let plan = RedisPlan { password: Some("right".into()), ..durable_redis_plan() };
    let redis = Redis::start(plan).await;
    for (line, what) in [("", "NOAUTH"), ("REDIS_PASSWORD=hunter2\n", "denies this node access")] {
        let mut cluster = prepare(&redis, 1, line);
        cluster.spawn_all().await;
        let fault = cluster
            .wait_until("an answer", async || {
                let fault = push(&cluster, 1, Duration::from_secs(2)).await.unwrap_err();
                fault.message.contains("Redis at").then_some(fault)
            })
            .await;
        assert!(fault.message.contains(what), "{fault:?}");
        assert!(!fault.retryable, "waiting does not repair it: {fault:?}");
        assert!(fault.hint.unwrap_or_default().contains("REDIS_PASSWORD"));
        assert!(!cluster.node(0).logged().contains("hunter2"));
    }
    let mut cluster = prepare(&redis, 1, "REDIS_PASSWORD=right\n");
    cluster.spawn_all().await;
    wait_for_ring(&cluster, 1).await;
    assert!(is_created(&push(&cluster, 1, Duration::from_secs(5)).await));
}

/// A node refuses to start if Redis may evict jobs, or if its node ID is in use.
#[tokio::test]
async fn a_node_exits_78_on_an_unsafe_redis_or_a_duplicate_node_id() {
    let plan = RedisPlan {
        args: vec!["--maxmemory-policy".into(), "allkeys-lru".into()],
        ..durable_redis_plan()
    };
    let redis = Redis::start(plan).await;
    let mut cluster = prepare(&redis, 1, "");
    cluster.spawn_all().await;
    assert_eq!(cluster.node(0).exit_code(Duration::from_secs(10)).await, 78);
    let log = cluster.node(0).logged();
    assert!(log.contains("maxmemory-policy is allkeys-lru"), "{log}");
    let mut cluster = prepare(&redis, 1, "REDIS_ALLOW_UNSAFE=true\n");
    cluster.spawn_all().await;
    wait_for_ring(&cluster, 1).await;

    let mut other = prepare(&redis, 1, "REDIS_ALLOW_UNSAFE=true\n");
    other.spawn_all().await;
    assert_eq!(other.node(0).exit_code(Duration::from_secs(10)).await, 78);
    let log = other.node(0).logged();
    assert!(log.contains("NODE_ID node-queue-1 is in use by a running node"), "{log}");
}

/// Sends a blocking pop to the node at `address` only, on a dedicated connection.
async fn blocking_pop_at(address: String) -> Result<QueueReply, Fault> {
    let hail = test_client_hello(Plane::Client);
    let limit = Duration::from_secs(30);
    let node = NodeConnection::open(&net(), &address, &hail, limit).await.unwrap();
    let command = Command::Pop {
        request: 7,
        max: 1,
        lease_ms: 30_000,
        ack: false,
        consumer: Name::parse("consumer", "c").unwrap(),
    };
    let queue = queue();
    let durability = None;
    let request = QueueRequest::Do { queue, command, wait_ms: 15_000, durability };
    node.queue(RequestHeader { request_id: 7, ..RequestHeader::default() }, request, limit)
        .await
        .unwrap()
        .result
}

mod long {
    use super::*;

    /// Delayed jobs become ready on time in a queue that nobody uses, both after a delay that outlasts
    /// the queue's dispatcher and after a node restart.
    #[tokio::test]
    async fn delayed_jobs_become_ready_in_idle_queues() {
        let redis = Redis::start(durable_redis_plan()).await;
        let mut cluster = start(&redis, 1).await;
        let user = QueueTestClient::new(cluster.client("hand"), "slow");
        let delayed = |number, delay_ms| NewJob { delay_ms, ..job(number) };
        user.create([delayed(1, 12_000)]).await;
        user.at("restarted").create([delayed(2, 2_000)]).await;
        cluster.node(0).kill();
        cluster.spawn_all().await;
        user.at("also").create([delayed(3, 12_000)]).await;
        sleep(Duration::from_secs(13)).await;
        // Listing does not sweep any queue, so it shows only what earlier sweeps found.
        let list = Query::Queues { prefix: String::new(), after: None, limit: 10 };
        let QueryResult::Queues { items, .. } = user.query(list).await else { panic!("no list") };
        let ready: Vec<(&str, u64)> = items.iter().map(|q| (q.queue.as_str(), q.ready)).collect();
        assert_eq!(ready, [("also", 1), ("restarted", 1), ("slow", 1)]);
    }

    /// While Redis is frozen, a push fails with a typed error within the caller's timeout. Pushes
    /// succeed again soon after Redis resumes.
    #[tokio::test]
    async fn pushes_fail_while_redis_is_frozen_and_succeed_after_it_resumes() {
        let redis = Redis::start(durable_redis_plan()).await;
        let cluster = start(&redis, 3).await;
        assert!(is_created(&push(&cluster, 1, Duration::from_secs(5)).await));
        redis.suspend();
        let begun = Instant::now();
        let fault = push(&cluster, 2, Duration::from_secs(4)).await.unwrap_err();
        assert!(fault.message.contains("Redis at 127.0.0.1"), "{fault:?}");
        assert_within(begun.elapsed(), Duration::from_millis(4_500));
        sleep(Duration::from_secs(20).saturating_sub(begun.elapsed())).await;
        redis.resume();
        let begun = Instant::now();
        assert!(push(&cluster, 3, Duration::from_secs(5)).await.is_ok());
        assert_within(begun.elapsed(), Duration::from_secs(3));
    }

    /// A stopping node must end waiting pops whether it owns the queue or forwards them, and whichever
    /// node takes over.
    #[tokio::test]
    async fn a_stopping_node_ends_waiting_pops_with_an_error() {
        let redis = Redis::start(durable_redis_plan()).await;
        let mut cluster = start(&redis, 3).await;
        for at in 0..2 {
            // The gauge is updated periodically, so it may still count the previous pop.
            wait_for_pops(&cluster.nodes[at..], 0).await;
            let waiting = tokio::spawn(blocking_pop_at(cluster.node(at).listen.clone()));
            wait_for_pops(&cluster.nodes[at..], 1).await;
            // The gauge also counts a pop whose first attempt is still in flight.
            sleep(Duration::from_millis(500)).await;
            cluster.node(at).signal(Signal::TERM);
            let fault = waiting.await.unwrap().unwrap_err();
            assert!(fault.message.contains("stopping"), "{at}: {fault:?}");
            assert_eq!(fault.effect, Effect::None);
            assert_eq!(cluster.node(at).exit_code(Duration::from_secs(10)).await, 0);
        }
    }
}
