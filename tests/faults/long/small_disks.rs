//! Kills nodes on small disks just when they write, receive or replace a snapshot. It loads the
//! whole machine for a minute, so only `tests/run --long` runs it.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::load::jobs::{Load, Mix};
use dsync_harness::process::{Cluster, Plan, test_name};
use tokio::time::{Instant, sleep};

/// An environment variable that is set once the test runs in a mount namespace, where it may mount
/// its own disks.
const INSIDE: &str = "DSYNC_TEST_SMALL_DISKS";
/// Number of kills to aim for, within the time limit `WITHIN`.
const KILLS: usize = 6;
const WITHIN: Duration = Duration::from_secs(60);

fn mount(data_dir: &Path) {
    std::fs::create_dir_all(data_dir).unwrap();
    let mut mount = Command::new("mount");
    let made = mount.args(["-t", "tmpfs", "-o", "size=300m", "none"]).arg(data_dir).status();
    assert!(made.unwrap().success(), "a small disk at {}", data_dir.display());
}

/// Pushes and acknowledges large jobs to fill the log, so that snapshots are only seconds apart.
async fn generate_log_traffic(client: QueueTestClient, stop: Arc<AtomicBool>) {
    let large = vec![7_u8; 250_000];
    let pause = Duration::from_millis(20);
    for round in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let jobs = (0..3).map(|n| job(&format!("{round}-{n}"), large.clone())).collect();
        let push = dsync_core::queue::Command::push(jobs);
        let pop = QueueTestClient::pop_command(rand::random(), 3, Duration::from_secs(30), false);
        // Ignore the outcome. These jobs only add load, and the test verifies another queue.
        if client.try_execute(push, Duration::ZERO, None).await.is_err() {
            sleep(pause).await;
        }
        if let Ok((dsync_core::queue::Outcome::Popped(popped), _)) =
            client.try_execute(pop, Duration::ZERO, None).await
        {
            let ack = dsync_core::queue::Command::ack(receipts(&popped.jobs));
            drop(client.try_execute(ack, Duration::ZERO, None).await);
        }
    }
}

/// Returns whether `data_dir` contains a partly written snapshot.
fn is_writing_snapshot(data_dir: &Path) -> bool {
    let Ok(files) = std::fs::read_dir(data_dir.join("snapshots")) else { return false };
    files.flatten().any(|file| file.file_name().to_string_lossy().starts_with("draft-"))
}

async fn kill_snapshot_writers(cluster: &mut Cluster) -> usize {
    let mut killed = 0;
    let until = Instant::now() + WITHIN;
    while killed < KILLS && Instant::now() < until {
        let writer = cluster.nodes.iter().position(|node| is_writing_snapshot(&node.data_dir));
        let Some(at) = writer else {
            sleep(Duration::from_millis(1)).await;
            continue;
        };
        cluster.node(at).kill();
        killed += 1;
        sleep(Duration::from_millis(300)).await;
        cluster.node(at).spawn();
        cluster.wait_for_leader().await;
        sleep(Duration::from_secs(1)).await;
    }
    killed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_killed_while_they_write_snapshots_lose_no_job() {
    if std::env::var_os(INSIDE).is_none() {
        let mut inside = Command::new("unshare");
        inside.args(["--mount", "--map-root-user"]).arg(std::env::current_exe().unwrap());
        let output = inside
            .args([&test_name(), "--exact", "--nocapture"])
            .env(INSIDE, "1")
            .output()
            .unwrap();
        let said = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
        println!("{}", String::from_utf8_lossy(&said));
        return;
    }
    let lines = "STORE=raft\n".to_owned();
    let mut cluster = Cluster::prepare(Plan { role: Some(Role::Queue), lines, ..Plan::default() });
    cluster.nodes.iter().for_each(|node| mount(&node.data_dir));
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    let stop = Arc::<AtomicBool>::default();
    let weight =
        (0..2).map(|n| QueueTestClient::new(cluster.client("weight"), &format!("weight-{n}")));
    let weight: Vec<_> = weight
        .map(|client| tokio::spawn(generate_log_traffic(client, Arc::clone(&stop))))
        .collect();
    let queue = Name::parse("queue", "judged").unwrap();
    let pause = Duration::from_millis(100);
    let mix = Mix { producers: 2, consumers: 3, jobs: 500, rough: true, pause };
    let load = Load::start(|name| cluster.client(name), &queue, 5, mix);
    let killed = kill_snapshot_writers(&mut cluster).await;
    stop.store(true, Ordering::Relaxed);
    for task in weight {
        task.await.unwrap();
    }
    // Restart the nodes that exited because their disk was briefly full, as a service manager
    // would.
    let down: Vec<usize> = (0..3).filter(|at| !cluster.node(*at).is_running()).collect();
    for at in &down {
        cluster.node(*at).spawn();
    }
    println!("{} of 3 had ended by themselves", down.len());
    let found = load.finish_and_check(&cluster.client("judge"), &queue, true).await;
    println!("{killed} nodes killed while they wrote a snapshot: {found:?}");
    assert!(killed > 0, "no node was seen to write a snapshot");
    cluster.wait_for_convergence().await;
    cluster.kill_all();
    for node in &cluster.nodes {
        drop(Command::new("umount").arg(&node.data_dir).status());
    }
}
