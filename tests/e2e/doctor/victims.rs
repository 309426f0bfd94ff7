//! Tests that the doctor finds single jobs and keys that suffer, while all others are served.

use std::time::Duration;

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Cluster, Redis, machines, web};
use serde_json::Value;
use tokio::time::sleep;

use crate::doctor::redis::{durable_redis_plan, start_healthy};
use crate::doctor::work::run_suggested_fix;

const PATIENCE: Duration = Duration::from_secs(30);

async fn post(cluster: &Cluster, route: &str) -> Value {
    let answer = web::ask(&cluster.nodes[0].listen, &format!("POST /v1/queue/{route}"), b"").await;
    assert!(answer.status < 300, "{route}: {}", answer.text());
    answer.json()
}

/// Pushes and finishes jobs that overtake all others.
async fn finish_quick_jobs(cluster: &Cluster, count: usize) {
    for _ in 0..count {
        post(cluster, "push/q?priority=9").await;
        let popped = post(cluster, "pop/q?owner=good&wait=5s").await;
        post(
            cluster,
            &format!("ack/q?receipt={}", popped["items"][0]["receipt"].as_str().unwrap()),
        )
        .await;
    }
}

async fn check_job_that_kills_its_worker(cluster: &Cluster) {
    post(cluster, "push/q?id=poison&priority=0&backoff=1ms").await;
    for _ in 0..4 {
        let popped = post(cluster, "pop/q?owner=doomed&lease=1s&wait=15s").await;
        assert_eq!(popped["items"][0]["id"], "poison");
        finish_quick_jobs(cluster, 15).await;
    }
    let summary = "queue q: job poison has lost its worker";
    let (_, fix) = Diagnosis::wait_for_evidence(&cluster.endpoints(), summary, PATIENCE).await;
    run_suggested_fix(cluster, &fix, "job show").await;
}

#[tokio::test]
async fn a_job_that_kills_its_worker_is_named_on_redis() {
    let redis = Redis::start(durable_redis_plan()).await;
    check_job_that_kills_its_worker(&start_healthy(&redis).await).await;
}

async fn check_jobs_of_dead_worker(cluster: &Cluster) {
    finish_quick_jobs(cluster, 12).await;
    for _ in 0..5 {
        post(cluster, "push/q").await;
    }
    post(cluster, "pop/q?owner=deployed-away&lease=1h&max=4").await;
    let kept = post(cluster, "pop/q?owner=alive&lease=100s").await;
    sleep(Duration::from_secs(58)).await;
    let summary = "it holds 4 jobs in all";
    let (_, fix) = Diagnosis::wait_for_evidence(&cluster.endpoints(), summary, PATIENCE).await;
    run_suggested_fix(cluster, &fix, "force-release-all").await;
    let stats = cluster.dsctl(&["queue", "show", "q", "-o", "json"]).await.ok();
    assert_eq!([&stats["ready"], &stats["leased"]], [4, 1], "{stats}");
    post(cluster, &format!("ack/q?receipt={}", kept["items"][0]["receipt"].as_str().unwrap()))
        .await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_list_of_jobs_that_no_worker_pops_from_is_named_until_one_does() {
        let cluster = machines::start(3, "").await;
        let mut client = Resp::open(&cluster.nodes[0].listen).await;
        client.pipeline(&["SELECT 12".to_owned()]).await;
        for _ in 0..125 {
            client.pipeline(&vec!["LPUSH queue:default job".to_owned(); 10]).await;
            sleep(Duration::from_secs(1)).await;
        }
        let summary = "no worker pops from the Redis list \"queue:default\" in database 12";
        Diagnosis::wait_for_evidence(&cluster.endpoints(), summary, PATIENCE).await;
        client.pipeline(&["RPOP queue:default".to_owned()]).await;
        let healthy = ["doctor", "cluster", "health", "--wait", "20s"];
        Diagnosis::run_command(&cluster.endpoints(), &healthy).await.expect_healthy();
    }

    #[tokio::test]
    async fn one_command_frees_the_jobs_of_a_dead_worker_on_both_stores() {
        let redis = Redis::start(durable_redis_plan()).await;
        let (on_raft, on_redis) = tokio::join!(machines::start(3, ""), start_healthy(&redis));
        tokio::join!(check_jobs_of_dead_worker(&on_raft), check_jobs_of_dead_worker(&on_redis));
    }

    #[tokio::test]
    async fn a_job_that_kills_its_worker_is_named() {
        check_job_that_kills_its_worker(&machines::start(3, "").await).await;
    }

    #[tokio::test]
    async fn sessions_that_large_values_evict_are_named_with_those_values() {
        let cluster = machines::start(3, "CACHE_MEMORY_BYTES=4MiB\nCACHE_EVICT=0").await;
        let mut client = Resp::open(&cluster.nodes[0].listen).await;
        let (session, page) = ("s".repeat(1_000), "p".repeat(4_000));
        let pages = || (0..700).map(|number| format!("page:{number}"));
        client.pipeline(&pages().map(|key| format!("SET {key} {page}")).collect::<Vec<_>>()).await;
        for round in 0..30 {
            // The pages are read all the time, so the hit rate is high and they are not evicted.
            client.pipeline(&pages().map(|key| format!("GET {key}")).collect::<Vec<_>>()).await;
            let sessions =
                (0..50).map(|number| format!("SET session:{round}x{number} {session} EX 7200"));
            client.pipeline(&sessions.collect::<Vec<_>>()).await;
        }
        let summary = "the cache evicts keys long before they expire";
        let (evidence, _) =
            Diagnosis::wait_for_evidence(&cluster.endpoints(), summary, PATIENCE).await;
        assert!(evidence.contains("begin with \"session:\""), "{evidence}");
        assert!(evidence.contains("keys with the prefix \"page:\" take"), "{evidence}");
    }
}
