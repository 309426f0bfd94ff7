//! The jobs in `dsctl backup` and `dsctl restore`: with Redis, under load, and with full memory.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::io::Read as _;
use std::process::Stdio;
use std::time::Duration;

use dsync_core::queue::{Command, IfExists, NewJob, State};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, dsctl, machines};
use serde_json::{Value, json};

use super::queue_export::{
    assert_export_is_complete, export, file_path, populate_queue, run_queue, start_on_raft,
    start_on_redis,
};
use crate::raft::memory::small_queue_plan;
use crate::security::cluster_tokens::enable_cluster_secret;

const LEASE: Duration = Duration::from_secs(600);

async fn back_up(cluster: &Cluster) -> String {
    let file = file_path(cluster, "dsync.backup");
    cluster.dsctl(&["backup", &file]).await.expect(0);
    file
}

/// Restores a backup, and returns the number of restored jobs.
async fn restore(cluster: &Cluster, file: &str) -> Value {
    let restored = cluster.dsctl(&["restore", file, "--yes", "-o", "json"]).await.ok();
    restored["parts"][0]["restored"].clone()
}

/// Pushes follow-ups until they are refused, and returns their number.
async fn fill_with_follow_ups(queue: &QueueTestClient) -> u64 {
    let mut count = 0;
    loop {
        let jobs = (count..count + 50).map(|id| job(&id.to_string(), vec![b'x'; 4_000]));
        let mut push = Command::push(jobs.collect());
        push.mark_push_from_running_job();
        if queue.try_execute(push, Duration::ZERO, None).await.is_err() {
            return queue.counts().await.iter().sum();
        }
        count += 50;
    }
}

#[tokio::test]
async fn a_backup_has_every_job_although_all_keep_moving() {
    let redis = Redis::start(RedisPlan::default()).await;
    let cluster = start_on_redis(&redis).await;
    let user = QueueTestClient::new(cluster.client("user"), "q");
    run_queue(&cluster, "create q").await.ok();
    run_queue(&cluster, "limit q --max-per-group 2").await.ok();
    let numbered = |number: u32| NewJob {
        group: number
            .is_multiple_of(4)
            .then(|| user.at(&format!("g{}", number % 400)).queue().clone()),
        ..job(&number.to_string(), number.to_string())
    };
    for thousand in 0..3 {
        user.create((0..1_000).map(|at| numbered(thousand * 1_000 + at))).await;
    }
    let is_over = Cell::new(false);
    let backup = async {
        let file = back_up(&cluster).await;
        is_over.set(true);
        file
    };
    let churn = async {
        while !is_over.get() {
            let mut rejected = receipts(&user.pop(900, LEASE, Duration::ZERO).await);
            let retried = rejected.split_off(rejected.len() * 9 / 10);
            user.settle(Command::release(retried, 1)).await;
            user.execute_move(Command::Redrive { ids: Vec::new(), max: 1_000 }).await;
            user.settle(Command::Reject { receipts: rejected, error: "no".to_owned() }).await;
        }
    };
    let (file, ()) = tokio::join!(backup, churn);
    let saved = String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
    let jobs = saved.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let ids: BTreeSet<u32> = jobs.filter_map(|job| job["id"].as_str()?.parse().ok()).collect();
    assert_eq!(ids.len(), 3_000);
    assert_eq!(restore(&cluster, &file).await, 3_000);
    assert_eq!(user.counts().await.iter().sum::<u64>(), 3_000);
}

#[tokio::test]
async fn an_export_has_a_job_that_dies_and_loses_its_id_meanwhile() {
    let redis = Redis::start(RedisPlan::default()).await;
    for cluster in [start_on_raft().await, start_on_redis(&redis).await] {
        let user = QueueTestClient::new(cluster.client("user"), "q");
        user.create([job("reused", "old")]).await;
        let receipt = user.pop_one(LEASE, Duration::ZERO).await.receipt;
        user.push([NewJob { if_exists: IfExists::Again, ..job("reused", "new") }]).await;
        // This job is exported first, and fills both a page and the pipe.
        user.create([NewJob { priority: 9, ..job("large", vec![b'x'; 400_000]) }]).await;
        let mut export = dsctl::command(&cluster.endpoints(), &["queue", "export", "q"]);
        let mut export = export.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut start = [0; 1_000];
        export.stdout.as_mut().unwrap().read_exact(&mut start).unwrap();
        user.settle(Command::Reject { receipts: vec![receipt], error: "no".to_owned() }).await;
        let rest = String::from_utf8(export.wait_with_output().unwrap().stdout).unwrap();
        let jobs = rest.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let payloads: Vec<_> = jobs.filter_map(|job| job.get("payload").cloned()).collect();
        assert_eq!(payloads, [json!("new"), json!("old")]);
    }
}

#[tokio::test]
async fn a_redis_that_follow_ups_have_filled_is_restored_even_after_an_interruption() {
    let args = ["--maxmemory", "6mb"].map(str::to_owned).to_vec();
    let redis = Redis::start(RedisPlan { args, ..RedisPlan::default() }).await;
    let cluster = start_on_redis(&redis).await;
    run_queue(&cluster, "cron add q idle --every 300d tick").await.ok();
    let queue = QueueTestClient::new(cluster.client("worker"), "q");
    let count = fill_with_follow_ups(&queue).await;
    let file = back_up(&cluster).await;

    let mut restoring = dsctl::command(&cluster.endpoints(), &["restore", &file, "--yes"]);
    let mut restoring = restoring.stdout(Stdio::null()).spawn().unwrap();
    // The queue is paused while its jobs arrive.
    while queue.try_stats().await.is_none_or(|stats| stats.paused.is_none())
        && restoring.try_wait().unwrap().is_none()
    {}
    restoring.kill().unwrap();
    restoring.wait().unwrap();
    assert_eq!(restore(&cluster, &file).await, count);
    let stats = queue.stats().await;
    assert_eq!((stats.ready, stats.paused), (count, None));
    assert_eq!(run_queue(&cluster, "cron list q").await.ok()["items"][0]["paused"], false);
}

#[tokio::test]
async fn an_equal_node_restores_a_backlog_that_has_outgrown_the_limit() {
    let mut full = Cluster::start_plan(small_queue_plan(1)).await;
    let count = fill_with_follow_ups(&QueueTestClient::new(full.client("worker"), "q")).await;
    // A lower limit puts the backlog as far beyond it as failures and remembered ids can.
    let smaller = "MAX_MEMORY_BYTES=12MiB";
    full.kill_all();
    full.node(0).edit_env_file("MAX_MEMORY_BYTES=16MiB", smaller);
    full.spawn_all().await;
    full.wait_for_leader().await;
    let file = back_up(&full).await;
    let equal =
        Cluster::start_plan(Plan { lines: smaller.to_owned(), ..small_queue_plan(1) }).await;
    assert_eq!(restore(&equal, &file).await, count);
}

#[tokio::test]
async fn a_flushed_redis_displaces_no_backup_or_export_until_it_is_restored() {
    let redis = Redis::start(RedisPlan::default()).await;
    let cluster = start_on_redis(&redis).await;
    run_queue(&cluster, "push q x --id saved").await.ok();
    let file = back_up(&cluster).await;
    let exported = file_path(&cluster, "q.jsonl");
    cluster.dsctl(&["queue", "export", "q", &exported]).await.expect(0);
    let contents = || [&file, &exported].map(|path| fs::read(path).unwrap());
    let before = contents();

    redis::cmd("FLUSHALL").exec(&mut redis.connection()).unwrap();
    let assert_refused = async |command: &[&str]| {
        let run = cluster.dsctl(command).await;
        assert!(run.code != 0 && run.stderr.contains("has lost all its data"), "{run}");
    };
    assert_refused(&["backup", &file, "--yes"]).await;
    assert_refused(&["backup", &file_path(&cluster, "new.backup")]).await;
    run_queue(&cluster, "push q x --id later").await.ok();
    assert_refused(&["queue", "export", "q", &exported]).await;
    assert_eq!(contents(), before);

    assert_eq!(restore(&cluster, &file).await, 1);
    let is_marked = redis::cmd("EXISTS").arg("dsync:lost").query::<bool>(&mut redis.connection());
    assert!(!is_marked.unwrap());
    back_up(&cluster).await;
}

#[tokio::test]
async fn the_hint_after_a_loss_in_redis_restores_only_the_jobs() {
    let redis = Redis::start(RedisPlan::default()).await;
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}", redis.port());
    let cluster = machines::start(1, &lines).await;
    run_queue(&cluster, "push q x").await.ok();
    let file = back_up(&cluster).await;
    cluster.dsctl(&["cache", "set", "later", "x"]).await.expect(0);

    redis::cmd("FLUSHALL").exec(&mut redis.connection()).unwrap();
    let refused = cluster.dsctl(&["backup", &file, "--yes"]).await;
    let hint = refused.stderr.split('`').find_map(|it| it.strip_prefix("dsctl restore FILE"));
    let options = hint.unwrap_or_else(|| panic!("{refused}")).split_whitespace();
    let command: Vec<_> = ["restore", &file, "--yes"].into_iter().chain(options).collect();
    cluster.dsctl(&command).await.expect(0);
    assert_eq!(QueueTestClient::new(cluster.client("user"), "q").counts().await, [1, 0, 0, 0]);
    cluster.dsctl(&["cache", "get", "later"]).await.expect(0);
}

#[tokio::test]
async fn the_restore_of_one_role_brings_the_tokens_to_a_new_cluster() {
    let secret = enable_cluster_secret();
    let (lost, new) = tokio::join!(machines::start(1, &secret), machines::start(1, &secret));
    lost.dsctl(&["token", "create", "shop", "--role", "writer"]).await.expect(0);
    let file = back_up(&lost).await;
    new.dsctl(&["restore", &file, "--role", "lock", "--yes"]).await.expect(0);
    let tokens = new.dsctl(&["token", "list", "-o", "json"]).await;
    assert!(tokens.stdout.contains("shop"), "{tokens}");
}

#[tokio::test]
async fn restoring_a_role_that_the_backup_lacks_is_refused() {
    let cluster = start_on_raft().await;
    let file = back_up(&cluster).await;
    let refused = cluster.dsctl(&["restore", &file, "--role", "cache", "--yes"]).await;
    assert!(refused.code == 76 && refused.stderr.contains("has no cache part"), "{refused}");
}

#[tokio::test]
async fn a_backup_with_redis_restores_the_fences() {
    let redis = Redis::start(RedisPlan::default()).await;
    let on_redis = start_on_redis(&redis).await;
    run_queue(&on_redis, "push q x --fence 100").await.ok();
    run_queue(&on_redis, "push q x --fence 7 --fence-name other").await.ok();
    let file = back_up(&on_redis).await;
    for cluster in [&on_redis, &start_on_raft().await] {
        assert_eq!(restore(cluster, &file).await, 2);
        assert_ne!(run_queue(cluster, "push q y --fence 99").await.code, 0);
        assert_ne!(run_queue(cluster, "push q y --fence 6 --fence-name other").await.code, 0);
        run_queue(cluster, "push q y --fence 7 --fence-name other").await.ok();
        assert_eq!(QueueTestClient::new(cluster.client("user"), "q").counts().await, [3, 0, 0, 0]);
    }
}

#[tokio::test]
async fn a_backup_from_redis_that_does_not_fit_on_raft_deletes_nothing() {
    let redis = Redis::start(RedisPlan::default()).await;
    let on_redis = start_on_redis(&redis).await;
    let large = QueueTestClient::new(on_redis.client("user"), "large");
    for id in 0..250 {
        large.create([job(&id.to_string(), vec![b'x'; 100_000])]).await;
    }
    let file = back_up(&on_redis).await;
    let small = Cluster::start_plan(small_queue_plan(1)).await;
    run_queue(&small, "push kept x").await.ok();
    let run = small.dsctl(&["restore", &file, "--yes"]).await;
    assert!(run.code != 0 && run.stderr.contains("nothing was restored"), "{run}");
    assert_eq!(QueueTestClient::new(small.client("user"), "kept").counts().await, [1, 0, 0, 0]);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_backup_with_redis_replaces_the_queues_of_either_store() {
        let redis = Redis::start(RedisPlan::default()).await;
        let on_redis = start_on_redis(&redis).await;
        populate_queue(&on_redis).await;
        run_queue(&on_redis, "push other x --id saved").await.ok();
        let file = back_up(&on_redis).await;
        let shown = on_redis.dsctl(&["restore", &file, "--dry-run", "-o", "json"]).await.ok();
        assert!(shown["parts"][0]["part"] == "queue" && shown["parts"][0]["cluster"].is_string());

        for cluster in [&on_redis, &start_on_raft().await] {
            run_queue(cluster, "push later x").await.ok();
            run_queue(cluster, "push other x --id later --priority 9").await.ok();
            assert_eq!(restore(cluster, &file).await, 2_412);
            assert_export_is_complete(&export(cluster, "restored").await.1);
            run_queue(cluster, "show later").await.expect(66);
            let other = QueueTestClient::new(cluster.client("user"), "other");
            assert_eq!(other.counts().await, [1, 0, 0, 0]);
            assert_eq!(other.pop_one(LEASE, Duration::ZERO).await.receipt.id.as_str(), "saved");
        }

        // After Redis has lost its data, the next backup must not replace the one that has the jobs.
        let empty = Redis::start(RedisPlan::default()).await;
        start_on_redis(&empty).await.dsctl(&["backup", &file]).await.expect(64);
    }

    #[tokio::test]
    async fn a_backup_has_every_chain_of_jobs_that_moves_between_queues() {
        const CHAINS: usize = 100;
        let redis = Redis::start(RedisPlan::default()).await;
        for cluster in [start_on_raft().await, start_on_redis(&redis).await] {
            let first = QueueTestClient::new(cluster.client("user"), "a");
            let last = first.at("z");
            // This queue is saved between the two others, which gives the chains time to move.
            first.at("m").create((0..1_000).map(|at| job(&at.to_string(), "other"))).await;
            let link = |payload| job(&rand::random::<u64>().to_string(), payload);
            for (queue, chains) in [(&first, 0..CHAINS / 2), (&last, CHAINS / 2..CHAINS)] {
                queue.create(chains.map(|chain| link(format!("chain {chain}").into_bytes()))).await;
            }
            let is_over = Cell::new(false);
            let work = async |from: &QueueTestClient, to: &QueueTestClient| {
                while !is_over.get() {
                    let jobs = from.pop(5, LEASE, Duration::from_millis(100)).await;
                    if !jobs.is_empty() {
                        to.create(jobs.iter().map(|it| link(it.payload.clone()))).await;
                        from.ack(receipts(&jobs)).await;
                    }
                }
            };
            let backups = async {
                let mut files = Vec::new();
                for number in 0..4 {
                    files.push(file_path(&cluster, &format!("{number}.backup")));
                    cluster.dsctl(&["backup", &files[number]]).await.expect(0);
                }
                is_over.set(true);
                files
            };
            let (files, (), ()) = tokio::join!(backups, work(&first, &last), work(&last, &first));
            for file in files {
                restore(&cluster, &file).await;
                let mut chains = BTreeSet::new();
                for queue in [&first, &last] {
                    // A backup from Raft has the leases too.
                    let (leased, _) = queue.peek(State::Leased, 0, 100).await;
                    chains.extend(leased.into_iter().map(|it| it.payload));
                    while let jobs = queue.pop(100, LEASE, Duration::ZERO).await
                        && !jobs.is_empty()
                    {
                        chains.extend(jobs.into_iter().map(|it| it.payload));
                    }
                }
                assert_eq!(chains.len(), CHAINS, "{file}");
            }
        }
    }

    #[tokio::test]
    async fn a_queue_keeps_its_pause_while_earlier_queues_are_restored() {
        let redis = Redis::start(RedisPlan::default()).await;
        let cluster = start_on_redis(&redis).await;
        let first = QueueTestClient::new(cluster.client("user"), "a");
        for thousand in 0..20 {
            first.create((0..1_000).map(|at| job(&format!("{thousand}-{at}"), "x"))).await;
        }
        run_queue(&cluster, "push z x").await.ok();
        run_queue(&cluster, "pause z").await.ok();
        let file = back_up(&cluster).await;
        run_queue(&cluster, "delete a --confirm a").await.ok();

        let mut restoring = dsctl::command(&cluster.endpoints(), &["restore", &file, "--yes"]);
        let mut restoring = restoring.stdout(Stdio::null()).spawn().unwrap();
        while first.try_stats().await.is_none_or(|stats| stats.ready == 0)
            && restoring.try_wait().unwrap().is_none()
        {}
        let last = first.at("z").try_stats().await;
        assert!(restoring.wait().unwrap().success());
        assert!(last.is_some_and(|stats| stats.paused.is_some()));
    }
}
