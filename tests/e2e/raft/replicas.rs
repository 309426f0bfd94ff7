//! Replicas whose logs or states differ.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dsd::raft::EngineOptions;
use dsd::raft::storage::fs::RealFs;
use dsd::raft::storage::log::LogEnd;
use dsd::raft::storage::snapshot::SnapshotStore;
use dsync_core::node::Role;
use dsync_harness::load::holdings;
use dsync_harness::process::cluster::ELECTION_PATIENCE;
use dsync_harness::process::local::{Local, wait_until};
use dsync_harness::process::node::Node;
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::rules::Watch;
use dsync_harness::process::{Cluster, Plan, dsctl};
use rustix::process::Signal;
use serde_json::Value;

/// A text that is written to the state. On one node it is later corrupted into `CHANGED`.
const WRITTEN: &str = "as-it-was-written";
const CHANGED: &str = "as-it-was-changed";
const OUTVOTED: &str = "state differs from the majority";
const DIFFERING: &str = "dsync_raft_differing_members";
const COMPARED: &str = "dsync_raft_compared_index";

async fn hold_locks(cluster: &Cluster, owner: &str, locks: usize) {
    let client = cluster.client(owner);
    let session = holdings::open(&client, owner, 3_600_000).await;
    holdings::acquire_many_locks(&client, session, "lock", u64::try_from(locks).unwrap()).await;
}

/// Returns the newest file of a node's log, and the number of used bytes in it.
fn log_file(node: &Node) -> (PathBuf, usize) {
    let files = fs::read_dir(node.data_dir.join("log")).unwrap().map(|file| file.unwrap().path());
    let file = files.filter(|file| file.extension().is_some_and(|end| end == "seg")).max().unwrap();
    let used = fs::read(&file).unwrap().iter().rposition(|byte| *byte != 0).unwrap() + 1;
    (file, used)
}

/// Waits until an idle node has recorded the end of its log in its identity file.
async fn wait_until_log_end_is_stored(node: &Node) {
    wait_until("the end of the log to be stored", async || {
        let identity = fs::read_to_string(node.data_dir.join("identity")).unwrap();
        let end: LogEnd =
            identity.lines().find_map(|line| line.strip_prefix("log="))?.parse().ok()?;
        (end.bytes >= log_file(node).1).then_some(())
    })
    .await;
}

/// Copies the files of a running node. The identity file is read first, so that the log end
/// recorded in it is not beyond the copied log.
fn take_disk_image(node: &Node) -> Vec<(PathBuf, Vec<u8>)> {
    let files = [node.data_dir.join("identity"), log_file(node).0];
    files.into_iter().map(|file| (file.clone(), fs::read(file).unwrap())).collect()
}

/// Returns the root cause that the doctor reports.
async fn root_cause(endpoints: &str) -> Value {
    let run = dsctl::run(endpoints, &["doctor", "cluster", "raft", "-o", "json"]).await;
    run.json()["root_cause"].clone()
}

/// Makes the logs diverge, and returns the index of the former leader, which is left stopped.
///
/// The leader and one follower grant locks. That follower is then rolled back to an earlier image,
/// and grants the same locks again with the third node, which was down.
async fn create_divergent_logs(
    cluster: &mut Cluster,
    locks: usize,
    crash: bool,
    elections: usize,
) -> usize {
    cluster.wait_for_convergence().await;
    let knows = cluster.wait_for_leader().await.at;
    let restored = (knows + 1) % 3;
    let absent = (knows + 2) % 3;
    cluster.node(absent).kill();
    let image = take_disk_image(&cluster.nodes[restored]);
    hold_locks(cluster, "alice", locks).await;
    for at in [restored, knows].into_iter().cycle().take(elections) {
        cluster
            .dsctl(&["raft", "transfer", &cluster.nodes[at].name, "--timeout", "30s"])
            .await
            .expect(0);
    }
    cluster.node(restored).kill();
    if crash {
        wait_until_log_end_is_stored(&cluster.nodes[knows]).await;
        cluster.node(knows).kill();
    } else {
        cluster.nodes[knows].signal(Signal::TERM);
        assert_eq!(cluster.node(knows).exit_code(ELECTION_PATIENCE).await, 0);
    }
    for (file, bytes) in image {
        fs::write(file, bytes).unwrap();
    }
    cluster.node(restored).spawn();
    cluster.node(absent).spawn();
    cluster.wait_for_leader().await;
    hold_locks(cluster, "bob", 12).await;
    knows
}

async fn assert_exits_on_log_conflict(node: &mut Node) {
    let before = node.logged().len();
    node.spawn();
    assert_eq!(node.exit_code(ELECTION_PATIENCE).await, 70, "{}", node.tail(20));
    let said = node.logged().split_off(before);
    assert!(said.contains("the leader contradicts entries that this node has committed"), "{said}");
    assert!(said.contains("dsctl raft snapshot save --from"), "{said}");
}

#[tokio::test]
async fn a_rolled_back_node_is_detected_by_a_peer_that_crashed_meanwhile() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    let leader = cluster.wait_for_leader().await.at;
    let restored = (leader + 1) % 3;
    let knows = (leader + 2) % 3;
    let image = take_disk_image(&cluster.nodes[restored]);
    let id = cluster.raft_id(restored).await;
    hold_locks(&cluster, "early", 5).await;
    let written = cluster.raft().await[leader].as_ref().unwrap().committed;
    let is_stored = async || {
        let identity = fs::read_to_string(cluster.nodes[knows].data_dir.join("identity")).unwrap();
        let (_, position) = identity.split_once("seen=")?.1.split_once(&format!("{id:x}:"))?;
        let index = position.split([':', ',', '\n']).nth(1)?;
        (u64::from_str_radix(index, 16).ok()? >= written).then_some(())
    };
    wait_until("the position to be stored", is_stored).await;
    cluster.node(knows).kill();
    hold_locks(&cluster, "alice", 0).await;
    cluster.kill_all();
    for (file, bytes) in image {
        fs::write(file, bytes).unwrap();
    }
    cluster.node(knows).spawn();
    // In the second round no peer is running, so the node must remember that it was rolled back.
    for _ in 0..2 {
        let node = cluster.node(restored);
        node.spawn();
        assert_eq!(node.exit_code(ELECTION_PATIENCE).await, 70);
        assert!(node.tail(5).contains("older copy"), "{}", node.tail(20));
        cluster.kill_all();
    }
}

#[tokio::test]
async fn a_rolled_back_node_that_cannot_reach_peers_does_not_stop_the_leader() {
    let mut cluster = Cluster::start_plan(Plan { proxied: true, ..Plan::default() }).await;
    cluster.wait_for_convergence().await;
    let leader = cluster.wait_for_leader().await.at;
    let restored = (leader + 1) % 3;
    let image = take_disk_image(&cluster.nodes[restored]);
    hold_locks(&cluster, "alice", 5).await;
    cluster.wait_for_convergence().await;
    cluster.node(restored).kill();
    for (file, bytes) in image {
        fs::write(file, bytes).unwrap();
    }
    for other in &cluster.nodes {
        cluster.faults.set(
            &cluster.nodes[restored].name,
            &other.name,
            Rule { closed: true, ..Rule::default() },
        );
    }
    cluster.node(restored).spawn();
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.faults.heal();
    assert_eq!(cluster.node(restored).exit_code(ELECTION_PATIENCE).await, 70);
    assert!(cluster.node(leader).is_running());
}

#[tokio::test]
async fn a_log_truncated_after_an_idle_crash_prevents_startup() {
    let mut cluster = Cluster::start(1).await;
    hold_locks(&cluster, "early", 0).await;
    let (file, before) = log_file(&cluster.nodes[0]);
    hold_locks(&cluster, "alice", 5).await;
    wait_until_log_end_is_stored(&cluster.nodes[0]).await;
    let node = cluster.node(0);
    node.kill();
    let whole = fs::read(&file).unwrap();
    fs::write(&file, &whole[..before]).unwrap();
    node.spawn();
    assert_eq!(node.exit_code(ELECTION_PATIENCE).await, 70, "{}", node.tail(20));
    assert!(node.tail(5).contains(file.to_str().unwrap()), "{}", node.tail(20));
    fs::write(&file, whole).unwrap();
    node.spawn();
    cluster.wait_for_leader().await;
    assert_eq!(holdings::list(&cluster.client("reader")).await.len(), 5);
}

fn find_text(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|part| part == text.as_bytes())
}

fn metric_value(local: &Local, name: &str, at: usize) -> u64 {
    let page = local.metrics(at);
    page.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse().unwrap()
}

fn metric_of_all_nodes(local: &Local, name: &str) -> [u64; 3] {
    [0, 1, 2].map(|at| metric_value(local, name, at))
}

fn alerts(local: &Local, role: Role, running: &[usize]) -> Vec<String> {
    let mut watch = Watch::default();
    for _ in 0..3 {
        let page =
            |at: &usize| ((format!("node-{at}"), role.to_string()), Some(local.metrics(*at)));
        watch.add(running.iter().map(page).collect());
    }
    watch.alerts().into_iter().collect()
}

async fn write(local: &Local, role: Role, name: &str) {
    let words = match role {
        Role::Lock => ["lock", "acquire", name, "--ttl=1h"],
        Role::Queue => ["queue", "push", "jobs", name],
        Role::Cache => ["cache", "set", name, "value"],
    };
    dsctl::run(&local.endpoints(), &words).await.expect(0);
}

/// Corrupts a snapshot but keeps its checksum valid, as faulty memory would.
fn corrupt_snapshot(folder: &Path) {
    let store = SnapshotStore::open(Arc::new(RealFs), &folder.join("snapshots")).unwrap();
    let mut snapshot = store.current().unwrap().unwrap();
    assert!(find_text(&snapshot.data, WRITTEN).is_some());
    while let Some(at) = find_text(&snapshot.data, WRITTEN) {
        snapshot.data[at..at + WRITTEN.len()].copy_from_slice(CHANGED.as_bytes());
    }
    store.save(&snapshot).unwrap();
}

/// Starts three nodes, and stops a follower once its snapshot contains `WRITTEN`. Also returns the
/// follower's index.
async fn start_with_stopped_follower(role: Role) -> (Local, usize) {
    // A leader that has compacted its log would send its own snapshot, undoing the corruption.
    let kept_bytes = Some(usize::MAX);
    let engine = EngineOptions { snapshot_every: 8, kept_bytes, ..EngineOptions::default() };
    let mut local = Local::start(role, engine).await;
    write(&local, role, WRITTEN).await;
    let written = local.wait_for_convergence().await[0].applied;
    let odd = (local.leader().await + 1) % 3;
    let mut number = 0;
    wait_until("a snapshot", async || {
        number += 1;
        write(&local, role, &format!("later-{number}")).await;
        local.status(odd).await.filter(|view| view.snapshot >= written)
    })
    .await;
    local.wait_for_convergence().await;
    local.stop(odd).await;
    (local, odd)
}

async fn assert_idle_divergent_node_is_detected(role: Role) {
    let (mut local, odd) = start_with_stopped_follower(role).await;
    // A state loaded from an intact snapshot must not count as divergent.
    local.run(odd).await;
    let applied = local.wait_for_convergence().await[0].applied;
    let compared = async || {
        metric_of_all_nodes(&local, COMPARED).iter().all(|at| *at >= applied).then_some(())
    };
    wait_until("the states to be compared", compared).await;
    assert_eq!(metric_of_all_nodes(&local, DIFFERING), [0; 3]);
    assert!(alerts(&local, role, &[0, 1, 2]).is_empty());

    local.stop(odd).await;
    corrupt_snapshot(&local.folder(odd));
    let name = format!("node-{role}-{}", odd + 1);
    local.run(odd).await;
    assert!(local.wait_for_failure(odd).await.contains(OUTVOTED));
    assert!(local.try_run(odd).await.unwrap_err().contains(OUTVOTED));
    let root = root_cause(&local.endpoints()).await;
    assert_eq!(root["node"], *name, "{root}");

    // Wipe the node, as the doctor advises.
    local.wipe(odd);
    local.run(odd).await;
    let repaired = async || {
        (metric_of_all_nodes(&local, DIFFERING) == [0; 3]
            && metric_of_all_nodes(&local, COMPARED)[odd] > 0)
            .then_some(())
    };
    wait_until("the difference to be gone", repaired).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_queue_node_with_another_state_than_the_majority_stops() {
        assert_idle_divergent_node_is_detected(Role::Queue).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_cache_node_with_another_state_than_the_majority_stops() {
        assert_idle_divergent_node_is_detected(Role::Cache).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lock_node_with_another_state_than_the_majority_stops() {
        assert_idle_divergent_node_is_detected(Role::Lock).await;
    }

    #[tokio::test]
    async fn a_node_whose_committed_log_conflicts_with_the_leader_stops() {
        let mut cluster = Cluster::start(3).await;
        let knows = create_divergent_logs(&mut cluster, 5, false, 0).await;
        // The node must also stop when a supervisor restarts it.
        for _ in 0..2 {
            assert_exits_on_log_conflict(cluster.node(knows)).await;
        }
        let name = cluster.nodes[knows].name.clone();
        let folder = cluster.nodes[knows].data_dir.clone();
        let root = root_cause(&cluster.endpoints()).await;
        assert_eq!(root["node"], *name, "{root}");
        assert!(root["fix"].as_str().unwrap().contains(&format!("save what {name} has")), "{root}");
        let found = cluster.dsctl(&["doctor", "cluster", "raft"]).await;
        assert!(found.stdout.contains("the leader contradicts"), "{found}");
        // Follow the doctor's advice.
        let saved = cluster.folder().join("saved.snap");
        let from = folder.to_str().unwrap();
        let to = saved.to_str().unwrap();
        cluster.dsctl(&["raft", "snapshot", "save", "--from", from, to]).await.expect(0);
        assert!(find_text(&fs::read(&saved).unwrap(), "alice").is_some());
        cluster.node(knows).wipe();
        cluster.node(knows).spawn();
        cluster.wait_for_convergence().await;
    }

    #[tokio::test]
    async fn a_divergent_node_with_a_higher_term_stops_instead_of_the_majority() {
        let mut cluster = Cluster::start(3).await;
        let knows = create_divergent_logs(&mut cluster, 5, true, 6).await;
        // Restart the other two, so that they have no leader when the divergent node returns.
        cluster.kill_all();
        cluster.node((knows + 1) % 3).spawn();
        cluster.node((knows + 2) % 3).spawn();
        assert_exits_on_log_conflict(cluster.node(knows)).await;
        cluster.dsctl(&["lock", "acquire", "goes-on", "--timeout", "30s"]).await.expect(0);
        assert_eq!(cluster.nodes.iter_mut().map(Node::is_running).filter(|runs| *runs).count(), 2);
        assert_eq!(root_cause(&cluster.endpoints()).await["node"], *cluster.nodes[knows].name);
    }

    /// In an idle log, no later record shows that the last entries were committed.
    #[tokio::test]
    async fn a_node_that_crashed_while_idle_still_detects_a_log_conflict() {
        let mut cluster = Cluster::start(3).await;
        let knows = create_divergent_logs(&mut cluster, 0, true, 0).await;
        assert_exits_on_log_conflict(cluster.node(knows)).await;
    }

    /// With only two nodes running, neither can tell which state is correct.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn two_nodes_that_differ_in_state_raise_an_alert_and_keep_serving() {
        let (mut local, odd) = start_with_stopped_follower(Role::Lock).await;
        corrupt_snapshot(&local.folder(odd));
        let two = [odd, (odd + 1) % 3];
        local.stop((odd + 2) % 3).await;
        local.run(odd).await;
        let found =
            async || two.iter().all(|at| metric_value(&local, DIFFERING, *at) == 1).then_some(());
        wait_until("both to find the difference", found).await;
        assert!(alerts(&local, Role::Lock, &two).contains(&"DsyncReplicasDiffer".to_owned()));
        let run = dsctl::run(&local.endpoints(), &["doctor", "cluster", "raft"]).await;
        assert!(run.stdout.contains("DS-RAFT-015"), "{run}");
        write(&local, Role::Lock, "goes-on").await;
    }

    /// The log is never idle long enough for the nodes to hash the state at its last entry.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_divergent_state_is_detected_under_continuous_writes() {
        let (mut local, odd) = start_with_stopped_follower(Role::Lock).await;
        corrupt_snapshot(&local.folder(odd));
        let client = local.client();
        local.run(odd).await;
        let writes = async {
            loop {
                holdings::open(&client, "busy", 3_600_000).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            why = local.wait_for_failure(odd) => assert!(why.contains(OUTVOTED), "{why}"),
            () = writes => {}
        }
    }
}
