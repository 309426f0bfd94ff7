//! Tests the exit message and exit code of a node whose disk is full, fails or has lost files.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsd::app::bootstrap::{CannotStart, Host, RunningNode};
use dsd::raft::EngineOptions;
use dsd::raft::storage::fs::{Crash, Fs, SimFs};
use dsd::raft::storage::log::{LogOptions, LogStore};
use dsd::server::Limits;
use dsd::telemetry::{Recent, Telemetry};
use dsync::net::TcpNetwork;
use openraft::storage::RaftLogStorage;

/// Starts a single-node cluster on the simulated disk `fs`.
async fn start(fs: &SimFs) -> Result<RunningNode, CannotStart> {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let config = dsd::app::dev::lock_node_config(0, &[port], Path::new("/data"));
    let host = Host {
        security: None,
        net: Arc::new(TcpNetwork),
        fs: Arc::new(fs.clone()),
        log: LogOptions::default(),
        limits: Limits::default(),
        engine: EngineOptions::default(),
        seed: 7,
        started_ms: 0,
    };
    RunningNode::start(config, Vec::new(), Telemetry::new(Recent::default()), host).await
}

async fn shutdown_reason(node: &RunningNode) -> String {
    tokio::time::timeout(Duration::from_secs(30), node.wait_for_failure()).await.unwrap().message
}

#[tokio::test]
async fn a_node_whose_disk_fills_up_stops_with_the_raft_log_error() {
    let fs = SimFs::new();
    let node = start(&fs).await.unwrap();
    // The log preallocates a mebibyte with its first record, which no longer fits.
    fs.limit_free_space(Some(1_000));
    let why = shutdown_reason(&node).await;
    assert!(why.starts_with("the Raft log has stopped: cannot write /data/"), "{why}");
    assert!(why.ends_with("; fix: free space on that disk, then start the node again"), "{why}");
    node.stop().await;

    fs.crash(Crash::Process);
    fs.limit_free_space(Some(0));
    let refused = start(&fs).await.unwrap_err();
    assert_eq!(refused.exit, dsd::app::exit::INTERNAL, "{refused}");
    assert!(refused.what.message.contains("free space on that disk"), "{refused}");

    fs.limit_free_space(None);
    start(&fs).await.unwrap().stop().await;
}

#[tokio::test]
async fn a_node_whose_disk_fails_a_sync_stops_with_the_raft_log_error() {
    let fs = SimFs::new();
    let node = start(&fs).await.unwrap();
    let mut leadership = node.leadership();
    let led = leadership.wait_for(|now| now.mine);
    tokio::time::timeout(Duration::from_secs(30), led).await.unwrap().unwrap();
    fs.fail_sync(1);
    let noop = dsync_core::lock::Batch::default();
    let refused =
        node.service().parts().role.lock().unwrap().engine().propose(&noop).await.unwrap_err();
    let why = shutdown_reason(&node).await;
    assert!(why.starts_with("the Raft log has stopped: cannot sync /data/"), "{why}");
    assert!(!refused.to_string().contains("StorageError"), "{refused}");
}

#[tokio::test]
async fn a_data_dir_with_foreign_files_is_a_configuration_error() {
    let fs = SimFs::new();
    fs.overwrite_file(Path::new("/data/node-lock-1/dump.rdb"), b"x");
    let refused = start(&fs).await.unwrap_err();
    assert_eq!(refused.exit, dsd::app::exit::CONFIG, "{refused}");
}

/// Starts a node, waits until it is the leader, and then stops it and simulates a process crash.
async fn run_until_leader_then_crash(fs: &SimFs) {
    let node = start(fs).await.unwrap();
    let mut leadership = node.leadership();
    let led = leadership.wait_for(|now| now.mine);
    tokio::time::timeout(Duration::from_secs(30), led).await.unwrap().unwrap();
    drop(leadership);
    node.stop().await;
    fs.crash(Crash::Process);
}

#[tokio::test]
async fn a_member_without_its_log_starts_only_after_its_identity_is_removed() {
    let fs = SimFs::new();
    run_until_leader_then_crash(&fs).await;
    let dir = Path::new("/data/node-lock-1");
    for name in fs.list(&dir.join("log")).unwrap() {
        fs.remove(&dir.join("log").join(name)).unwrap();
    }
    // The second start must fail too, so a refused start must not create a new log.
    for _ in 0..2 {
        let refused = start(&fs).await.unwrap_err();
        assert_eq!(refused.exit, dsd::app::exit::INTERNAL, "{refused}");
        assert!(
            refused.what.message.starts_with("/data/node-lock-1/log contains no log"),
            "{refused}"
        );
        assert!(refused.what.message.contains("move this node's data directory away"), "{refused}");
        fs.crash(Crash::Process);
    }
    fs.remove(&dir.join("identity")).unwrap();
    start(&fs).await.unwrap().stop().await;
}

#[tokio::test]
async fn a_member_without_the_snapshot_before_its_log_does_not_start() {
    let fs = SimFs::new();
    run_until_leader_then_crash(&fs).await;
    let disk: Arc<dyn Fs> = Arc::new(fs.clone());
    let log = Path::new("/data/node-lock-1/log");
    let mut store = LogStore::open(disk, log, LogOptions::default()).unwrap();
    let watch = store.watch();
    let last = watch.status().last.unwrap();
    store.purge(last).await.unwrap();
    drop(store);
    watch.closed().await;
    let refused = start(&fs).await.unwrap_err();
    assert_eq!(refused.exit, dsd::app::exit::INTERNAL, "{refused}");
    let says = "/data/node-lock-1/snapshots contains no snapshot";
    assert!(refused.what.message.starts_with(says), "{refused}");
    assert!(refused.what.message.contains("move this node's data directory away"), "{refused}");
}
