//! A running worker keeps its lease while producers push faster than the store can write.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::queue::{Command, Settled};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::redis::{Redis, RedisPlan};
use dsync_harness::process::slow_link::SlowLink;
use dsync_harness::process::{Cluster, Plan};
use futures::future::join_all;
use tokio::time::sleep;

/// Number of producers. The store needs about ten seconds for one push from each.
const CALLERS: usize = 500;
const LEASE_MS: u64 = 5_000;

async fn assert_lease_survives_overload(address: &str, slow_down: impl FnOnce()) {
    let user =
        |queue: &str| QueueTestClient::new(client_of(vec![address.to_owned()], "caller"), queue);
    let worker = user("mails");
    worker.create([job("1", "")]).await;
    let receipt = worker.pop_one(Duration::from_millis(LEASE_MS), Duration::ZERO).await.receipt;
    slow_down();
    let pushes = (0..CALLERS).map(async |caller| {
        let user = user(&format!("films-{}", caller % 50));
        for number in 0..=u32::MAX {
            let jobs = vec![job(&format!("{caller}-{number}"), vec![b'x'; 60_000])];
            if user.try_execute(Command::push(jobs), Duration::ZERO, None).await.is_err() {
                sleep(Duration::from_secs(1)).await;
            }
        }
    });
    let work = async {
        for _ in 0..6 {
            sleep(Duration::from_secs(1)).await;
            let renewal = Command::Extend { receipts: vec![receipt.clone()], lease_ms: LEASE_MS };
            assert_eq!(worker.settle(renewal).await, [Settled::Done]);
        }
        assert_eq!(worker.ack(vec![receipt.clone()]).await, [Settled::Done]);
    };
    tokio::select! {
        () = work => {}
        _ = join_all(pushes) => {}
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_worker_keeps_its_lease_under_overload_on_redis() {
        let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let link = SlowLink::start(redis.port(), 2_500_000).await.unwrap();
        let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", link.port);
        let mut cluster =
            Cluster::prepare(Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() });
        cluster.spawn_all().await;
        assert_lease_survives_overload(&cluster.nodes[0].listen, || ()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_worker_keeps_its_lease_under_overload_on_raft() {
        // Long election timeouts keep the slow links from causing an election, even on a busy machine.
        let lines =
        "STORE=raft\nRAFT_HEARTBEAT_MS=500\nRAFT_ELECTION_MIN_MS=3000\nRAFT_ELECTION_MAX_MS=4000\n"
            .to_owned();
        let cluster = Cluster::start_plan(Plan {
            role: Some(Role::Queue),
            lines,
            proxied: true,
            ..Plan::default()
        })
        .await;
        let leader = &cluster.nodes[cluster.wait_for_leader().await.at];
        let far = Rule { delay: Duration::from_millis(130), ..Rule::default() };
        let slow_down = || {
            cluster
                .nodes
                .iter()
                .for_each(|other| cluster.faults.set(&leader.name, &other.name, far));
        };
        assert_lease_survives_overload(&leader.listen, slow_down).await;
    }
}
