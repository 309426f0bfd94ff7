//! Tests stuck work on both stores. `show`, the doctor and the metrics must agree, and the
//! suggested fix must resolve it.

use std::process::Command;

use dsync_core::node::Role;
use dsync_harness::jobs::wait_for_ring;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::node::http_get;
use dsync_harness::process::{Background, Cluster, Plan, Redis, RedisPlan, clock, dsctl};
use serde_json::Value;

struct Queues {
    cluster: Cluster,
    _redis: Option<Redis>,
}

impl Queues {
    async fn start(on_redis: bool) -> Self {
        let plan = RedisPlan { append_only: true, ..RedisPlan::default() };
        let redis = if on_redis { Some(Redis::start(plan).await) } else { None };
        let at = |redis: &Redis| format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
        let lines = redis.as_ref().map_or_else(|| "STORE=raft\n".to_owned(), at);
        Self::start_cluster(
            Cluster::prepare(Plan { role: Some(Role::Queue), lines, ..Plan::default() }),
            redis,
        )
        .await
    }

    async fn start_cluster(mut cluster: Cluster, redis: Option<Redis>) -> Self {
        cluster.spawn_all().await;
        let latest = async || {
            (cluster.dsctl(&["queue", "limit", "idle", "--warn-after", "1s"]).await.code == 0)
                .then_some(())
        };
        cluster.wait_until("the latest format", latest).await;
        if redis.is_some() {
            // Until the nodes agree on the ring, two of them may report the same queue.
            wait_for_ring(&cluster, cluster.nodes.len()).await;
        }
        Self { cluster, _redis: redis }
    }

    /// Runs `dsctl queue` with the space-separated arguments in `words`, and returns its JSON
    /// output.
    async fn run(&self, words: &str) -> Value {
        let words: Vec<&str> =
            ["-o", "json", "queue"].into_iter().chain(words.split(' ')).collect();
        let mut command = dsctl::command(&self.cluster.endpoints(), &words);
        command.env("DSCTL_OWNER", "dead-host");
        dsctl::run_command(command).await.ok()
    }

    /// Creates a queue that warns immediately, and pushes the jobs a, b and c in one group.
    async fn fill(&self, queue: &str, limits: &str) {
        self.run(&format!("limit {queue} --warn-after 1ms --max-per-group 0")).await;
        self.run(format!("limit {queue} {limits}").trim()).await;
        for id in ["a", "b", "c"] {
            self.run(&format!("push {queue} x --id {id} --group g")).await;
        }
    }

    async fn obstacle_reasons(&self, show: &str) -> Vec<String> {
        let all = self.run(show).await["obstacles"].as_array().unwrap().clone();
        all.iter().map(|one| one["reason"].as_str().unwrap().to_owned()).collect()
    }

    async fn metrics(&self) -> String {
        let pages = self.cluster.nodes.iter().map(|node| http_get(&node.metrics, "/metrics"));
        futures::future::join_all(pages).await.concat()
    }

    /// Checks that the doctor, `show` and the metrics all have the warning, and that the suggested
    /// command containing `verb` clears it.
    async fn check_warning_and_fix(&self, queue: &str, (reason, text): (&str, &str), verb: &str) {
        let (summary, fix) = Diagnosis::wait_for_finding(&self.cluster, text).await;
        assert!(summary.starts_with(&format!("queue {queue}: ")), "{summary}");
        let shown = self.cluster.dsctl(&["queue", "show", queue, "-o", "table"]).await;
        assert!(shown.stdout.contains(text) && shown.stdout.contains(&fix), "{shown}");
        let series = format!("dsync_queue_warning{{queue={queue:?},reason={reason:?}}} 1");
        assert_eq!(self.metrics().await.matches(&series).count(), 1, "{series}");
        run_suggested_fix(&self.cluster, &fix, verb).await;
        assert!(
            !self.obstacle_reasons(&format!("show {queue}")).await.iter().any(|one| one == reason)
        );
    }
}

/// Runs the `dsctl` command in `fix` that contains `verb`, with its arguments parsed by a shell.
pub(super) async fn run_suggested_fix(cluster: &Cluster, fix: &str, verb: &str) {
    let command =
        fix.split('`').find(|part| part.starts_with("dsctl ") && part.contains(verb)).unwrap();
    let read =
        Command::new("sh").args(["-c", &format!("printf '%s\\n' {command}")]).output().unwrap();
    let words = String::from_utf8(read.stdout).unwrap();
    cluster.dsctl(&words.lines().skip(1).collect::<Vec<_>>()).await.expect(0);
}

async fn check_blocked_queues(on_redis: bool) {
    let queues = Queues::start(on_redis).await;
    let odd = "it\"s$odd";
    queues.fill(odd, "").await;
    queues.run(&format!("pause {odd} --reason deploy")).await;
    let pause = &queues.run(&format!("job show {odd} b")).await["obstacles"][0]["details"];
    assert!(pause["by"].is_string() && pause["for_ms"].is_u64(), "{pause}");
    queues.check_warning_and_fix(odd, ("paused", "(reason: deploy)"), "resume").await;

    let _typo =
        Background::start(&queues.cluster.endpoints(), &["queue", "work", "typo", "--", "true"]);
    Diagnosis::wait_for_finding(&queues.cluster, "queues that never had a job: typo").await;
    queues.run(&format!("limit {odd} --warn-after 0")).await;
    Diagnosis::of(&queues.cluster.endpoints()).await.expect_healthy();
    assert_eq!(queues.obstacle_reasons(&format!("show {odd}")).await, ["no_consumer"]);

    check_queues_blocked_by_limits(&queues).await;
}

async fn check_queues_blocked_by_limits(queues: &Queues) {
    queues.fill("one", "--max-in-flight 1").await;
    queues.run("pop one --lease 24h").await;
    assert_eq!(queues.run("show one").await["consumers"][0]["name"], "dead-host");
    queues
        .check_warning_and_fix(
            "one",
            ("in_flight_limit", "max-in-flight limit of 1; dead-host has had job a"),
            "force-release",
        )
        .await;

    queues.fill("fifo", "--max-per-group 1").await;
    queues.run("pop fifo --lease 24h").await;
    assert_eq!(queues.obstacle_reasons("job show fifo c").await, ["group"]);
    assert!(
        queues.metrics().await.contains("dsync_queue_depth{queue=\"fifo\",state=\"waiting\"} 2")
    );
    queues.run("job cancel fifo c").await;
    queues
        .check_warning_and_fix(
            "fifo",
            ("group", "in group g, dead-host has had job a"),
            "max-per-group",
        )
        .await;

    queues.fill("slow", "--rate 1/1h").await;
    let _worker =
        Background::start(&queues.cluster.endpoints(), &["queue", "work", "slow", "--", "true"]);
    queues.check_warning_and_fix("slow", ("rate_limit", "the rate limit of 1 in 1h"), "rate").await;
}

async fn check_rejected_and_failing_jobs(on_redis: bool) {
    let queues = Queues::start(on_redis).await;
    queues.fill("full", "--max-jobs 3").await;
    queues.run("cron add full tick x --every 1s").await;
    let (overdue, _) =
        Diagnosis::wait_for_finding(&queues.cluster, "schedule tick is overdue").await;
    assert!(overdue.contains("the queue is full"), "{overdue}");
    queues.run("cron pause full tick").await;
    for _ in 0..3 {
        assert_ne!(queues.cluster.dsctl(&["queue", "push", "full", "x"]).await.code, 0);
    }
    queues
        .check_warning_and_fix("full", ("full", "the queue is full (max jobs 3)"), "max-jobs")
        .await;

    check_dead_jobs_and_short_leases(&queues).await;
}

async fn check_dead_jobs_and_short_leases(queues: &Queues) {
    queues.fill("bad", "").await;
    for job in queues.run("pop bad --max 3").await["items"].as_array().unwrap() {
        queues
            .run(&format!("reject bad {} --error KeyError", job["receipt"].as_str().unwrap()))
            .await;
    }
    queues.check_warning_and_fix("bad", ("jobs_die", "the queue has 3 dead jobs"), "redrive").await;
    assert!(queues.metrics().await.contains("dsync_queue_job_run_seconds_count 3"));

    queues.fill("long", "").await;
    for _ in 0..3 {
        queues.run("pop long --max 3 --lease 1s --wait 20s").await;
    }
    Diagnosis::wait_for_finding(&queues.cluster, "whose lease of 1s ran out").await;
}

#[tokio::test]
async fn a_schedule_that_ran_while_the_clocks_were_ahead_is_diagnosed() {
    let lines = "STORE=raft\n".to_owned();
    let mut cluster =
        Cluster::prepare(Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() });
    let file = cluster.folder().join("clock");
    std::fs::write(&file, "+86400").unwrap();
    cluster.node(0).environment = clock::environment(&file);
    let queues = Queues::start_cluster(cluster, None).await;
    queues.run("cron add q tick x --every 2s").await;
    queues.run("pop q --wait 20s --ack").await;
    std::fs::write(&file, "+0").unwrap();
    queues.check_warning_and_fix("q", ("schedule_ahead", "the clocks were ahead"), "delete").await;
}

#[tokio::test]
async fn lock_show_names_the_blocking_holder_and_a_working_fix() {
    let cluster = Cluster::start(1).await;
    cluster.dsctl(&["lock", "acquire", "l", "--owner", "hung", "--ttl", "1h"]).await.expect(0);
    let mut waiter = Background::start(
        &cluster.endpoints(),
        &["lock", "acquire", "l", "--owner", "next", "--wait", "1m"],
    );
    let shown = async || {
        cluster.dsctl(&["lock", "show", "l", "-o", "json"]).await.ok()["obstacles"].get(0).cloned()
    };
    let obstacle = cluster.wait_until("a waiter", shown).await;
    assert_eq!(
        [&obstacle["details"]["owner"], &obstacle["details"]["first_waiter"]],
        ["hung", "next"]
    );
    let metrics = async || http_get(&cluster.nodes[0].metrics, "/metrics").await;
    let page = metrics().await;
    let oldest =
        page.lines().find_map(|line| line.strip_prefix("dsync_lock_oldest_holder_seconds "));
    assert!(oldest.unwrap().parse::<f64>().unwrap() > 0.0);
    run_suggested_fix(&cluster, obstacle["fix"].as_str().unwrap(), "force-release").await;
    assert_eq!(waiter.code().await, 0);
    let page = metrics().await;
    assert!(
        page.contains("dsync_lock_hold_seconds_count 1")
            && page.contains("dsync_lock_wait_seconds_count 1")
    );
}

mod long {
    use super::*;

    #[tokio::test]
    async fn blocked_queues_are_diagnosed_and_the_fix_unblocks_them_on_redis() {
        check_blocked_queues(true).await;
    }

    #[tokio::test]
    async fn full_queues_dead_jobs_and_short_leases_are_diagnosed_on_redis() {
        check_rejected_and_failing_jobs(true).await;
    }

    #[tokio::test]
    async fn blocked_queues_are_diagnosed_and_the_fix_unblocks_them_on_raft() {
        check_blocked_queues(false).await;
    }

    #[tokio::test]
    async fn full_queues_dead_jobs_and_short_leases_are_diagnosed_on_raft() {
        check_rejected_and_failing_jobs(false).await;
    }
}
