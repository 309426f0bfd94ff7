//! Tests queues on Raft with real processes. Acknowledged jobs must survive any node failure.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::job;
use dsync_harness::load::jobs::{Load, Mix};
use dsync_harness::process::{Cluster, Plan};
use rustix::process::Signal;
use tokio::time::sleep;

fn queue() -> Name {
    Name::parse("queue", "orders").unwrap()
}

async fn start() -> Cluster {
    Cluster::start_plan(Plan { role: Some(Role::Queue), ..Plan::default() }).await
}

async fn verify_load(cluster: &Cluster, load: Load, faults: bool) {
    println!("{:?}", load.finish_and_check(&cluster.client("judge"), &queue(), faults).await);
}

#[tokio::test]
async fn no_job_is_lost_when_leaders_die_or_freeze_under_load() {
    let mut cluster = start().await;
    let mix = Mix {
        producers: 4,
        consumers: 6,
        jobs: 6_000,
        rough: true,
        pause: Duration::from_millis(8),
    };
    let load = Load::start(|name| cluster.client(name), &queue(), 2, mix);
    let mut round = 0;
    while !load.all_pushed() || round < 4 {
        sleep(Duration::from_secs(1)).await;
        let at = cluster.wait_for_leader().await.at;
        if round % 2 == 0 {
            cluster.node(at).kill();
            sleep(Duration::from_millis(1_500)).await;
            cluster.spawn_all().await;
        } else {
            cluster.node(at).signal(Signal::STOP);
            sleep(Duration::from_millis(2_500)).await;
            cluster.node(at).signal(Signal::CONT);
        }
        round += 1;
    }
    println!("{round} faults");
    verify_load(&cluster, load, true).await;
}

mod long {
    use super::*;

    /// If the reply to an auto-acknowledging pop is lost with the leader, the retry must return the
    /// same jobs.
    #[tokio::test]
    async fn auto_acked_jobs_are_delivered_exactly_once_when_leaders_die() {
        const JOBS: usize = 1_200;
        let mut cluster = start().await;
        let client = QueueTestClient::new(cluster.client("hand"), "orders");
        for some in (0..JOBS).collect::<Vec<_>>().chunks(400) {
            client.create(some.iter().map(|number| job(&format!("job-{number}"), "x"))).await;
        }
        let counts = [(); 6].map(|()| Arc::new(AtomicUsize::new(0)));
        let takers = counts.iter().cloned().enumerate().map(|(number, count)| {
            let client = QueueTestClient::new(cluster.client(&format!("taker-{number}")), "orders");
            tokio::spawn(async move {
                let mut seen = Vec::new();
                loop {
                    let pop = QueueTestClient::pop_command(
                        rand::random(),
                        1,
                        Duration::from_secs(30),
                        true,
                    );
                    let popped = client.execute_pop(pop, Duration::ZERO).await;
                    let Some(one) = popped.jobs.first() else { return seen };
                    seen.push(one.receipt.id.to_string());
                    count.fetch_add(1, Relaxed);
                    sleep(Duration::from_millis(15)).await;
                }
            })
        });
        let takers: Vec<_> = takers.collect();
        while takers.iter().any(|taker| !taker.is_finished()) {
            // Let each consumer make progress between two kills, because a pop with an unknown
            // outcome is retried for only a few seconds.
            let before = counts.each_ref().map(|count| count.load(Relaxed));
            for ((taker, count), before) in takers.iter().zip(&counts).zip(before) {
                while !taker.is_finished() && count.load(Relaxed) < before + 25 {
                    sleep(Duration::from_millis(10)).await;
                }
            }
            let at = cluster.wait_for_leader().await.at;
            cluster.node(at).kill();
            cluster.spawn_all().await;
        }
        let mut seen = Vec::new();
        for taker in takers {
            seen.extend(taker.await.unwrap());
        }
        let all = seen.len();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!((seen.len(), all), (JOBS, JOBS), "each job once");
    }

    /// Mainly checks Q8: without faults, no job is delivered twice.
    #[tokio::test]
    async fn without_faults_every_job_is_delivered_once() {
        let cluster = start().await;
        let mix =
            Mix { producers: 4, consumers: 6, jobs: 4_000, rough: false, pause: Duration::ZERO };
        let load = Load::start(|name| cluster.client(name), &queue(), 1, mix);
        verify_load(&cluster, load, false).await;
    }

    #[tokio::test]
    async fn no_job_is_lost_when_all_nodes_are_killed_at_once() {
        let mut cluster = start().await;
        let mix = Mix {
            producers: 2,
            consumers: 3,
            jobs: 1_500,
            rough: true,
            pause: Duration::from_millis(5),
        };
        let load = Load::start(|name| cluster.client(name), &queue(), 3, mix);
        for _ in 0..2 {
            sleep(Duration::from_secs(1)).await;
            cluster.kill_all();
            cluster.spawn_all().await;
            cluster.wait_for_leader().await;
        }
        verify_load(&cluster, load, true).await;
    }
}
