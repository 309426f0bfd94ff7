//! Tests Redis topologies and their failures: Sentinel, Redis Cluster, durability levels, and nodes
//! that are configured with different servers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::api::Durability;
use dsync_core::Code;
use dsync_core::node::Role;
use dsync_core::queue::{Command, Outcome, Pushed, Settled, State};
use dsync_harness::jobs::test_client::{ids, job};
use dsync_harness::jobs::{QueueTestClient, ring, wait_for_ring};
use dsync_harness::load::jobs::{Load, Mix};
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::redis_sets::{Shards, Watched, connected_replica_count, replica_of};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};
use dsync_harness::timeouts::assert_within;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

pub(super) const LONG: Duration = Duration::from_secs(600);
pub(super) const SOON: Duration = Duration::from_secs(15);
pub(super) const NONE: Duration = Duration::ZERO;

pub(super) fn redis_settings(redis: &Redis) -> String {
    format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port())
}

pub(super) fn prepare(size: usize, lines: String) -> Cluster {
    Cluster::prepare(Plan { role: Some(Role::Queue), size, lines, ..Plan::default() })
}

pub(super) async fn start(size: usize, lines: String) -> Cluster {
    let mut cluster = prepare(size, lines);
    cluster.spawn_all().await;
    wait_for_ring(&cluster, size).await;
    cluster
}

pub(super) fn queue_client(cluster: &Cluster, queue: &str) -> QueueTestClient {
    QueueTestClient::new(cluster.client("hand"), queue)
}

pub(super) fn queue_client_at(cluster: &Cluster, node: usize, queue: &str) -> QueueTestClient {
    let listen = cluster.nodes[node].listen.clone();
    QueueTestClient::new(client_of(vec![listen], "hand"), queue)
}

async fn push_with_durability(
    hand: &QueueTestClient,
    id: &str,
    wanted: Durability,
) -> Result<(Outcome, Durability), dsync_core::Fault> {
    hand.try_execute(Command::push(vec![job(id, "")]), NONE, Some(wanted)).await
}

fn created_outcome() -> Outcome {
    Outcome::Pushed(vec![Pushed::Created])
}

/// The jobs that were confirmed as replicated, and the longest gap between two confirmations.
#[derive(Default)]
struct Confirmations {
    safe: Mutex<BTreeSet<String>>,
    gap: Mutex<Duration>,
    stop: AtomicBool,
}

/// Pushes jobs one after another, retrying each until it is confirmed to be on a replica.
async fn produce(hand: QueueTestClient, number: usize, told: Arc<Confirmations>) {
    let mut last = Instant::now();
    let mut count = 0;
    while !told.stop.load(Ordering::Relaxed) {
        let id = format!("{number}-{count}");
        match push_with_durability(&hand, &id, Durability::Replica).await {
            Ok((Outcome::Pushed(_), Durability::Replica)) => {
                let mut gap = told.gap.lock();
                *gap = last.elapsed().max(*gap);
                last = Instant::now();
                told.safe.lock().insert(id);
                count += 1;
            }
            // The reply reports a lower durability than a replica, so push the job again.
            Ok(_) => {}
            Err(fault) => assert!(fault.retryable, "{fault:?}"),
        }
        sleep(Duration::from_millis(5)).await;
    }
}

async fn info(client: &dsync::Client, node: &str) -> Option<dsync::api::NodeInfo> {
    use dsync::api::{AdminReply, AdminRequest};
    let options =
        dsync::CallOptions { target: Some(node.to_owned()), ..dsync::CallOptions::default() };
    let answer = client.admin(AdminRequest::NodeInfo, options).await.ok()?.result.ok()?;
    let AdminReply::Node(info) = answer else { panic!("answered {answer:?}") };
    Some(*info)
}

/// Runs two failovers under load. No job that was confirmed as replicated may be lost.
#[tokio::test]
async fn sentinel_fails_over_and_nothing_replicated_is_lost() {
    let mut watched = Watched::start().await;
    let cluster = start(3, watched.env_lines()).await;
    let told = Arc::<Confirmations>::default();
    let producers: Vec<_> = (0..4)
        .map(|number| {
            tokio::spawn(produce(queue_client(&cluster, "safe"), number, Arc::clone(&told)))
        })
        .collect();
    for _ in 0..2 {
        sleep(Duration::from_secs(2)).await;
        let old = watched.master().unwrap();
        let before = told.safe.lock().len();
        watched.kill9(old);
        cluster
            .wait_until("writes to go on by themselves", async || {
                (told.safe.lock().len() > before + 50).then_some(())
            })
            .await;
        assert_ne!(watched.master(), Some(old));
        watched.restart(old).await;
        cluster
            .wait_until("the old master to follow", async || {
                let master = watched.servers.get(watched.master()?)?;
                (connected_replica_count(master.port()) == 2).then_some(())
            })
            .await;
    }
    told.stop.store(true, Ordering::Relaxed);
    for producer in producers {
        producer.await.unwrap();
    }
    let safe = told.safe.lock().clone();
    let gap = *told.gap.lock();
    println!("{} jobs on a replica, {gap:?} without a word at most", safe.len());
    let hand = queue_client(&cluster, "safe");
    let mut found = BTreeSet::new();
    loop {
        let taken = hand.pop(1_000, LONG, NONE).await;
        if taken.is_empty() {
            break;
        }
        found.extend(taken.iter().map(|job| job.receipt.id.to_string()));
    }
    let lost: Vec<&String> = safe.difference(&found).collect();
    assert!(safe.len() > 100 && lost.is_empty(), "lost of {}: {lost:?}", safe.len());
    hand.assert_audit_passes().await;
}

/// Spreads queues over many slots, and then kills and restarts one of the three masters.
#[tokio::test]
async fn jobs_survive_the_restart_of_a_redis_cluster_master() {
    let mut shards = Shards::start().await;
    let cluster = start(3, shards.env_lines()).await;
    let names: Vec<String> = (0..12).map(|number| format!("q-{number}")).collect();
    let mut slots = BTreeSet::new();
    for name in &names {
        let partition = dsync_core::queue::partition_of(queue_client(&cluster, name).queue());
        slots.insert(partition);
        queue_client_at(&cluster, 0, name).create([job("a", name.as_str()), job("b", "")]).await;
    }
    assert!(slots.len() > 6, "{slots:?}");
    let held = join_all(names.iter().map(|name| {
        let hand = queue_client_at(&cluster, 1, name);
        async move { hand.pop_one(LONG, NONE).await }
    }))
    .await;
    shards.servers[1].kill9();
    sleep(Duration::from_secs(4)).await;
    shards.servers[1].restart().await;
    shards.wait().await;
    let begun = Instant::now();
    for (name, held) in names.iter().zip(held) {
        assert_eq!(held.payload, name.as_bytes());
        let hand = queue_client_at(&cluster, 2, name);
        assert_eq!(hand.ack(vec![held.receipt]).await, [Settled::Done], "{name}");
        let taken = hand.pop(9, LONG, NONE).await;
        assert_eq!(ids(&taken), ["b"], "{name}");
        hand.assert_audit_passes().await;
    }
    assert_within(begun.elapsed(), Duration::from_secs(15));
    // A push at one node wakes a consumer that waits at another, whichever shard has the queue.
    let waiter = queue_client_at(&cluster, 0, "q-0");
    let waiting = tokio::spawn(async move { waiter.pop_one(LONG, SOON).await });
    sleep(Duration::from_millis(500)).await;
    queue_client_at(&cluster, 2, "q-0").create([job("c", "")]).await;
    assert_eq!(waiting.await.unwrap().receipt.id.as_str(), "c");
    let fault = push_with_durability(&queue_client(&cluster, "q-1"), "x", Durability::Replica)
        .await
        .unwrap_err();
    assert!(fault.message.contains("Redis Cluster"), "{fault:?}");
}

mod long {
    use super::*;

    /// While a slot migrates, its keys are split between two servers. The queue pauses, but loses
    /// nothing.
    #[tokio::test]
    async fn no_job_is_lost_when_redis_cluster_slots_move_under_load() {
        let shards = Shards::start().await;
        let cluster = start(2, shards.env_lines()).await;
        let user = queue_client(&cluster, "moves");
        let mix = Mix {
            producers: 3,
            consumers: 3,
            jobs: 3_000,
            rough: false,
            pause: Duration::from_millis(6),
        };
        let load = Load::start(|name| cluster.client(name), user.queue(), 5, mix);
        let key =
            format!("dsync:{{p{:03}}}:moves:c", dsync_core::queue::partition_of(user.queue()));
        while !load.all_pushed() {
            sleep(Duration::from_millis(400)).await;
            shards.move_slot(&key).await;
        }
        println!("{:?}", load.finish_and_check(&cluster.client("judge"), user.queue(), true).await);
        user.assert_audit_passes().await;
    }

    #[tokio::test]
    async fn a_push_reports_its_durability_or_is_rejected_if_unattainable() {
        let always = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let cluster = start(1, redis_settings(&always)).await;
        let user = queue_client(&cluster, "q");
        let done = push_with_durability(&user, "a", Durability::Fsync).await;
        assert_eq!(done, Ok((created_outcome(), Durability::Fsync)));
        let plain = user.try_execute(Command::push(vec![job("b", "")]), NONE, None).await;
        assert_eq!(
            plain,
            Ok((created_outcome(), Durability::Fsync)),
            "as safe as the server makes it"
        );
        let fault = push_with_durability(&user, "c", Durability::Replica).await.unwrap_err();
        assert_eq!(fault.code, Code::InvalidArgument);
        assert!(
            fault.message.contains("durability replica: this Redis has no replica"),
            "{fault:?}"
        );
        let fault = push_with_durability(&user, "c", Durability::Quorum).await.unwrap_err();
        assert!(fault.message.contains("only STORE=raft"), "{fault:?}");
        assert_eq!(user.show("c").await, None, "what was refused is not there");

        let args = ["--appendonly", "yes", "--appendfsync", "everysec"].map(str::to_owned).to_vec();
        let everysec = Redis::start(RedisPlan { args, ..RedisPlan::default() }).await;
        let cluster = start(1, redis_settings(&everysec)).await;
        let user = queue_client(&cluster, "q");
        let done = push_with_durability(&user, "a", Durability::Memory).await.unwrap();
        assert_eq!(done.1, Durability::Memory);
        assert_eq!(user.ids(State::Ready).await, ["a"]);
    }

    /// A running node notices replicas that are added or removed, and a changed fsync policy.
    #[tokio::test]
    async fn available_durability_follows_changes_to_replicas_and_fsync_policy() {
        let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let cluster = start(1, redis_settings(&redis)).await;
        let user = queue_client(&cluster, "q");
        let refused = push_with_durability(&user, "a", Durability::Replica).await;
        assert!(refused.is_err(), "{refused:?}");
        let replica = Redis::start(replica_of(redis.port())).await;
        cluster
            .wait_until("a push that is on the replica", async || {
                let done = push_with_durability(&user, "a", Durability::Replica).await.ok()?;
                (done.1 == Durability::Replica).then_some(())
            })
            .await;
        drop(replica);
        let begun = Instant::now();
        let done = push_with_durability(&user, "b", Durability::Replica).await;
        assert!(!matches!(done, Ok((_, Durability::Replica))), "there is none: {done:?}");
        assert_within(begun.elapsed(), Duration::from_secs(10));
        let mut connection = redis.connection();
        let mut set = redis::cmd("CONFIG");
        set.arg("SET").arg("appendfsync").arg("no").query::<()>(&mut connection).unwrap();
        cluster
            .wait_until("the node to promise no more than there is", async || {
                let refused = push_with_durability(&user, "c", Durability::Fsync).await.is_err();
                refused.then_some(())
            })
            .await;
    }

    /// A connected but unresponsive replica delays only the pushes that ask for replica durability.
    #[tokio::test]
    async fn a_frozen_replica_delays_only_pushes_that_wait_for_it() {
        let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let replica = Redis::start(replica_of(redis.port())).await;
        let cluster = start(1, redis_settings(&redis)).await;
        let user = queue_client(&cluster, "plain");
        cluster
            .wait_until("the replica to be in step", async || {
                (connected_replica_count(redis.port()) == 1).then_some(())
            })
            .await;
        let done = push_with_durability(&user, "a", Durability::Replica).await;
        assert_eq!(done, Ok((created_outcome(), Durability::Replica)));
        replica.suspend();
        let safely = (0..8).map(|number| {
            let user = queue_client(&cluster, &format!("safe-{number}"));
            tokio::spawn(async move { push_with_durability(&user, "a", Durability::Replica).await })
        });
        let safely: Vec<_> = safely.collect();
        for number in 0..40 {
            let begun = Instant::now();
            user.create([job(&number.to_string(), "")]).await;
            let taken = user.pop_one(LONG, NONE).await;
            assert_eq!(user.ack(vec![taken.receipt]).await, [Settled::Done]);
            assert_within(begun.elapsed(), Duration::from_secs(3));
            sleep(Duration::from_millis(200)).await;
        }
        for done in join_all(safely).await {
            match done.unwrap() {
                Ok((_, reached)) => assert_eq!(reached, Durability::Fsync, "and no more is said"),
                Err(fault) => assert!(fault.retryable, "{fault:?}"),
            }
        }
        let log = cluster.nodes.first().unwrap().logged();
        assert!(!log.contains("broke"), "the node's connection goes on:\n{log}");
        replica.resume();
    }

    /// One of two nodes points at another Redis. Both report the mismatch, and no job goes to the
    /// wrong store.
    #[tokio::test]
    async fn nodes_on_different_redis_servers_report_it_and_reject_jobs() {
        let (here, there) =
            (Redis::start(RedisPlan::default()).await, Redis::start(RedisPlan::default()).await);
        let mut cluster = prepare(2, redis_settings(&here));
        let port = |redis: &Redis| format!("REDIS_PORT={}\n", redis.port());
        cluster.node(1).edit_env_file(&port(&here), &port(&there));
        cluster.spawn_all().await;
        wait_for_ring(&cluster, 1).await;
        for (node, other) in [(0, 1), (1, 0)] {
            let target = &cluster.nodes[node].name;
            let listen = cluster.nodes[node].listen.clone();
            let problems = cluster
                .wait_until("the node to say so", async || {
                    let info = info(&client_of(vec![listen.clone()], "info"), target).await?;
                    (!info.problems.is_empty()).then_some(info)
                })
                .await;
            let said = problems.problems.join("; ");
            let other = &cluster.nodes[other];
            assert!(said.contains(&other.name) && said.contains("another store"), "{said}");
            let ours = problems.cluster.unwrap().to_string();
            let theirs = info(&client_of(vec![other.listen.clone()], "info"), &other.name).await;
            let theirs = theirs.unwrap().cluster.unwrap().to_string();
            assert!(said.contains(&ours) && said.contains(&theirs), "{said}");
            assert!(cluster.nodes[node].logged().contains("another store"));
        }
        // Neither node has a majority, and workers at the other one would never see the job.
        for node in 0..2 {
            let push = Command::push(vec![job("a", "")]);
            let fault = queue_client_at(&cluster, node, "q-0")
                .try_execute(push, NONE, None)
                .await
                .unwrap_err();
            assert!(fault.message.contains("serves no jobs"), "{fault:?}");
            assert_eq!(fault.effect, dsync_core::Effect::None);
        }
        // A client that has connected to one of the nodes rejects the other.
        let both = queue_client(&cluster, "q-0");
        let met = ring(both.client()).await.unwrap().members.first().unwrap().node.clone();
        let at = cluster.nodes.iter().position(|node| node.name == met).unwrap();
        let ours = info(both.client(), &met).await.unwrap().cluster.unwrap();
        let other = queue_client_at(&cluster, 1 - at, "q-0");
        let pinned = other.client().clone().expect_cluster(Role::Queue, ours);
        let fault = QueueTestClient::new(pinned, "q-0")
            .try_execute(Command::Resume, NONE, None)
            .await
            .unwrap_err();
        assert_eq!(fault.code, Code::WrongCluster, "{fault:?}");
        cluster.node(at).kill();
        // Wait until the client has noticed the kill. Otherwise it would use the broken connection.
        sleep(Duration::from_millis(500)).await;
        let fault = both.try_execute(Command::Resume, NONE, None).await.unwrap_err();
        assert!(fault.message.contains("belongs to cluster"), "{fault:?}");
        assert_eq!(fault.effect, dsync_core::Effect::None);
        // Once the other node is stopped, the remaining one serves without a restart.
        queue_client_at(&cluster, 1 - at, "q-0").create([job("a", "")]).await;
    }
}
