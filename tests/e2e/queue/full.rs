//! Queues recover from full memory, both on Raft and on Redis.

use std::time::Duration;

use dsync::queue::{Consumer, ConsumerOptions, Job, Producer};
use dsync_core::migrate::queue::history_limits::DEAD_MAX;
use dsync_core::node::Role;
use dsync_core::queue::{Command, JobResult, NewJob, Receipt, State};
use dsync_core::{Code, Effect, Fault};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, binaries, dsctl, machines};
use futures::future::join_all;
use serde_json::Value;

use crate::raft::memory::fill_backlog;
use crate::security::cluster_tokens::enable_cluster_secret;

const LEASE: Duration = Duration::from_secs(600);

/// Runs each scenario on Raft and on Redis, with about `$mib` MiB of memory for the queues.
macro_rules! on_both_stores {
    ($($scenario:ident: $mib:literal),* $(,)?) => {$(
        mod $scenario {
            #[tokio::test]
            async fn on_raft() {
                super::$scenario(&super::start_raft($mib).await).await;
            }

            mod long {
                #[tokio::test]
                async fn on_redis() {
                    let (cluster, _redis) = super::super::start_redis($mib).await;
                    super::super::$scenario(&cluster).await;
                }
            }
        }
    )*};
}

mod neighbours;

on_both_stores! {
    a_refused_push_names_the_full_queue_and_other_queues_still_work: 8,
    a_failing_backlog_is_delivered_and_blocks_no_other_queue: 8,
    a_trimmed_error_is_found_by_its_summary: 8,
}

async fn start_raft(mib: u64) -> Cluster {
    // Use one node for large data sets, because replicating them is slow and tests nothing extra.
    let (size, access) = if mib > 100 { (1, String::new()) } else { (3, enable_cluster_secret()) };
    machines::start(size, &format!("{access}MAX_MEMORY_BYTES={}MiB", mib * 6)).await
}

async fn start_redis(mib: u64) -> (Cluster, Redis) {
    let args = vec!["--maxmemory".to_owned(), format!("{}mb", mib + 2)];
    let redis = Redis::start(RedisPlan { args, append_only: true, ..RedisPlan::default() }).await;
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let mut cluster =
        Cluster::prepare(Plan { role: Some(Role::Queue), size: 1, lines, ..Plan::default() });
    cluster.spawn_all().await;
    machines::wait_until_all_roles_serve(&cluster).await;
    cluster.dsctl(&["queue", "create", "ready", "--timeout", "30s"]).await.expect(0);
    (cluster, redis)
}

async fn queue_memory_stats(cluster: &Cluster, queue: &str) -> Value {
    cluster.dsctl(&["queue", "stats", queue, "-o", "json"]).await.ok()["memory"].take()
}

async fn results_are_trimmed_for_new_jobs_unless_awaited(cluster: &Cluster) {
    let queue = QueueTestClient::new(cluster.client("worker"), "tasks");
    let finish = async || {
        let receipt = queue.pop_one(LEASE, Duration::ZERO).await.receipt;
        queue.settle(Command::ack_with_result(receipt, JobResult(vec![b'r'; 60_000]))).await;
    };
    let awaited = Command::awaited_push(job("awaited", "x"), 1);
    queue.try_execute(awaited, Duration::ZERO, None).await.unwrap();
    finish().await;
    for number in 0..400 {
        queue
            .create([job(&number.to_string(), vec![7; 200_000 * usize::from(number % 50 == 0)])])
            .await;
        finish().await;
    }
    for (id, is_kept) in [("awaited", true), ("0", false), ("399", true)] {
        let ran = cluster.dsctl(&["queue", "job", "wait", "tasks", id, "-o", "plain"]).await;
        assert_eq!(
            (ran.code == 0, ran.stdout.len() >= 60_000),
            (is_kept, is_kept),
            "{id}: {}",
            ran.stderr
        );
    }
    let memory = queue_memory_stats(cluster, "tasks").await;
    assert!(memory["trimmed_results"].as_u64() > Some(150), "{memory}");
    assert!(memory["history_bytes"].as_u64() > Some(2 << 20), "no more than necessary: {memory}");
}

async fn error_texts_are_trimmed_to_make_room_for_jobs(cluster: &Cluster) {
    let queue = QueueTestClient::new(cluster.client("worker"), "failing");
    for round in 0..30 {
        queue.create((0..100).map(|number| job(&format!("{round}-{number}"), "x"))).await;
        while let jobs @ [_, ..] = queue.pop(100, LEASE, Duration::ZERO).await.as_slice() {
            let receipts = receipts(jobs);
            let error = "€".repeat(333);
            queue.settle(Command::Nack { receipts, delay_ms: Some(0), error }).await;
        }
    }
    assert_eq!(queue.counts().await, [0, 0, 0, 3_000]);
    assert!(queue_memory_stats(cluster, "failing").await["trimmed_errors"].as_u64() > Some(0));
    let (oldest, _) = queue.peek(State::Dead, 0, 100).await;
    assert!(
        oldest
            .iter()
            .any(|job| job.errors == [format!("{0} … {0}", "€".repeat(41))] && job.payload == b"x")
    );
}

async fn a_refused_push_names_the_full_queue_and_other_queues_still_work(cluster: &Cluster) {
    let (_, refused) = fill_backlog(cluster).await;
    assert_eq!(
        (refused.code, refused.effect, refused.retryable),
        (Code::LimitReached, Effect::None, false)
    );
    assert!(refused.message.contains("the jobs of queue backlog take"), "{refused}");
    let hint = refused.hint.unwrap();
    let fix: Vec<&str> = hint.split('`').nth(1).unwrap().split(' ').skip(1).collect();
    cluster.dsctl(&["queue", "push", "urgent", &"x".repeat(100_000)]).await.expect(0);
    assert!(queue_memory_stats(cluster, "backlog").await["job_bytes"].as_u64() > Some(5 << 20));
    cluster.dsctl(&fix).await.expect(0);
    cluster.dsctl(&["queue", "push", "backlog", "x"]).await.expect(0);
}

async fn a_rust_worker_can_push_follow_up_jobs_when_memory_is_full(cluster: &Cluster) {
    let (count, _) = fill_backlog(cluster).await;
    let client = cluster.client("worker");
    let next = Producer::new(&client, "next").unwrap();
    let worker = Consumer::new(&client, "backlog", ConsumerOptions::new("worker")).unwrap();
    let handler = move |_| {
        let next = next.clone();
        async move { next.push(Job::new(vec![7; 100_000])).await.map(drop).map_err(Into::into) }
    };
    worker.drain(handler).await.unwrap();
    assert_all_follow_ups_pushed(cluster, count).await;
}

async fn a_worker_command_can_push_follow_up_jobs_when_memory_is_full(cluster: &Cluster) {
    let (count, _) = fill_backlog(cluster).await;
    let program = binaries::dsctl().display().to_string();
    let work =
        ["queue", "work", "backlog", "--drain", "--", &program, "queue", "push", "next", "-"];
    cluster.dsctl(&work).await.expect(0);
    assert_all_follow_ups_pushed(cluster, count).await;
}

async fn assert_all_follow_ups_pushed(cluster: &Cluster, count: u64) {
    let queue = QueueTestClient::new(cluster.client("checker"), "backlog");
    assert_eq!(queue.stats().await.totals.failed, 0);
    assert_eq!(queue.at("next").counts().await, [count, 0, 0, 0]);
}

async fn a_failing_backlog_is_delivered_and_blocks_no_other_queue(cluster: &Cluster) {
    let queue = QueueTestClient::new(cluster.client("worker"), "failing");
    let small = |_| job(&format!("{:026}", rand::random::<u64>()), vec![7; 120]);
    let mut left = 0;
    let push = || Command::push((0..100).map(small).collect());
    while queue.try_execute(push(), Duration::ZERO, None).await.is_ok() {
        left += 100;
    }
    while left > 0 {
        if left <= 100 {
            // A node reads the memory of Redis every 2 s, and the other jobs may fail sooner.
            tokio::time::sleep(Duration::from_secs(4)).await;
        }
        let jobs = queue.pop(100, LEASE, Duration::ZERO).await;
        assert!(!jobs.is_empty(), "{left} jobs are not delivered");
        let fail = |receipt: Receipt| {
            let error = format!("GatewayError: order {}: {}", receipt.id, "x".repeat(200));
            queue.settle(Command::Nack { receipts: vec![receipt], delay_ms: Some(600_000), error })
        };
        join_all(receipts(&jobs).into_iter().map(fail)).await;
        left -= jobs.len();
    }
    for _ in 0..3 {
        cluster.dsctl(&["queue", "push", "urgent", &"x".repeat(10_000)]).await.expect(0);
    }
    let delayed = u32::try_from(queue.counts().await[1]).unwrap();
    let error_at = async |skip| queue.peek(State::Delayed, skip, 1).await.0[0].errors.concat();
    assert!(error_at(0).await.starts_with("GatewayError: order "));
    assert_eq!(error_at(delayed - 1).await, "GatewayError: text not stored: memory was full");
}

/// Pushes jobs of 30 kB that add up to twice the memory. Returns the first refusal.
async fn push_twice_the_memory(queue: &QueueTestClient, ttl_ms: u64) -> Option<Fault> {
    for _ in 0..600 {
        let new = NewJob { ttl_ms, ..job(&rand::random::<u64>().to_string(), vec![7; 30_000]) };
        if let Err(refusal) =
            queue.try_execute(Command::push(vec![new]), Duration::ZERO, None).await
        {
            return Some(refusal);
        }
    }
    None
}

async fn reject_one(queue: &QueueTestClient, id: &str) {
    queue.create([job(id, "x")]).await;
    let receipts = vec![queue.pop_one(LEASE, Duration::ZERO).await.receipt];
    queue.settle(Command::Reject { receipts, error: "bad".to_owned() }).await;
}

async fn jobs_dropped_on_overflow_are_deleted_to_make_room(cluster: &Cluster) {
    let queue = QueueTestClient::new(cluster.client("producer"), "latest");
    reject_one(&queue, "rejected").await;
    let limit = ["queue", "limit", "latest", "--max-jobs", "10", "--overflow", "drop-oldest"];
    cluster.dsctl(&limit).await.expect(0);
    assert_eq!(push_twice_the_memory(&queue, 0).await, None);
    let (count, _) = fill_backlog(cluster).await;
    assert!(count > 50, "another queue got only {count} jobs");
    cluster.dsctl(&["queue", "peek", "latest", "--id", "rejected"]).await.expect(0);
    assert!(
        queue_memory_stats(cluster, "latest").await["deleted_dead_letters"].as_u64() > Some(500)
    );
}

async fn expired_jobs_block_only_their_queue_until_deletion_is_allowed(cluster: &Cluster) {
    let queue = QueueTestClient::new(cluster.client("producer"), "brief");
    reject_one(&queue, "rejected").await;
    let refusal = push_twice_the_memory(&queue, 1).await.unwrap();
    cluster.dsctl(&["queue", "push", "urgent", &"x".repeat(100_000)]).await.expect(0);
    assert_eq!(queue_memory_stats(cluster, "brief").await["deleted_dead_letters"], 0);
    let hint = refusal.hint.unwrap();
    let fix = hint.split('`').find(|command| command.contains("--dead-letters")).unwrap();
    let set = cluster.dsctl(&fix.split(' ').skip(1).collect::<Vec<_>>()).await;
    assert!(set.expect(0).stdout.contains("delete-oldest"), "{set}");
    assert_eq!(push_twice_the_memory(&queue, 1).await, None);
    cluster.dsctl(&["queue", "peek", "brief", "--id", "rejected"]).await.expect(0);
    assert!(
        queue_memory_stats(cluster, "brief").await["deleted_dead_letters"].as_u64() > Some(500)
    );
    cluster.dsctl(&["queue", "limit", "brief", "--dead-letters", "keep"]).await.expect(0);
    assert!(push_twice_the_memory(&queue, 1).await.is_some());
}

async fn a_trimmed_error_is_found_by_its_summary(cluster: &Cluster) {
    let queue = QueueTestClient::new(cluster.client("worker"), "failing");
    let summary = format!("Declined: {} needle {}", "a".repeat(150), "b".repeat(50));
    for round in 0..20 {
        queue.create((0..100).map(|number| job(&format!("{round}-{number}"), "x"))).await;
        let receipts = receipts(&queue.pop(100, LEASE, Duration::ZERO).await);
        let error = format!("{summary}\n\n{}", "frame\n".repeat(130));
        queue.settle(Command::Reject { receipts, error }).await;
    }
    fill_backlog(cluster).await;
    let is_trimmed = async || {
        (queue_memory_stats(cluster, "failing").await["trimmed_errors"].as_u64() > Some(0))
            .then_some(())
    };
    cluster.wait_until("the errors to be trimmed", is_trimmed).await;
    cluster
        .dsctl(&["queue", "dlq", "purge", "failing", "--error", "needle", "--yes"])
        .await
        .expect(0);
    assert_eq!(queue.counts().await, [0; 4]);
}

async fn dead_letters_stay_while_there_is_room(cluster: &Cluster) {
    let queue = QueueTestClient::new(cluster.client("worker"), "dying");
    let rounds = DEAD_MAX / 1_000 + 1;
    for round in 0..rounds {
        queue.create((0..1_000).map(|number| job(&format!("{round}-{number}"), ""))).await;
        while let jobs @ [_, ..] = queue.pop(1_000, LEASE, Duration::ZERO).await.as_slice() {
            queue.settle(Command::Reject { receipts: receipts(jobs), error: String::new() }).await;
        }
    }
    assert_eq!(queue.counts().await, [0, 0, 0, u64::try_from(rounds * 1_000).unwrap()]);
}

async fn a_backlog_of_jobs_with_follow_ups_drains_after_mass_failures(cluster: &Cluster) {
    let queue = QueueTestClient::new(cluster.client("worker"), "chains");
    let push = |payload: u8, count: usize| {
        let new = |_| job(&format!("{:026}", rand::random::<u64>()), vec![payload; 135]);
        Command::push((0..count).map(new).collect())
    };
    let mut left = 0;
    while queue.try_execute(push(1, 100), Duration::ZERO, None).await.is_ok() {
        left += 200;
    }
    let mut failed = Vec::new();
    for _ in 0..left / 800 {
        failed.push(receipts(&queue.pop(100, LEASE, Duration::ZERO).await));
    }
    for receipts in failed {
        queue.settle(Command::Nack { receipts, delay_ms: Some(0), error: "x".repeat(250) }).await;
    }
    // A new job ahead of the retries must not block them.
    let mut urgent =
        dsctl::command(&cluster.endpoints(), &["queue", "push", "chains", "x", "--priority", "5"]);
    urgent.env("DSYNC_JOB_ID", "parent");
    dsctl::run_command(urgent).await.expect(0);
    left += 1;
    while left > 0 {
        let jobs = queue.pop(100, LEASE, Duration::from_secs(5)).await;
        assert!(!jobs.is_empty(), "{left} jobs are not delivered");
        if let parents @ 1.. = jobs.iter().filter(|job| job.payload[0] == 1).count() {
            let mut follow_ups = push(0, parents);
            follow_ups.mark_push_from_running_job();
            queue.try_execute(follow_ups, Duration::ZERO, None).await.unwrap();
        }
        queue.ack(receipts(&jobs)).await;
        left -= jobs.len();
    }
}

#[tokio::test]
async fn heartbeats_and_format_announcements_are_written_to_a_full_redis() {
    let (cluster, redis) = start_redis(8).await;
    let mut raw = redis.connection();
    redis::cmd("CONFIG").arg(&["SET", "maxmemory", "1"]).exec(&mut raw).unwrap();
    let mut keys: Vec<String> = redis::cmd("KEYS").arg("*beats").query(&mut raw).unwrap();
    keys.push(dsync_core::redis::formats::FORMATS.to_owned());
    assert_eq!(redis::cmd("DEL").arg(&keys).query(&mut raw), Ok(2));
    let are_back =
        async || (redis::cmd("EXISTS").arg(&keys).query(&mut raw) == Ok(2)).then_some(());
    cluster.wait_until("the node to write them again", are_back).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn redis_is_trimmed_when_it_fills_soon_after_the_last_trim() {
        let (cluster, redis) = start_redis(64).await;
        let queue = QueueTestClient::new(cluster.client("worker"), "tasks");
        // Many queues make each round of trimming slow, and so a backoff after it would be long.
        for number in 0..1_000 {
            queue.at(&format!("other-{number}")).create([job("a", "")]).await;
        }
        queue.create((0..300).map(|number| job(&number.to_string(), ""))).await;
        for receipt in receipts(&queue.pop(300, LEASE, Duration::ZERO).await) {
            queue.settle(Command::ack_with_result(receipt, JobResult(vec![b'r'; 60_000]))).await;
        }
        for round in 0..3 {
            let used: u64 = redis.info("used_memory").unwrap().parse().unwrap();
            let limit = ("SET", "maxmemory", used * 85 / 100);
            redis::cmd("CONFIG").arg(limit).exec(&mut redis.connection()).unwrap();
            queue.create([job(&format!("late-{round}"), "")]).await;
            // The periodic check runs meanwhile, and finds enough memory.
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
    }

    #[tokio::test]
    async fn queue_show_flags_job_groups_without_a_concurrency_limit() {
        let (on_raft, (on_redis, _redis)) = tokio::join!(start_raft(200), start_redis(8));
        for cluster in [on_raft, on_redis] {
            let has_note = async || {
                let shown = cluster.dsctl(&["queue", "show", "mails", "-o", "json"]).await.ok();
                shown["groups_overlap"] == true
            };
            cluster.dsctl(&["queue", "push", "mails", "x"]).await.expect(0);
            assert!(!has_note().await);
            cluster.dsctl(&["queue", "push", "mails", "x", "--group", "customer"]).await.expect(0);
            assert!(!has_note().await);
            cluster.dsctl(&["queue", "limit", "mails", "--max-per-group", "0"]).await.expect(0);
            assert!(has_note().await);
            cluster.dsctl(&["queue", "limit", "mails", "--max-per-group", "1"]).await.expect(0);
            assert!(!has_note().await);
        }
    }

    on_both_stores! {
        results_are_trimmed_for_new_jobs_unless_awaited: 8,
        error_texts_are_trimmed_to_make_room_for_jobs: 8,
        a_rust_worker_can_push_follow_up_jobs_when_memory_is_full: 8,
        a_worker_command_can_push_follow_up_jobs_when_memory_is_full: 8,
        a_backlog_of_jobs_with_follow_ups_drains_after_mass_failures: 4,
        jobs_dropped_on_overflow_are_deleted_to_make_room: 8,
        expired_jobs_block_only_their_queue_until_deletion_is_allowed: 8,
        dead_letters_stay_while_there_is_room: 200,
    }
}
