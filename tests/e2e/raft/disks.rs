//! Disks that are truncated, rolled back, full, hung or replaced. The nodes run in this process, on
//! loopback and with simulated disks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dsd::raft::EngineOptions;
use dsd::raft::storage::fs::{Crash, Fs, SimFs, read_all};
use dsync::CallOptions;
use dsync::api::{AdminReply, AdminRequest};

use dsync_core::node::Role;
use dsync_core::queue::{Command, Settled};
use dsync_core::{Code, Fault};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::load::holdings::{self, lock_summaries};
use dsync_harness::process::local::{Local, wait_until};
use dsync_harness::process::{Cluster, dsctl};
use serde_json::Value;

/// Long enough that no lease ends during a test.
const TTL_MS: u64 = 3_600_000;
/// Entries between two snapshots.
const SNAPSHOT_EVERY: u64 = 40;
/// Size of one chunk of an uploaded backup.
const CHUNK_BYTES: usize = 256 * 1024;

async fn start(role: Role) -> (Local, Vec<SimFs>) {
    let disks = vec![SimFs::new(), SimFs::new(), SimFs::new()];
    let engine = EngineOptions { snapshot_every: SNAPSHOT_EVERY, ..EngineOptions::default() };
    let given = disks.iter().map(|disk| -> Arc<dyn Fs> { Arc::new(disk.clone()) }).collect();
    (Local::start_on(role, engine, given).await, disks)
}

/// Stops a node cleanly, and releases its disk for the next start.
async fn stop(local: &mut Local, disks: &[SimFs], at: usize) {
    local.stop(at).await;
    disks[at].crash(Crash::Process);
}

fn newest_file(disk: &SimFs, folder: &Path) -> PathBuf {
    disk.files().into_iter().filter(|file| file.starts_with(folder)).max().unwrap()
}

/// After a clean stop, the newest log file of one node is truncated or missing. If that node
/// started, it and a lagging node could elect a leader that lacks acknowledged writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_truncated_after_a_clean_stop_prevents_startup() {
    let (mut local, disks) = start(Role::Lock).await;
    let leader = local.leader().await;
    let cut = (leader + 1) % 3;
    let behind = (leader + 2) % 3;
    stop(&mut local, &disks, behind).await;
    let client = local.client();
    let session = holdings::open(&client, "holder", TTL_MS).await;
    holdings::acquire_many_locks(&client, session, "kept", 25).await;
    let held = lock_summaries(&client).await;
    for at in [cut, leader] {
        stop(&mut local, &disks, at).await;
    }
    let file = newest_file(&disks[cut], &local.folder(cut).join("log"));
    let good = read_all(&disks[cut], &file).unwrap();
    let used = good.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for length in [Some(used / 2), Some(used - 1), None] {
        match length {
            Some(length) => disks[cut].overwrite_file(&file, &good[..length]),
            None => disks[cut].remove(&file).unwrap(),
        }
        let why = local.try_run(cut).await.unwrap_err();
        disks[cut].crash(Crash::Process);
        assert!(why.contains(&file.parent().unwrap().display().to_string()), "{length:?}: {why}");
        assert!(why.contains("If the other nodes have a leader"), "{length:?}: {why}");
    }
    disks[cut].overwrite_file(&file, &good);
    for at in [cut, behind] {
        local.run(at).await;
    }
    local.leader().await;
    assert_eq!(lock_summaries(&client).await, held);
}

/// One member is restored from a disk image while the others keep running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_restored_from_an_old_disk_image_stops_and_says_why() {
    let (mut local, disks) = start(Role::Lock).await;
    let leader = local.leader().await;
    let old = (leader + 1) % 3;
    stop(&mut local, &disks, old).await;
    let image = disks[old].image();
    local.run(old).await;
    let client = local.client();
    let session = holdings::open(&client, "holder", TTL_MS).await;
    holdings::acquire_many_locks(&client, session, "kept", 10).await;
    local.wait_for_convergence().await;
    stop(&mut local, &disks, old).await;
    disks[old].restore_image(&image);
    // Change the leader. The new leader must also know how far the member's log had reached.
    let next = (0..3).find(|at| *at != old && *at != leader).unwrap();
    local.transfer_leadership_to(next).await;
    local.run(old).await;
    let why = local.wait_for_failure(old).await;
    assert!(why.starts_with("the data of this node is an older copy: it ends at entry"), "{why}");
    disks[old].crash(Crash::Process);
    // Wipe the disk, as the error message advises.
    disks[old].wipe();
    local.run(old).await;
    local.wait_for_convergence().await;
}

/// A bit flips in the leader's snapshot, and then a wiped node needs that snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_rebuilds_a_corrupt_snapshot_for_a_wiped_node() {
    let (mut local, disks) = start(Role::Lock).await;
    let client = local.client();
    let session = holdings::open(&client, "holder", TTL_MS).await;
    holdings::acquire_many_locks(&client, session, "kept", 20).await;
    for seq in 100..100 + 3 * SNAPSHOT_EVERY {
        let request = holdings::request(session, seq, holdings::acquire("kept-0", "other", 0));
        holdings::call(&client, request).await;
    }
    let leader = local.leader().await;
    wait_until("a snapshot", async || local.status(leader).await.filter(|at| at.purged > 1)).await;
    let file = newest_file(&disks[leader], &local.folder(leader).join("snapshots"));
    disks[leader].flip_bit(&file, 30, 2).unwrap();
    let replaced = (leader + 1) % 3;
    stop(&mut local, &disks, replaced).await;
    disks[replaced].wipe();
    local.run(replaced).await;
    local.wait_for_convergence().await;
    assert_eq!(local.leader().await, leader, "it went on");
    assert_eq!(lock_summaries(&client).await.len(), 20);
}

/// A follower needs entries that the leader no longer has in memory, and that are corrupt on disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_gets_a_snapshot_for_entries_that_the_leader_cannot_read() {
    let (mut local, disks) = start(Role::Queue).await;
    let leader = local.leader().await;
    let behind = (leader + 1) % 3;
    stop(&mut local, &disks, behind).await;
    let queue = QueueTestClient::new(local.client(), "large");
    for number in 0..16 {
        queue.create([job(&number.to_string(), vec![7; 400_000])]).await;
    }
    let file = newest_file(&disks[leader], &local.folder(leader).join("log"));
    // The leader reads the first MiB before it reconnects, so it could miss damage in that part.
    disks[leader].flip_bit(&file, 1_400_000, 2).unwrap();
    local.run(behind).await;
    wait_until("a snapshot", async || local.status(behind).await.filter(|at| at.snapshot > 16))
        .await;
    // Purge the queue, because convergence compares state hashes and a large state has none.
    assert_eq!(queue.execute_move(Command::Purge).await, 16);
    local.wait_for_convergence().await;
    assert_eq!(local.leader().await, leader, "it went on");
}

/// No node stops, and the leader reports the hung disk in its status.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_reports_its_hung_disk() {
    let (local, disks) = start(Role::Lock).await;
    let leader = local.leader().await;
    disks[leader].set_sync_delay(Duration::from_secs(3));
    let client = local.client();
    let session = holdings::open(&client, "holder", TTL_MS).await;
    holdings::acquire_many_locks(&client, session, "kept", 1).await;
    let told = wait_until("it to be told", async || {
        let view = local.status(leader).await?;
        view.problems.into_iter().find(|why| why.starts_with("its disk hangs"))
    })
    .await;
    assert!(told.contains("has not finished after"), "{told}");
    disks[leader].set_sync_delay(Duration::ZERO);
}

/// Pushes are refused while there is still room to log pops and acks, and are accepted again once
/// the queue has drained.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nearly_full_disks_refuse_pushes_but_allow_draining() {
    let (local, disks) = start(Role::Queue).await;
    for disk in &disks {
        disk.set_capacity(100 << 20);
    }
    let user = QueueTestClient::new(local.client(), "backlog");
    let large = vec![7_u8; 60_000];
    let mut pushed = 0;
    let refused = loop {
        let jobs = (0..12).map(|n| job(&format!("j{pushed}-{n}"), large.clone())).collect();
        match user.try_execute(Command::push(jobs), Duration::ZERO, None).await {
            Ok(_) => pushed += 1,
            Err(fault) => break fault,
        }
        assert!(pushed < 130, "90 MB on disks of 100 MB");
    };
    assert_eq!(refused.code, Code::LimitReached, "{refused}");
    assert!(refused.message.contains("nearly full"), "{refused}");
    let refused = upload_backup_chunk(&local, 0).await.unwrap_err();
    assert!(refused.message.contains("nearly full"), "a restore would end them: {refused}");
    let mut taken = 0;
    while taken < pushed * 12 {
        let jobs = user.pop(15, Duration::from_secs(60), Duration::ZERO).await;
        taken += jobs.len();
        let settled = user.ack(receipts(&jobs)).await;
        assert!(settled.iter().all(|one| *one == Settled::Done), "{settled:?}");
    }
    wait_until("room", async || {
        let jobs = vec![job(&format!("again-{}", rand::random::<u32>()), "x")];
        user.try_execute(Command::push(jobs), Duration::ZERO, None).await.ok()
    })
    .await;
    local.wait_for_convergence().await;
}

/// Uploads one chunk of a backup, without marking it as the last.
async fn upload_backup_chunk(local: &Local, offset: u64) -> Result<(), Fault> {
    let piece =
        AdminRequest::SnapshotWrite { id: 7, offset, data: vec![7; CHUNK_BYTES], done: false };
    let leader = Some(local.status(local.leader().await).await.unwrap().node);
    let options = CallOptions { target: leader, ..CallOptions::default() };
    local.client().admin(piece, options).await?.result.map(drop)
}

/// An unchecked backup upload would fill the disks with log entries until the nodes stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_is_refused_before_it_fills_the_disks() {
    let (local, disks) = start(Role::Queue).await;
    for disk in &disks {
        disk.set_capacity(64 << 20);
    }
    let mut offset = 0;
    let refused = loop {
        match upload_backup_chunk(&local, offset).await {
            Ok(()) => offset += u64::try_from(CHUNK_BYTES).unwrap(),
            Err(fault) => break fault,
        }
        assert!(offset < 32 << 20, "with its log and a snapshot it has more than the disks");
    };
    assert_eq!(refused.code, Code::LimitReached, "{refused}");
    assert!(offset > 1 << 20 && refused.message.contains("too full for a restore"), "{refused}");
}

/// A node that stopped on a full disk cannot be queried, so its peers must report the reason.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_report_why_a_node_stopped() {
    let (mut local, disks) = start(Role::Lock).await;
    let leader = local.leader().await;
    let full = (leader + 1) % 3;
    let address = local.status(full).await.unwrap().address;
    disks[full].limit_free_space(Some(0));
    // The node only notices the full disk when it appends to its log.
    let client = local.client();
    let (why, _) =
        tokio::join!(local.wait_for_failure(full), holdings::open(&client, "writer", TTL_MS));
    assert!(why.contains("free space on that disk"), "{why}");
    wait_until("it to be known", async || {
        let told = dial_report(&local, leader, &address).await?;
        (told.contains("it ended") && told.contains("free space")).then_some(())
    })
    .await;
}

/// After a full restart, one node finds its log damaged. Its peers must report the reason, although
/// it never came up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_report_why_a_node_failed_to_start() {
    let (mut local, disks) = start(Role::Lock).await;
    let address = local.status(2).await.unwrap().address;
    for at in 0..3 {
        stop(&mut local, &disks, at).await;
    }
    let file = newest_file(&disks[2], &local.folder(2).join("log"));
    disks[2].remove(&file).unwrap();
    for at in 0..2 {
        local.run(at).await;
    }
    let leader = local.leader().await;
    local.try_run(2).await.unwrap_err();
    wait_until("it to be known", async || {
        let told = dial_report(&local, leader, &address).await?;
        told.contains("If the other nodes have a leader").then_some(())
    })
    .await;
}

/// Asks `node` to dial `address`, and returns the details of its report.
async fn dial_report(local: &Local, node: usize, address: &str) -> Option<String> {
    let target = Some(local.status(node).await?.node);
    let options = CallOptions { target, ..CallOptions::default() };
    let request = AdminRequest::DialCheck { address: address.to_owned() };
    let answer = local.client().admin(request, options).await.ok()?.result.ok()?;
    let AdminReply::Dial(report) = answer else { return None };
    Some(report.detail)
}

/// Only one node's disk survives. Its data is saved from its files and restored into a new cluster.
#[tokio::test]
async fn a_snapshot_saved_from_a_data_directory_restores_into_a_new_cluster() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let acquire = ["lock", "acquire", "kept", "--ttl", "1h", "-o", "json"];
    let held: Value = cluster.dsctl(&acquire).await.ok();
    let last = leader.at;
    let dir = cluster.node(last).data_dir.clone();
    let file = cluster.folder().join("locks.snap");
    let dir = dir.to_str().unwrap().to_owned();
    let file = file.to_str().unwrap().to_owned();
    let save = ["raft", "snapshot", "save", "--from", &dir, &file, "-o", "json"];
    let runs = dsctl::run("127.0.0.1:1", &save[..6]).await;
    assert!(runs.expect(65).stderr.contains("stop it"), "{}", runs.stderr);
    cluster.stop_all().await;
    let saved = dsctl::run("127.0.0.1:1", &save).await.ok();
    assert_eq!(saved["role"], "lock", "{saved:#}");
    for at in 0..3 {
        cluster.node(at).wipe();
    }
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    cluster.dsctl(&["raft", "snapshot", "restore", &file, "--yes"]).await.expect(0);
    let show = cluster.dsctl(&["lock", "show", "kept", "-o", "json"]).await.ok();
    assert_eq!(show["holders"][0]["owner"], held["owner"], "{show:#}");
}

mod long {
    use super::*;

    /// A new disk fails while the log is copied to it, and is replaced again.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_wiped_again_while_catching_up_still_becomes_a_voter() {
        let (mut local, disks) = start(Role::Lock).await;
        let leader = local.leader().await;
        let replaced = (leader + 1) % 3;
        stop(&mut local, &disks, replaced).await;
        disks[replaced].wipe();
        // The slow disk lets the node become a learner, but keeps it from catching up.
        disks[replaced].set_sync_delay(Duration::from_secs(4));
        local.run(replaced).await;
        wait_until("it to be taken in", async || {
            local.status(leader).await.filter(|view| !view.learners.is_empty())
        })
        .await;
        stop(&mut local, &disks, replaced).await;
        disks[replaced].wipe();
        local.run(replaced).await;
        wait_until("it to vote", async || {
            let view = local.status(leader).await?;
            (view.voters.len() == 3 && view.learners.is_empty() && !view.joint).then_some(())
        })
        .await;
        local.wait_for_convergence().await;
    }
}
