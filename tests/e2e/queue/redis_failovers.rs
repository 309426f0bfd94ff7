//! Tests maintenance and failures of Redis with Sentinel and of Redis Cluster, while nodes are
//! under load.

use std::collections::BTreeSet;
use std::process::Command as Program;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::Effect;
use dsync_core::queue::{Command, Outcome, Settled, partition_of};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{ids, job};
use dsync_harness::process::Cluster;
use dsync_harness::process::redis_sets::{Shards, Watched};
use tokio::time::sleep;

use super::redis_losses::wait_for_saved_servers;
use super::redis_topologies::{LONG, NONE, queue_client, start};

const PAUSE: Duration = Duration::from_millis(10);

/// Returns the number of consecutive failovers to run. `DSYNC_FAILOVERS` overrides it.
fn failovers() -> usize {
    std::env::var("DSYNC_FAILOVERS").map_or(2, |count| count.parse().unwrap())
}

/// Returns a key in the same hash slot as the client's queue.
fn slot_key(hand: &QueueTestClient) -> String {
    format!("dsync:{{p{:03}}}:mark", partition_of(hand.queue()))
}

/// Returns a client for a queue whose slot key satisfies `wanted`.
fn find_queue(cluster: &Cluster, wanted: impl Fn(&str) -> bool) -> QueueTestClient {
    let mut all = (0..).map(|number| queue_client(cluster, &format!("q-{number}")));
    all.find(|hand| wanted(&slot_key(hand))).unwrap()
}

/// Pushes and takes jobs until `done`. Every push that was acknowledged must be delivered, and only once,
/// because no lease ends.
async fn push_and_pop_until_done(hand: &QueueTestClient, done: &AtomicBool) {
    let mut pushed = BTreeSet::new();
    let mut taken = Vec::new();
    for round in (0_u32..).take_while(|_| !done.load(Ordering::Relaxed)) {
        let jobs = ["a", "b"].map(|part| job(&format!("{round}{part}"), ""));
        let names = jobs.clone().map(|job| job.id.to_string());
        if hand.try_execute(Command::push(jobs.into()), NONE, None).await.is_ok() {
            pushed.extend(names);
        }
        // Retry with the same request ID until there is a reply, so that no leased job goes unseen.
        let pop = QueueTestClient::pop_command(rand::random(), 1, LONG, false);
        loop {
            if let Ok((Outcome::Popped(popped), _)) =
                hand.try_execute(pop.clone(), NONE, None).await
            {
                taken.extend(popped.jobs);
                break;
            }
        }
        sleep(PAUSE).await;
    }
    loop {
        let rest = hand.pop(1_000, LONG, NONE).await;
        if rest.is_empty() {
            break;
        }
        taken.extend(rest);
    }
    let different: BTreeSet<&str> = ids(&taken).into_iter().collect();
    let lost: Vec<_> = pushed.iter().filter(|id| !different.contains(id.as_str())).collect();
    println!("{} jobs pushed, {} delivered", pushed.len(), taken.len());
    assert!(!pushed.is_empty() && lost.is_empty(), "lost of {}: {lost:?}", pushed.len());
    assert_eq!(taken.len(), different.len(), "jobs were delivered twice");
}

mod long {
    use super::*;

    /// The queue nodes know only one of the three sentinels, and the sentinels take turns to lead a
    /// failover. Valkey also gets a `COORDINATED` failover, which only it supports.
    #[tokio::test]
    async fn planned_failovers_by_sentinel_lose_nothing() {
        let server = dsync_harness::process::redis::program("redis-server");
        let version = Program::new(server).arg("--version").output().unwrap().stdout;
        let watched = Watched::start().await;
        let cluster = start(2, watched.lines_with_one_sentinel()).await;
        let done = AtomicBool::new(false);
        let operate = async {
            for round in 0..failovers() {
                cluster
                    .dsctl(&["cluster", "wait", "--for", "all-up", "--timeout", "60s"])
                    .await
                    .expect(0);
                watched.fail_over((round + 1) % 3, &[]).await;
            }
            if version.starts_with(b"Valkey") {
                watched.fail_over(0, &["COORDINATED"]).await;
            }
            done.store(true, Ordering::Relaxed);
        };
        let hand = queue_client(&cluster, "q");
        tokio::join!(operate, push_and_pop_until_done(&hand, &done));
        for node in &cluster.nodes {
            let log = node.logged();
            // Valkey closes its client connections in a coordinated failover.
            let broken = log.matches("broke").count();
            assert!(broken <= usize::from(version.starts_with(b"Valkey")), "it went back:\n{log}");
        }
    }

    /// Nodes still wait for the failover of a sentinel that denies `SENTINEL MASTER`. A sentinel that
    /// denies subscriptions is reported as a problem.
    #[tokio::test]
    async fn failover_by_sentinels_with_restricted_acls_loses_nothing() {
        let watched = Watched::start().await;
        watched.set_sentinel_acl(0, "-sentinel|master");
        watched.set_sentinel_acl(1, "resetchannels");
        let cluster = start(1, watched.env_lines()).await;
        let told = async || {
            let status =
                cluster.dsctl(&["cluster", "status", "-o", "json"]).await.json().to_string();
            status.contains("cannot follow the Sentinel at").then_some(())
        };
        cluster.wait_until("the node to tell", told).await;
        let hand = queue_client(&cluster, "q");
        let done = AtomicBool::new(false);
        let operate = async {
            watched.fail_over(0, &[]).await;
            done.store(true, Ordering::Relaxed);
        };
        tokio::join!(operate, push_and_pop_until_done(&hand, &done));
    }

    #[tokio::test]
    async fn planned_failovers_in_a_cluster_lose_nothing() {
        let shards = Shards::start_with(1, &["--cluster-node-timeout", "2000"]).await;
        let cluster = start(2, shards.env_lines()).await;
        let hand = queue_client(&cluster, "q");
        let done = AtomicBool::new(false);
        let operate = async {
            for round in 0..failovers() {
                // Within four node timeouts, a Redis replica counts the votes of its previous election
                // again, and is then deposed.
                sleep(Duration::from_millis(if round % 2 == 0 && round > 0 { 8_500 } else { 500 }))
                    .await;
                shards.fail_over(&slot_key(&hand)).await;
            }
            done.store(true, Ordering::Relaxed);
        };
        tokio::join!(operate, push_and_pop_until_done(&hand, &done));
    }

    /// Freezes in turn the masters of the keys that all nodes need. The cluster's node timeout is a
    /// minute, so it does not fail over.
    #[tokio::test]
    async fn a_frozen_master_blocks_only_its_own_queues() {
        let shards = Shards::start_with(0, &["--cluster-node-timeout", "60000"]).await;
        let cluster = start(2, shards.env_lines()).await;
        let keys = ["dsync:store", "dsync:layout", "dsync:members"];
        let masters: BTreeSet<usize> =
            keys.iter().filter_map(|key| shards.master_of(key)).collect();
        for frozen in masters {
            let its = find_queue(&cluster, |key| shards.master_of(key) == Some(frozen));
            let other = find_queue(&cluster, |key| shards.master_of(key) != Some(frozen));
            let name = format!("the master 127.0.0.1:{}", shards.servers[frozen].port());
            shards.servers[frozen].suspend();
            let told = || cluster.nodes.iter().all(|node| node.logged().contains(&name));
            // Every request must succeed, until the nodes have given the master up and a while longer.
            let mut rounds_after = 0;
            for round in 0..600 {
                other.create([job(&format!("{frozen}-{round}"), "")]).await;
                assert_eq!(
                    other.ack(vec![other.pop_one(LONG, NONE).await.receipt]).await,
                    [Settled::Done]
                );
                rounds_after += u32::from(told());
                if rounds_after == 10 {
                    break;
                }
                sleep(PAUSE * 10).await;
            }
            assert_eq!(rounds_after, 10, "the nodes name {name}");
            let status =
                cluster.dsctl(&["cluster", "status", "-o", "json"]).await.json().to_string();
            assert!(status.contains(&name), "{status}");
            shards.servers[frozen].resume();
            its.create([job(&frozen.to_string(), "")]).await;
            its.pop_one(LONG, NONE).await;
        }
        assert!(cluster.nodes.iter().all(|node| !node.logged().contains("broke")));
    }

    #[tokio::test]
    async fn pushes_to_a_slot_stuck_in_migration_fail_without_effect() {
        let shards = Shards::start().await;
        let cluster = start(1, shards.env_lines()).await;
        let user = queue_client(&cluster, "q");
        user.create([job("a", "")]).await;
        shards.begin_slot_migration(&slot_key(&user));
        let pushed =
            cluster.dsctl(&["queue", "push", "q", "x", "--timeout", "4s", "-o", "json"]).await;
        let said = format!("{pushed:?}");
        assert!(pushed.code != 0 && said.contains("TRYAGAIN"), "{said}");
        let fault = user.expect_refusal(Command::push(vec![job("b", "")])).await;
        assert_eq!(fault.effect, Effect::None, "{fault:?}");
        assert!(!cluster.nodes[0].logged().contains("broke"));
        let report = cluster.dsctl(&["doctor", "cluster", "redis", "-o", "json"]).await;
        assert!(report.expect(1).stdout.contains("is being moved away from"), "{report}");
        assert!(report.stdout.contains("--cluster fix"), "{report}");
        shards.move_slot(&slot_key(&user)).await;
        assert_eq!(ids(&user.pop(9, LONG, NONE).await), ["a"]);
    }

    /// A node that is restarted after the seed has died must find the cluster too, and so must the
    /// doctor.
    #[tokio::test]
    async fn a_cluster_is_found_when_its_only_seed_is_dead() {
        let mut shards = Shards::start_with(1, &["--cluster-node-timeout", "1500"]).await;
        let seed = shards.master_of("dsync:store").unwrap();
        let mut cluster =
            start(1, format!("REDIS_CLUSTER=127.0.0.1:{}\n", shards.servers[seed].port())).await;
        let user = find_queue(&cluster, |key| shards.master_of(key) == Some(seed));
        wait_for_saved_servers(&cluster).await;
        user.create([job("before", "")]).await;
        let mut wait = redis::cmd("SET");
        let mut connection = shards.servers[seed].connection();
        wait.arg(slot_key(&user)).arg(1).exec(&mut connection).unwrap();
        redis::cmd("WAIT").arg(1).arg(0).exec(&mut connection).unwrap();
        shards.servers[seed].kill9();
        for id in ["after", "restarted"] {
            let push =
                async || user.try_execute(Command::push(vec![job(id, "")]), NONE, None).await.ok();
            cluster.wait_until("the replica to take a job", push).await;
            cluster.kill_all();
            cluster.spawn_all().await;
        }
        assert_eq!(ids(&user.pop(9, LONG, NONE).await), ["before", "after", "restarted"]);
        let seen = cluster.dsctl(&["doctor", "cluster", "redis"]).await;
        assert_eq!(seen.code, 0, "{seen:?}");
    }
}
