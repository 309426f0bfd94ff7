//! Nodes keep serving while non-essential system calls block: writes to a stderr that nobody reads,
//! and file lookups.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::time::Duration;

use dsync_harness::process::node::http_get;
use dsync_harness::process::slow_disk::SlowDisk;
use dsync_harness::process::{Cluster, Node, machines};
use rustix::fs::{CWD, FileType, Mode, OFlags};
use rustix::process::Signal;

use crate::security::cluster_tokens::enable_cluster_secret;

const EXITS_WITHIN: Duration = Duration::from_secs(40);

/// The reading end of a node's stderr.
struct Collector {
    pipe: File,
    text: String,
}

impl Collector {
    /// Starts `node` with a pipe in place of its log file.
    fn start(node: &mut Node) -> Self {
        let path = node.log.with_extension("pipe");
        rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let pipe = rustix::fs::open(&path, flags, Mode::empty()).unwrap().into();
        let file = std::mem::replace(&mut node.log, path);
        node.spawn();
        node.log = file;
        Self { pipe, text: String::new() }
    }

    /// Fills the pipe, so that the node's next write blocks.
    fn stall(&mut self) {
        while self.pipe.write(b"\n").is_ok() {}
    }

    /// Empties the pipe, and returns all that has been read so far.
    fn read(&mut self) -> &str {
        let mut bytes = Vec::new();
        // This ends with `WouldBlock`, because the test holds a writing end too.
        self.pipe.read_to_end(&mut bytes).unwrap_err();
        self.text += &String::from_utf8_lossy(&bytes);
        &self.text
    }
}

fn start_single_node(settings: &str) -> (Cluster, Collector) {
    let mut cluster = machines::prepare(1, 0, settings);
    let collector = Collector::start(cluster.node(0));
    (cluster, collector)
}

#[tokio::test]
async fn dropped_log_lines_are_reported_and_shutdown_lines_are_not_lost() {
    let (mut cluster, mut collector) = start_single_node("LOG_LEVEL=info,openraft=trace");
    collector.stall();
    machines::wait_until_all_roles_serve(&cluster).await;
    let has_dropped = async || {
        cluster.dsctl(&["queue", "push", "q", "x", "--timeout", "30s"]).await.expect(0);
        let metrics = http_get(&cluster.nodes[0].metrics, "/metrics").await;
        let line = metrics.lines().find(|it| it.starts_with("dsync_log_lines_dropped_total"));
        (!line.unwrap().ends_with(" 0")).then_some(())
    };
    cluster.wait_until("lines to be dropped", has_dropped).await;

    let is_reported = async || collector.read().contains("log lines were dropped").then_some(());
    cluster.wait_until("the log to report them", is_reported).await;

    cluster.node(0).signal(Signal::TERM);
    while cluster.node(0).is_running() {
        collector.read();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(collector.read().contains("signal again to stop immediately"));
}

#[tokio::test]
async fn a_node_that_cannot_start_exits_while_its_log_is_stalled() {
    let (mut cluster, mut collector) = start_single_node("");
    machines::wait_until_all_roles_serve(&cluster).await;
    collector.stall();
    // A second process with the same settings finds the ports in use, and writes to the same pipe.
    let node = cluster.node(0);
    let pipe = File::options().write(true).open(node.log.with_extension("pipe")).unwrap();
    let mut second = tokio::process::Command::new(dsync_harness::process::binaries::dsd());
    second.arg("--env-file").arg(&node.env_file).args(["--node-type", "all"]);
    second.env_clear().env("TMPDIR", cluster.folder()).stderr(pipe).kill_on_drop(true);
    let status = tokio::time::timeout(EXITS_WITHIN, second.spawn().unwrap().wait()).await;
    assert_eq!(status.unwrap().unwrap().code(), Some(69));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_leader_is_elected_and_nodes_stop_while_their_logs_are_stalled() {
        let mut cluster = machines::prepare(3, 3, &enable_cluster_secret());
        let mut collectors: Vec<_> = cluster.nodes.iter_mut().map(Collector::start).collect();
        machines::start_and_initialize(&mut cluster).await;
        cluster.dsctl(&["raft", "transfer", "m1", "--timeout", "30s"]).await.expect(0);
        collectors.iter_mut().for_each(Collector::stall);

        cluster.node(0).kill();
        machines::put(&cluster, "after").await;
        // An admin's action is logged at every level.
        cluster.dsctl(&["queue", "pause", "after", "--timeout", "30s"]).await.expect(0);

        cluster.node(1).signal(Signal::TERM);
        assert_eq!(cluster.node(1).exit_code(EXITS_WITHIN).await, 0);
    }

    #[tokio::test]
    async fn a_node_serves_while_lookups_of_its_files_hang() {
        let tokens = tempfile::NamedTempFile::new().unwrap();
        let settings =
            format!("{}TOKENS_FILE={}", enable_cluster_secret(), tokens.path().display());
        let mut cluster = machines::prepare(1, 1, &settings);
        let disk = SlowDisk::attach(cluster.node(0));
        machines::start_and_initialize(&mut cluster).await;
        let status = ["cluster", "status", "--timeout", "30s"];
        cluster.dsctl(&status).await.expect(0);

        disk.hang_lookups();
        // The node checks its free disk space and the tokens file within this time.
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.dsctl(&["doctor", "cluster", "health"]).await;
        cluster.dsctl(&status).await.expect(0);
        machines::put(&cluster, "a").await;
    }
}
