//! Tests that the queue state on Raft is identical on all nodes, and complete in snapshots and
//! backups.

use std::time::Duration;

use dsd::raft::EngineOptions;
use dsync::api::RaftStatus;
use dsync_core::node::Role;
use dsync_core::queue::{
    Command, JobView, NewJob, PAYLOAD_MAX, Pushed, Receipt, Settled, State, Totals,
};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{ids, job, receipts};
use dsync_harness::load::jobs::{Load, Mix};
use dsync_harness::process::local::{Local, common_state_hash, wait_until};
use dsync_harness::process::{Cluster, Plan};
use tokio::time::sleep;

const LONG: Duration = Duration::from_secs(3_600);
const NONE: Duration = Duration::ZERO;
/// Number of log entries between two snapshots.
const EVERY: u64 = 40;

async fn start_processes() -> Cluster {
    let lines = "STORE=raft\n".to_owned();
    Cluster::start_plan(Plan { role: Some(Role::Queue), lines, ..Plan::default() }).await
}

async fn wait_for_same_state(cluster: &Cluster) -> u64 {
    cluster
        .wait_until("one state on all nodes", async || {
            let views: Option<Vec<RaftStatus>> = cluster.raft().await.into_iter().collect();
            common_state_hash(&views?)
        })
        .await
}

/// Starts in-process nodes, because `dsd` has no setting for a snapshot every 40 entries.
async fn start() -> Local {
    Local::start(Role::Queue, EngineOptions { snapshot_every: EVERY, ..EngineOptions::default() })
        .await
}

/// Appends, one at a time, far more entries than the log keeps after a snapshot.
async fn append_many_entries(local: &Local) {
    let client = QueueTestClient::new(local.client(), "history");
    for number in 0..EVERY {
        client.create([job(&format!("h-{}-{number}", rand::random::<u32>()), "h")]).await;
        let taken = client.pop_one(LONG, NONE).await;
        assert_eq!(client.ack(vec![taken.receipt]).await, [Settled::Done]);
    }
}

/// Creates jobs in every state. Returns the receipts of a leased job and of an acknowledged job.
async fn create_jobs_in_every_state(client: &QueueTestClient) -> (Receipt, Receipt) {
    let large: Vec<u8> = (0..=u8::MAX).cycle().take(PAYLOAD_MAX).collect();
    client.create([job("done", ""), job("leased", "l"), job("bad", "b")]).await;
    let done = client.pop_one(LONG, NONE).await.receipt;
    assert_eq!(client.ack(vec![done.clone()]).await, [Settled::Done]);
    let leased = client.pop_one(LONG, NONE).await.receipt;
    let bad = client.pop_one(LONG, NONE).await.receipt;
    let reject = Command::Reject { receipts: vec![bad], error: "never".to_owned() };
    assert_eq!(client.settle(reject).await, [Settled::Dead]);
    client.create([NewJob { delay_ms: 3_600_000, ..job("later", "z") }]).await;
    for number in 0..5 {
        client
            .create([NewJob { priority: number % 3, ..job(&format!("r{number}"), large.clone()) }])
            .await;
    }
    (leased, done)
}

/// Returns the jobs and totals of a queue, with the fields that change over time set to zero.
async fn observable_state(client: &QueueTestClient) -> (Vec<JobView>, Totals) {
    let mut all = Vec::new();
    for state in [State::Ready, State::Delayed, State::Leased, State::Dead] {
        let jobs = client.peek(state, 0, 100).await.0;
        all.extend(jobs.into_iter().map(|job| JobView { age_ms: 0, time_ms: 0, ..job }));
    }
    (all, client.stats().await.totals)
}

/// Checks that a leader that was restored from a snapshot has the full state and keeps serving.
async fn assert_serves_restored_state(client: &QueueTestClient, leased: &Receipt, done: &Receipt) {
    client.assert_audit_passes().await;
    let taken = client.pop(1, LONG, NONE).await;
    assert_eq!(ids(&taken), ["r2"], "the highest priority");
    assert!(taken[0].payload.len() == PAYLOAD_MAX && taken[0].payload[255] == 255);
    assert!(taken[0].receipt.token > leased.token, "tokens go on rising");
    let release = Command::Release { receipts: vec![taken[0].receipt.clone()] };
    assert_eq!(client.settle(release).await, [Settled::Done]);
    let extend = Command::Extend { receipts: vec![leased.clone()], lease_ms: 3_600_000 };
    assert_eq!(client.settle(extend).await, [Settled::Done], "the lease goes on");
    assert_eq!(client.ack(vec![done.clone()]).await, [Settled::Done], "as before");
    let again = client.push([job("done", "")]).await;
    assert_eq!(again, [Pushed::Duplicate { state: State::Done }], "the window is kept");
}

/// `dsctl raft snapshot restore` brings back the saved state, and discards later changes.
#[tokio::test]
async fn restoring_a_backup_returns_queues_to_the_saved_state() {
    let cluster = start_processes().await;
    let client = QueueTestClient::new(cluster.client("hand"), "q");
    let (leased, _) = create_jobs_in_every_state(&client).await;
    let file = cluster.folder().join("backup");
    let file = file.to_str().unwrap();
    cluster.dsctl(&["raft", "snapshot", "save", file]).await.expect(0);
    let kept = observable_state(&client).await;
    client.create([job("new", "")]).await;
    assert_eq!(client.ack(vec![leased.clone()]).await, [Settled::Done]);
    let later = client.pop(3, LONG, NONE).await;
    assert_eq!(client.execute_move(Command::PurgeDead { ids: Vec::new(), max: 9 }).await, 1);
    client.at("other").create([job("x", "")]).await;
    cluster.dsctl(&["raft", "snapshot", "restore", file, "--yes"]).await.expect(0);
    assert_eq!(observable_state(&client).await, kept);
    assert_eq!(client.at("other").try_stats().await, None, "it came later");
    let settled = client.ack(receipts(&later)).await;
    assert!(!settled.is_empty() && settled.iter().all(|one| *one == Settled::Stale), "{settled:?}");
    let taken = client.pop_one(LONG, NONE).await;
    let largest = later.iter().map(|job| job.receipt.token).max().unwrap();
    assert!(taken.receipt.token > largest, "no token comes twice");
    assert_eq!(client.ack(vec![leased]).await, [Settled::Done], "it was leased in the backup");
    client.assert_audit_passes().await;
    wait_for_same_state(&cluster).await;
}

mod long {
    use super::*;

    /// After a mixed load during which a follower is killed, all nodes have the same state.
    #[tokio::test]
    async fn all_nodes_have_the_same_state_after_load() {
        let mut cluster = start_processes().await;
        let before = wait_for_same_state(&cluster).await;
        let queue = dsync_core::protocol::name::Name::parse("queue", "orders").unwrap();
        let pause = Duration::from_millis(5);
        let mix = Mix { producers: 4, consumers: 6, jobs: 3_000, rough: true, pause };
        let load = Load::start(|name| cluster.client(name), &queue, 11, mix);
        sleep(Duration::from_millis(800)).await;
        let follower = (cluster.wait_for_leader().await.at + 1) % 3;
        cluster.node(follower).kill();
        sleep(Duration::from_millis(800)).await;
        cluster.spawn_all().await;
        let found = load.finish_and_check(&cluster.client("judge"), &queue, true).await;
        let hash = wait_for_same_state(&cluster).await;
        println!("{} jobs, state {hash:016x}", found.pushed);
        assert_ne!(hash, before);
        cluster.kill_all();
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        wait_for_same_state(&cluster).await;
        QueueTestClient::new(cluster.client("audit"), "orders").assert_audit_passes().await;
    }

    /// One node falls so far behind that it needs a snapshot, and another one is wiped.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_restored_from_a_snapshot_has_every_job() {
        let mut local = start().await;
        let client = QueueTestClient::new(local.client(), "q");
        let behind = (local.leader().await + 1) % 3;
        let last = local.status(behind).await.unwrap().last_log_index;
        local.stop(behind).await;
        let (leased, done) = create_jobs_in_every_state(&client).await;
        append_many_entries(&local).await;
        let before = observable_state(&client).await;
        assert_eq!(before.0.len(), 8);
        let leader = local.leader().await;
        wait_until("the log to be purged", async || {
            local.status(leader).await.filter(|view| view.purged > last)
        })
        .await;
        local.run(behind).await;
        let views = local.wait_for_convergence().await;
        assert!(
            views[behind].snapshot > last && views[behind].purged > last,
            "{:?}",
            views[behind]
        );
        local.transfer_leadership_to(behind).await;
        assert_eq!(observable_state(&client).await, before);
        assert_serves_restored_state(&client, &leased, &done).await;

        let wiped = (behind + 1) % 3;
        let old = local.status(wiped).await.unwrap().id;
        local.stop(wiped).await;
        local.wipe(wiped);
        append_many_entries(&local).await;
        let before = observable_state(&client).await;
        local.run(wiped).await;
        wait_until("the wiped node to vote again", async || {
            let view = local.status(local.leader().await).await?;
            let clean = view.voters.len() == 3 && view.learners.is_empty() && !view.joint;
            (clean && view.voters.iter().all(|(_, _, id)| *id != old)).then_some(())
        })
        .await;
        local.wait_for_convergence().await;
        local.transfer_leadership_to(wiped).await;
        assert_eq!(observable_state(&client).await, before);
        assert_serves_restored_state(&client, &leased, &done).await;

        // Restart all nodes, to check the state that they have on disk.
        for at in 0..3 {
            local.stop(at).await;
        }
        for at in 0..3 {
            local.run(at).await;
        }
        local.leader().await;
        local.wait_for_convergence().await;
        assert_serves_restored_state(&client, &leased, &done).await;
    }
}
