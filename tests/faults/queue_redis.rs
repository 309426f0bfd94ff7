//! Queues in Redis. Acknowledged jobs must survive the death of any process.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_harness::jobs::wait_for_ring;
use dsync_harness::load::jobs::{Load, Mix};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};
use rustix::process::Signal;
use tokio::time::sleep;

fn queue() -> Name {
    Name::parse("queue", "orders").unwrap()
}

/// Starts a durable Redis and `size` nodes, and waits until all of them are in the ring.
async fn start(size: usize) -> (Redis, Cluster) {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
    let mut cluster =
        Cluster::prepare(Plan { role: Some(Role::Queue), size, lines, ..Plan::default() });
    cluster.spawn_all().await;
    wait_for_ring(&cluster, size).await;
    (redis, cluster)
}

async fn verify_load(cluster: &Cluster, load: Load, faults: bool) {
    println!("{:?}", load.finish_and_check(&cluster.client("judge"), &queue(), faults).await);
}

fn workload_mix(jobs: u64, rough: bool, pause_ms: u64) -> Mix {
    let pause = Duration::from_millis(pause_ms);
    Mix { producers: 4, consumers: 6, jobs, rough, pause }
}

/// Q1, Q10, Q11: nodes and Redis itself are killed and frozen in turn.
#[tokio::test]
async fn nodes_and_redis_die_in_turn_without_losing_jobs() {
    let (mut redis, mut cluster) = start(3).await;
    let load = Load::start(|name| cluster.client(name), &queue(), 2, workload_mix(20_000, true, 4));
    let mut round = 0;
    while !load.all_pushed() || round < 8 {
        sleep(Duration::from_millis(1_500)).await;
        let at = round % 3;
        match round % 4 {
            0 => cluster.node(at).kill(),
            1 => redis.kill9(),
            2 => cluster.node(at).signal(Signal::STOP),
            _ => redis.suspend(),
        }
        sleep(Duration::from_millis(1_500)).await;
        match round % 4 {
            0 => cluster.spawn_all().await,
            1 => redis.restart().await,
            2 => cluster.node(at).signal(Signal::CONT),
            _ => redis.resume(),
        }
        round += 1;
    }
    println!("{round} faults");
    verify_load(&cluster, load, true).await;
}

mod long {
    use super::*;

    /// Q10: nodes come and go under load.
    #[tokio::test]
    async fn three_nodes_become_six_and_three_again_without_losing_jobs() {
        let (_redis, mut cluster) = start(6).await;
        for at in 3..6 {
            cluster.node(at).kill();
        }
        wait_for_ring(&cluster, 3).await;
        let load =
            Load::start(|name| cluster.client(name), &queue(), 5, workload_mix(8_000, false, 4));
        sleep(Duration::from_secs(1)).await;
        cluster.spawn_all().await;
        wait_for_ring(&cluster, 6).await;
        sleep(Duration::from_secs(1)).await;
        for at in 3..6 {
            cluster.node(at).signal(Signal::TERM);
            assert_eq!(cluster.node(at).exit_code(Duration::from_secs(10)).await, 0);
        }
        wait_for_ring(&cluster, 3).await;
        verify_load(&cluster, load, false).await;
    }

    #[tokio::test]
    async fn without_faults_every_job_is_delivered_once() {
        let (_redis, cluster) = start(3).await;
        let load =
            Load::start(|name| cluster.client(name), &queue(), 1, workload_mix(4_000, false, 0));
        verify_load(&cluster, load, false).await;
    }
}
