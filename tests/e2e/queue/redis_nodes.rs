//! Tests several nodes on one Redis: scaling, mixed roles, and a server that has lost its data.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync_core::queue::{Command, Settled};
use dsync_harness::jobs::test_client::{ids, job, receipts};
use dsync_harness::jobs::{ring, wait_for_ring};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};
use futures::future::join_all;
use tokio::time::sleep;

use super::redis_topologies::{
    LONG, NONE, SOON, prepare, queue_client, queue_client_at, redis_settings, start,
};

/// Each replica of a scaled service generates its own node ID, and discovers the others.
#[tokio::test]
async fn scaled_replicas_find_each_other() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let mut cluster = prepare(3, redis_settings(&redis));
    for at in 0..3 {
        let node = cluster.node(at);
        node.edit_env_file(&format!("NODE_ID={}\n", node.name), "NODE_ID=auto\n");
        let lines = std::fs::read_to_string(&node.env_file).unwrap();
        let peers = lines.lines().find(|line| line.starts_with("PEER_ADDRESSES=")).unwrap();
        node.edit_env_file(peers, "PEER_ADDRESSES=");
    }
    cluster.spawn_all().await;
    wait_for_ring(&cluster, 3).await;
    let members = ring(&cluster.client("ring")).await.unwrap().members;
    let names: BTreeSet<&str> = members.iter().map(|one| one.node.as_str()).collect();
    let shares: Vec<u16> = members.iter().map(|one| one.partitions).collect();
    assert_eq!((names.len(), shares.iter().sum::<u16>()), (3, 256), "{members:?}");
    assert!(shares.iter().all(|share| (60..=100).contains(share)), "{members:?}");
    let queues: Vec<String> = (0..16).map(|number| format!("q-{number}")).collect();
    for queue in &queues {
        queue_client_at(&cluster, 0, queue).create([job("a", "")]).await;
    }
    // Scale down. The other nodes take over, and no job is lost.
    cluster.node(0).signal(rustix::process::Signal::TERM);
    assert_eq!(cluster.node(0).exit_code(Duration::from_secs(15)).await, 0);
    wait_for_ring(&cluster, 2).await;
    for queue in &queues {
        assert_eq!(
            queue_client_at(&cluster, 1, queue).pop_one(LONG, SOON).await.receipt.id.as_str(),
            "a"
        );
        queue_client_at(&cluster, 2, queue).create([job("b", "")]).await;
    }
    // Scale up again. The node comes back under its old name.
    cluster.spawn_all().await;
    wait_for_ring(&cluster, 3).await;
    let again = ring(&cluster.client("ring")).await.unwrap().members;
    let live = again.iter().filter(|one| one.live).map(|one| one.node.as_str()).collect();
    assert_eq!(names, live);
    for queue in &queues {
        assert_eq!(
            queue_client_at(&cluster, 0, queue).pop_one(LONG, SOON).await.receipt.id.as_str(),
            "b"
        );
    }
}

/// A node of any role forwards a request to a node that can serve it, if it knows one.
#[tokio::test]
async fn lock_and_queue_nodes_forward_requests_to_each_other() {
    let redis = Redis::start(RedisPlan::default()).await;
    let mut queues = prepare(2, redis_settings(&redis));
    let mut locks = Cluster::prepare(Plan::default());
    let of_locks = locks.endpoints();
    let of_queues = queues.endpoints();
    for (cluster, others) in [(&queues, &of_locks), (&locks, &of_queues)] {
        for node in &cluster.nodes {
            let line = format!("CLUSTER_ADDRESSES={others}\nPEER_ADDRESSES=");
            node.edit_env_file("PEER_ADDRESSES=", &line);
        }
    }
    queues.spawn_all().await;
    locks.spawn_all().await;
    wait_for_ring(&queues, 2).await;
    locks.wait_for_leader().await;
    locks
        .wait_until("the lock nodes to know queue nodes", async || {
            for at in 0..3 {
                let user = queue_client_at(&locks, at, "probe");
                user.try_execute(Command::Resume, NONE, None).await.ok()?;
            }
            Some(())
        })
        .await;
    for at in 0..3 {
        let user = queue_client_at(&locks, at, "q");
        let waiter = user.clone();
        let waiting = tokio::spawn(async move { waiter.pop_one(LONG, SOON).await });
        sleep(Duration::from_millis(300)).await;
        queue_client_at(&locks, (at + 1) % 3, "q").create([job(&at.to_string(), "x")]).await;
        let taken = waiting.await.unwrap();
        assert_eq!(user.ack(vec![taken.receipt]).await, [Settled::Done]);
    }
    let arguments = ["lock", "acquire", "a", "--owner", "me", "-o", "json"];
    let endpoint = queues.nodes.first().unwrap().listen.clone();
    dsync_harness::process::dsctl::run(&endpoint, &arguments).await.ok();
    let listed = locks.dsctl(&["lock", "show", "a", "-o", "json"]).await.ok();
    assert_eq!(listed.pointer("/holders/0/owner").and_then(|v| v.as_str()), Some("me"));
}

/// After Redis restarts without its data, all jobs are gone but the nodes keep serving.
#[tokio::test]
async fn nodes_keep_serving_after_redis_loses_all_data() {
    let mut redis = Redis::start(RedisPlan::default()).await;
    let cluster = start(3, redis_settings(&redis)).await;
    let user = queue_client(&cluster, "q");
    user.create([job("a", ""), job("b", "")]).await;
    let old = user.pop_one(LONG, NONE).await.receipt;
    let waiter = queue_client_at(&cluster, 1, "other");
    let waiting = tokio::spawn(async move { waiter.pop_one(LONG, Duration::from_secs(20)).await });
    sleep(Duration::from_millis(500)).await;
    redis.restart().await;
    user.create([job("a", "")]).await;
    assert_eq!(user.ack(vec![old.clone()]).await, [Settled::Stale], "of before");
    let taken = user.pop(9, LONG, NONE).await;
    assert_eq!(ids(&taken), ["a"]);
    assert!(receipts(&taken).iter().all(|one| one.token > old.token), "tokens go on rising");
    queue_client_at(&cluster, 2, "other").create([job("c", "")]).await;
    assert_eq!(waiting.await.unwrap().receipt.id.as_str(), "c");
    wait_for_ring(&cluster, 3).await;
    // An existing client also keeps working after it has to reconnect.
    let mut cluster = cluster;
    cluster.kill_all();
    cluster.spawn_all().await;
    wait_for_ring(&cluster, 3).await;
    assert_eq!(user.counts().await, [0, 0, 1, 0]);
    user.assert_audit_passes().await;
}

mod long {
    use super::*;

    /// Waiting consumers share their node's connections to Redis.
    #[tokio::test]
    async fn a_thousand_waiting_consumers_cost_few_connections() {
        let redis = Redis::start(RedisPlan::default()).await;
        let cluster = start(3, redis_settings(&redis)).await;
        let mut waiting = Vec::new();
        for group in 0..20 {
            let hand = queue_client_at(&cluster, group % 3, &format!("q-{}", group % 4));
            for _ in 0..50 {
                let hand = hand.clone();
                waiting.push(tokio::spawn(async move {
                    let job = hand.pop_one(LONG, Duration::from_secs(20)).await;
                    hand.ack(vec![job.receipt]).await
                }));
            }
        }
        sleep(Duration::from_secs(4)).await;
        let mut connection = redis.connection();
        let list = redis::cmd("CLIENT").arg("LIST").query::<String>(&mut connection).unwrap();
        let count = list.lines().count() - 1;
        println!("{count} connections");
        assert!(count <= 3 * 4, "{count} connections of three nodes:\n{list}");
        for queue in 0..4 {
            let user = queue_client_at(&cluster, 1, &format!("q-{queue}"));
            user.create((0..250).map(|number| job(&number.to_string(), ""))).await;
        }
        for one in join_all(waiting).await {
            assert_eq!(one.unwrap(), [Settled::Done], "one job each");
        }
    }
}
