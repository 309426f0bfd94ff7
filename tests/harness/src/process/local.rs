//! Runs three nodes inside the test process, on loopback and real files. This allows engine
//! settings that `dsd` does not expose.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dsd::app::bootstrap::{Host, RunningNode};
use dsd::app::dev::{self, Ports as DevPorts};
use dsd::app::run::real_host;
use dsd::app::shutdown_notice::ShutdownNotice;
use dsd::raft::EngineOptions;
use dsd::raft::storage::fs::{Fs, RealFs};
use dsd::raft::storage::identity::Identity;
use dsd::raft::storage::log::{LogOptions, LogStore};
use dsd::telemetry::{Recent, Telemetry};
use dsync::api::{AdminReply, AdminRequest, RaftStatus};
use dsync::net::{Net, TcpNetwork};
use dsync::{CallOptions, Client};
use dsync_core::compat::format::Format;
use dsync_core::config::{LimitsConfig, NodeConfig, Timers};
use dsync_core::node::{ClusterId, Role};
use dsync_core::problem::Explanation;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::cluster::{ELECTION_PATIENCE, client_of};
use super::ports::Ports;
use crate::timeouts::timed_out;

/// The nodes of one Raft group.
#[derive(Debug)]
pub struct Local {
    nodes: Vec<Option<RunningNode>>,
    configs: Vec<NodeConfig>,
    engine: EngineOptions,
    disks: Vec<Arc<dyn Fs>>,
    _folder: TempDir,
    _ports: Ports,
}

impl Local {
    /// Starts three nodes and waits until they have a leader.
    pub async fn start(role: Role, engine: EngineOptions) -> Self {
        let real = || -> Arc<dyn Fs> { Arc::new(RealFs) };
        Self::start_on(role, engine, vec![real(), real(), real()]).await
    }

    /// Like `start`, but each node uses the corresponding file system in `disks`.
    pub async fn start_on(role: Role, engine: EngineOptions, disks: Vec<Arc<dyn Fs>>) -> Self {
        Self::prepare(role, engine, disks).run_all().await
    }

    /// Starts three nodes that form their cluster at `format`, which must be served. They are in
    /// the middle of a rolling upgrade.
    pub async fn start_unfinished(role: Role, format: Format, timers: Timers) -> Self {
        let engine = EngineOptions::default();
        let real = || -> Arc<dyn Fs> { Arc::new(RealFs) };
        let mut local = Self::prepare(role, engine, vec![real(), real(), real()]);
        for config in &mut local.configs {
            config.timers = timers;
        }
        assign_cluster_id(&local.folder(0), &local.config(0).node_id, role, format).await;
        local.run_all().await
    }

    fn prepare(role: Role, engine: EngineOptions, disks: Vec<Arc<dyn Fs>>) -> Self {
        let folder = TempDir::with_prefix("dsync-test-").expect("a temporary folder can be made");
        let mut ports = Ports::claim();
        let own: Vec<u16> = (0..3).map(|_| ports.take()).collect();
        let all = match role {
            Role::Lock => DevPorts { lock: own, ..DevPorts::default() },
            Role::Queue => DevPorts { queue: own, ..DevPorts::default() },
            Role::Cache => DevPorts { cache: own, ..DevPorts::default() },
        };
        let configs = (0..3).map(|at| dev::node(role, at, &all, folder.path())).collect();
        let nodes = vec![None, None, None];
        Self { nodes, configs, engine, disks, _folder: folder, _ports: ports }
    }

    async fn run_all(mut self) -> Self {
        for at in 0..3 {
            self.run(at).await;
        }
        self.leader().await;
        // Two nodes can elect a leader before the third has joined.
        self.wait_for_convergence().await;
        self
    }

    fn config(&self, at: usize) -> &NodeConfig {
        self.configs.get(at).expect("a node of that place")
    }

    /// Starts the stopped node at index `at`.
    pub async fn run(&mut self, at: usize) {
        self.try_run(at).await.expect("it starts");
    }

    /// Starts a stopped node that may refuse to start.
    ///
    /// # Errors
    /// Returns the node's error message if it refuses to start.
    pub async fn try_run(&mut self, at: usize) -> Result<(), String> {
        let fs = Arc::clone(self.disks.get(at).expect("a disk of that place"));
        let host = Host { engine: self.engine, fs, ..real_host(1, &LimitsConfig::default()) };
        let config = self.config(at).clone();
        let telemetry = Telemetry::new(Recent::default());
        let node = RunningNode::start(config, Vec::new(), telemetry, host).await;
        if let Err(error) = &node {
            self.send_shutdown_notice(at, &error.what).await;
        }
        let node = node.map_err(|error| error.to_string())?;
        *self.nodes.get_mut(at).expect("a node of that place") = Some(node);
        Ok(())
    }

    /// Tells the others why a node has ended, as `dsd` does.
    async fn send_shutdown_notice(&self, at: usize, why: &Explanation) {
        let net: Net = Arc::new(TcpNetwork);
        ShutdownNotice::for_node(self.config(at), &net)
            .expect("its name is valid")
            .send_exit_reason(why.clone())
            .await;
    }

    /// Waits until a node fails by itself, and returns its error message.
    pub async fn wait_for_failure(&mut self, at: usize) -> String {
        let node = self.nodes.get_mut(at).and_then(Option::take).expect("it runs");
        let ended = tokio::time::timeout(ELECTION_PATIENCE, node.wait_for_failure()).await;
        let why = ended.expect("it ends by itself");
        self.send_shutdown_notice(at, &why).await;
        // Close the node's listeners, as the exit of its process would.
        node.stop().await;
        why.message
    }

    /// Returns a node's data directory.
    pub fn folder(&self, at: usize) -> PathBuf {
        PathBuf::from(&self.config(at).data_dir)
    }

    /// Stops a node.
    pub async fn stop(&mut self, at: usize) {
        let node = self.nodes.get_mut(at).and_then(Option::take);
        node.expect("it runs").stop().await;
    }

    /// Deletes the files of a node that does not run.
    pub fn wipe(&self, at: usize) {
        std::fs::remove_dir_all(&self.config(at).data_dir).expect("its files can be removed");
    }

    /// Returns a client that knows all nodes.
    pub fn client(&self) -> Client {
        client_of(self.configs.iter().map(|config| config.advertise.clone()).collect(), "local")
    }

    /// Returns the addresses of all nodes, in the format of `DSCTL_ENDPOINTS`.
    pub fn endpoints(&self) -> String {
        let all: Vec<&str> = self.configs.iter().map(|config| config.advertise.as_str()).collect();
        all.join(",")
    }

    /// Returns the metrics page of a running node.
    pub fn metrics(&self, at: usize) -> String {
        let node = self.nodes.get(at).and_then(Option::as_ref).expect("it runs");
        node.service().parts().telemetry.metrics.encode().expect("figures are text")
    }

    /// Returns a node's Raft status, or `None` if it is stopped or does not answer.
    pub async fn status(&self, at: usize) -> Option<RaftStatus> {
        self.nodes.get(at)?.as_ref()?;
        let config = self.config(at);
        let options = CallOptions {
            timeout: Duration::from_secs(2),
            target: Some(config.node_id.clone()),
            ..CallOptions::default()
        };
        let client = client_of(vec![config.advertise.clone()], "local");
        let answer = client.admin(AdminRequest::RaftStatus, options).await.ok()?;
        let AdminReply::Raft(status) = answer.result.ok()? else { return None };
        Some(*status)
    }

    /// Waits for a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        wait_until_ready("a leader", async || {
            for at in 0..3 {
                let Some(view) = self.status(at).await else { continue };
                let fresh = view.quorum_ack_age_ms.is_some_and(|age| age < 1_000);
                if view.state == "leader" && fresh {
                    return Some(at);
                }
            }
            None
        })
        .await
    }

    /// Waits until all nodes have applied the same entries, and asserts that their states are
    /// equal.
    pub async fn wait_for_convergence(&self) -> Vec<RaftStatus> {
        wait_until("one state on all nodes", async || {
            let mut views = Vec::new();
            for at in 0..3 {
                views.push(self.status(at).await?);
            }
            common_state_hash(&views).map(|_| views)
        })
        .await
    }

    /// Transfers leadership to the node at index `at`.
    pub async fn transfer_leadership_to(&self, at: usize) {
        let to = self.config(at).node_id.clone();
        wait_until_ready("the leadership to arrive", async || {
            let options = CallOptions { timeout: Duration::from_secs(5), ..CallOptions::default() };
            let request = AdminRequest::RaftTransfer { to: to.clone() };
            // Ignore the reply, and check who leads instead.
            drop(self.client().admin(request, options).await);
            (self.leader().await == at).then_some(())
        })
        .await;
    }
}

/// Gives the first node of a new cluster a cluster id of `format`, so that the cluster starts in
/// that format. The files are the same as after a crash just before the cluster is formed.
pub async fn assign_cluster_id(dir: &Path, node: &str, role: Role, format: Format) {
    let fs: Arc<dyn Fs> = Arc::new(RealFs);
    let mut identity = Identity::open(Arc::clone(&fs), dir, node, role, 1, 1).expect("it is new");
    identity.save_cluster_id(ClusterId::formed_at(format, 0xabc)).expect("it has no cluster");
    let log =
        LogStore::open(fs, &dir.join("log"), LogOptions::default()).expect("a log can be made");
    let watch = log.watch();
    drop(log);
    // The log's writer holds the lock until it has ended.
    watch.closed().await;
}

/// Returns the nodes' common state hash once all have applied the same entries. Panics if the
/// hashes differ.
pub fn common_state_hash(views: &[RaftStatus]) -> Option<u64> {
    let first = views.first()?;
    let same =
        |view: &RaftStatus| view.applied == first.applied && view.applied == view.last_log_index;
    if !views.iter().all(same) {
        return None;
    }
    let hashes: Vec<u64> = views.iter().map(|view| view.state_hash).collect();
    // A node reports 0 if its state is large and was hashed only a moment ago.
    if first.applied > 0 && hashes.contains(&0) {
        return None;
    }
    assert!(hashes.iter().all(|hash| *hash == first.state_hash), "{hashes:x?}");
    Some(first.state_hash)
}

/// Polls until `poll` returns a value, and panics if that takes longer than an election may.
pub async fn wait_until<T>(what: &str, poll: impl AsyncFnMut() -> Option<T>) -> T {
    let found = poll_until_timeout(poll).await;
    found.unwrap_or_else(|| panic!("waited {ELECTION_PATIENCE:?} for {what}"))
}

/// Like [`wait_until`], for processes to start or elect a leader. The test may be retried after a timeout.
pub async fn wait_until_ready<T>(what: &str, poll: impl AsyncFnMut() -> Option<T>) -> T {
    let found = poll_until_timeout(poll).await;
    found.unwrap_or_else(|| timed_out(format_args!("waited {ELECTION_PATIENCE:?} for {what}")))
}

async fn poll_until_timeout<T>(mut poll: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + ELECTION_PATIENCE;
    loop {
        let found = poll().await;
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        sleep(Duration::from_millis(50)).await;
    }
}
