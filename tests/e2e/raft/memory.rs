//! Nodes with a small memory budget. `tests/suites/rigs/memory.py` uses containers to check that
//! nodes stay within their budget.

use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{LockReply, LockRequest};
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, JobResult, Limits};
use dsync_core::{Code, Fault, lock};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::{Cluster, Plan, machines};
use futures::future::join_all;

/// A memory budget that leaves 6.4 MiB for data.
const SMALL_BUDGET: &str = "MAX_MEMORY_BYTES=16MiB";
const LEASE: Duration = Duration::from_secs(600);

pub(crate) fn small_queue_plan(size: usize) -> Plan {
    Plan {
        size,
        role: Some(Role::Queue),
        lines: format!("STORE=raft\n{SMALL_BUDGET}"),
        ..Plan::default()
    }
}

/// Pushes 100 kB jobs until one is refused. Returns the number of accepted jobs and the refusal.
pub(crate) async fn fill_backlog(cluster: &Cluster) -> (u64, Fault) {
    let queue = QueueTestClient::new(cluster.client("producer"), "backlog");
    let mut count = 0;
    let mut refused = None;
    while refused.is_none() && count < 1_000 {
        let push = Command::push(vec![job(&count.to_string(), vec![7; 100_000])]);
        refused = queue.try_execute(push, Duration::ZERO, None).await.err();
        count += u64::from(refused.is_none());
    }
    (count, refused.unwrap())
}

async fn drain(cluster: &Cluster) -> u64 {
    let queue = QueueTestClient::new(cluster.client("consumer"), "backlog");
    let mut count = 0;
    loop {
        let jobs = queue.pop(100, LEASE, Duration::ZERO).await;
        if jobs.is_empty() {
            return count;
        }
        queue.ack(receipts(&jobs)).await;
        count += u64::try_from(jobs.len()).unwrap();
    }
}

async fn wait_for_memory_finding(cluster: &Cluster, node: &str, status: &str) {
    let wanted = ("DS-RAFT-018".to_owned(), status.to_owned(), node.to_owned());
    let look = async || {
        Diagnosis::of(&cluster.endpoints()).await.findings().contains(&wanted).then_some(())
    };
    cluster.wait_until("the doctor to name the node", look).await;
}

#[tokio::test]
async fn full_memory_refuses_pushes_and_accepted_jobs_survive_a_crash() {
    let mut cluster = Cluster::start_plan(small_queue_plan(3)).await;
    let (count, refused) = fill_backlog(&cluster).await;
    assert!((50..80).contains(&count), "{count}: {refused:?}");
    assert_eq!(refused.code, Code::LimitReached);
    assert!(refused.message.starts_with("the memory of the nodes is full"), "{refused}");
    wait_for_memory_finding(&cluster, "node-queue-1", "fail").await;
    cluster.kill_all();
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    assert_eq!(drain(&cluster).await, count);
    let push =
        async || (cluster.dsctl(&["queue", "push", "backlog", "x"]).await.code == 0).then_some(());
    cluster.wait_until("room", push).await;
}

#[tokio::test]
async fn the_budget_of_the_majority_applies_and_a_smaller_node_is_reported() {
    let mut cluster = Cluster::prepare(small_queue_plan(3));
    cluster.node(0).edit_env_file(SMALL_BUDGET, "MAX_MEMORY_BYTES=4MiB");
    cluster.node(2).edit_env_file(SMALL_BUDGET, "MAX_MEMORY_BYTES=4GiB");
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    let queue = QueueTestClient::new(cluster.client("producer"), "other");
    queue.create([job("a", vec![7; 450_000])]).await;
    queue.create([job("b", vec![7; 450_000])]).await;
    wait_for_memory_finding(&cluster, "node-queue-1", "warn").await;
    let (count, _) = fill_backlog(&cluster).await;
    assert!((40..80).contains(&count), "{count}");
    wait_for_memory_finding(&cluster, "node-queue-1", "fail").await;
}

#[tokio::test]
async fn a_full_queue_does_not_block_locks_or_the_cache_in_the_same_process() {
    let cluster = machines::start(1, SMALL_BUDGET).await;
    let log = cluster.nodes.first().unwrap().logged();
    assert!(log.contains("the memory budget is 16 MiB, set by MAX_MEMORY_BYTES"), "{log}");
    let (count, refused) = fill_backlog(&cluster).await;
    assert!((20..40).contains(&count), "{count}: {refused:?}");
    cluster.dsctl(&["lock", "acquire", "a", "--ttl", "1h"]).await.expect(0);
    cluster.dsctl(&["cache", "set", "a", "a"]).await.expect(0);
}

#[tokio::test]
async fn a_restore_changes_nothing_if_one_role_lacks_memory() {
    let cluster = machines::start(1, "MAX_MEMORY_BYTES=48MiB").await;
    let acquired = cluster.dsctl(&["lock", "acquire", "saved", "--ttl", "1h", "-o", "json"]).await;
    fill_backlog(&cluster).await;
    let file = cluster.folder().join("all.backup").display().to_string();
    cluster.dsctl(&["backup", &file]).await.expect(0);
    let token = acquired.ok().get("token").unwrap().to_string();
    cluster
        .dsctl(&["lock", "release", "saved", "--token", token.trim_matches('"')])
        .await
        .expect(0);
    let refused = cluster.dsctl(&["restore", &file, "--yes"]).await;
    assert!(refused.expect(69).stderr.contains("nothing was restored"), "{refused}");
    let locks = cluster.dsctl(&["lock", "list", "-o", "plain"]).await;
    assert!(!locks.expect(0).stdout.contains("saved"), "{locks}");
}

#[tokio::test]
async fn pushes_are_accepted_again_once_deduplication_entries_expire() {
    let lines = "STORE=raft\nMAX_MEMORY_BYTES=1MiB".to_owned();
    let cluster = Cluster::start_plan(Plan { lines, ..small_queue_plan(1) }).await;
    let queue = QueueTestClient::new(cluster.client("producer"), "nightly");
    queue.set_limits(Limits { dedup_ms: 16_000, ..Limits::default() }).await;
    for round in 0.. {
        let jobs = (0..100).map(|number| job(&format!("{round}-{number}"), "x")).collect();
        if queue.try_execute(Command::push(jobs), Duration::ZERO, None).await.is_err() {
            break;
        }
        queue.ack(receipts(&queue.pop(100, LEASE, Duration::ZERO).await)).await;
    }
    let push =
        async || (cluster.dsctl(&["queue", "push", "nightly", "x"]).await.code == 0).then_some(());
    cluster.wait_until("room", push).await;
}

/// Compared with a 512 MiB node, the locks get an eighth of the memory, and the test sends a tenth
/// of the requests whose replies such a node remembers.
#[tokio::test]
async fn polling_a_semaphore_does_not_exhaust_memory_for_other_locks() {
    let cluster = machines::start(1, "MAX_MEMORY_BYTES=80MiB").await;
    let client = cluster.client("poller");
    let try_take = async |number: u128| {
        let name = |text: &str| Name::parse("name", text).unwrap();
        let command = lock::Command::from(lock::Acquire {
            waiting_ttl_ms: 600_000,
            ..lock::Acquire::new(
                vec![lock::LockSpec {
                    lock: name("pool"),
                    mode: lock::Mode::Permits { take: 1, of: 16 },
                }],
                lock::Requester::Take {
                    session: Some(lock::NewSession {
                        owner: name(&format!("worker-{number}@example.org")),
                        meta: String::new(),
                        ttl_ms: 600_000,
                    }),
                    line: Vec::new(),
                    self_renewing: false,
                },
            )
        });
        let request = lock::Request {
            key: lock::RequestKey::Detached(number),
            first_outstanding: 0,
            command,
        };
        client.lock(LockRequest::Do(request), CallOptions::default()).await.unwrap().result.unwrap()
    };
    for round in 0..100 {
        join_all((1..=100).map(|number| try_take(round * 100 + number))).await;
    }
    cluster.dsctl(&["lock", "acquire", "other"]).await.expect(0);
    let repeated = try_take(9_999).await;
    assert!(
        matches!(&repeated, LockReply::Outcome(lock::Outcome::WouldBlock { holders, .. }) if holders.len() == 16),
        "{repeated:?}"
    );
}

#[tokio::test]
async fn a_backup_that_fills_memory_restores_only_into_an_empty_cluster() {
    let full = Cluster::start_plan(small_queue_plan(1)).await;
    let (count, _) = fill_backlog(&full).await;
    let file = full.folder().join("backup").display().to_string();
    full.dsctl(&["raft", "snapshot", "save", &file]).await.expect(0);
    let restore = ["raft", "snapshot", "restore", &file, "--yes"];
    let refused = full.dsctl(&restore).await;
    assert!(
        refused.expect(69).stderr.contains("not have enough memory for this restore"),
        "{refused}"
    );
    assert_eq!(drain(&full).await, count);
    let empty = Cluster::start_plan(small_queue_plan(1)).await;
    empty.dsctl(&restore).await.expect(0);
    assert_eq!(drain(&empty).await, count);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_cluster_that_is_full_of_results_restores_its_own_backup() {
        let cluster = machines::start(1, "MAX_MEMORY_BYTES=48MiB").await;
        let queue = QueueTestClient::new(cluster.client("worker"), "tasks");
        let mut leased = Vec::new();
        for number in 0..150 {
            queue.create([job(&number.to_string(), "x")]).await;
            leased.push(queue.pop_one(LEASE, Duration::ZERO).await.receipt);
        }
        // All results arrive in a burst, so that the backup usually begins before they are trimmed.
        for receipt in leased {
            queue.settle(Command::ack_with_result(receipt, JobResult(vec![b'r'; 60_000]))).await;
        }
        let file = cluster.folder().join("all.backup").display().to_string();
        cluster.dsctl(&["backup", &file]).await.expect(0);
        queue.create([job("later", "x")]).await;
        cluster.dsctl(&["restore", &file, "--yes"]).await.expect(0);
        assert_eq!(queue.counts().await, [0; 4]);
        for id in ["90", "149"] {
            cluster.dsctl(&["queue", "job", "wait", "tasks", id]).await.expect(0);
        }
    }
}
