//! Three nodes in this process, each of which can be killed separately.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, RaftStatus};
use dsync::net::TcpNetwork;
use dsync::{CallOptions, Client, ClientConfig, Fault};
use dsync_core::Code;
use dsync_core::node::Role;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::StepError;
use crate::app::bootstrap::CannotStart;
use crate::app::config::Loaded;
use crate::app::dev::Ports;
use crate::app::free_ports::{TRIES, free_ports};
use crate::app::{dev, exit};
use crate::task::join_few;
use crate::telemetry::Recent;

/// Number of nodes in a cluster.
pub(super) const NODES: usize = 3;
/// Timeout for the election of a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The demo's nodes of one role, indexed by node number.
#[derive(Debug)]
pub(super) struct Cluster {
    role: Role,
    live: Vec<Option<LiveNode>>,
    asked: Vec<Client>,
    ports: Ports,
    data: PathBuf,
    recent: Recent,
}

/// Starts lock nodes, queue nodes and cache nodes on free ports of this host.
pub(super) async fn start(data: &Path, recent: &Recent) -> Result<[Cluster; 3], StepError> {
    let mut last = StepError::new("no free ports");
    for _ in 0..TRIES {
        let ports = free_ports(NODES).await.map_err(StepError::new)?;
        let mut all = [Role::Lock, Role::Queue, Role::Cache]
            .map(|role| Cluster::new(role, ports.clone(), data, recent.clone()));
        let started = async {
            for cluster in &mut all {
                cluster.start_all().await?;
            }
            Ok(())
        };
        match started.await {
            Ok(()) => return Ok(all),
            Err(error @ CannotStart { .. }) if error.exit == exit::UNAVAILABLE => {
                last = StepError::new(error.what.message);
            }
            Err(error) => return Err(StepError::new(error.what.message)),
        }
    }
    Err(last)
}

impl Cluster {
    fn new(role: Role, ports: Ports, data: &Path, recent: Recent) -> Self {
        let live = (0..NODES).map(|_| None).collect();
        let mut cluster =
            Self { role, live, asked: Vec::new(), ports, data: data.to_owned(), recent };
        cluster.asked =
            cluster.nodes().into_iter().map(|(_, address)| client_of(&address)).collect();
        cluster
    }

    async fn start_all(&mut self) -> Result<(), CannotStart> {
        for number in 0..NODES {
            self.start_node(number).await?;
        }
        Ok(())
    }

    /// Starts a node. A node that ran before keeps its files.
    pub(super) async fn start_node(&mut self, number: usize) -> Result<(), CannotStart> {
        let loaded = dev::load(self.role, number, &self.ports, &self.data)?;
        let node = LiveNode::start(loaded, self.recent.clone()).await?;
        if let Some(place) = self.live.get_mut(number) {
            *place = Some(node);
        }
        Ok(())
    }

    /// Kills a node: all its tasks are aborted, without a shutdown.
    pub(super) async fn kill(&mut self, number: usize) -> Result<(), StepError> {
        let node = self.live.get_mut(number).and_then(Option::take);
        node.ok_or_else(|| StepError::new("that node is not running"))?.end(End::Kill).await
    }

    /// Stops all nodes cleanly.
    pub(super) async fn stop(mut self) -> Result<(), StepError> {
        let nodes: Vec<LiveNode> = self.live.iter_mut().filter_map(Option::take).collect();
        let ended = join_few(nodes.into_iter().map(|n| n.end(End::Stop))).await;
        ended.into_iter().collect()
    }

    /// Returns the name and address of each node.
    pub(super) fn nodes(&self) -> Vec<(String, String)> {
        let node = |number| dev::node(self.role, number, &self.ports, &self.data);
        (0..NODES).map(node).map(|node| (node.node_id, node.advertise)).collect()
    }

    /// Returns the index of the node called `name`.
    pub(super) fn node_index(&self, name: &str) -> Result<usize, StepError> {
        let found = self.nodes().iter().position(|(node, _)| node == name);
        found.ok_or_else(|| StepError::new(format!("no node is named {name}")))
    }

    /// Fetches the Raft status of each node.
    pub(super) async fn fetch_raft_statuses(&self) -> Vec<Result<RaftStatus, Fault>> {
        join_few(self.asked.iter().map(fetch_raft_status)).await
    }

    /// Waits for a leader of the highest term that a quorum has recently acknowledged, and returns
    /// its status.
    pub(super) async fn wait_for_leader(&self) -> Result<RaftStatus, StepError> {
        let begun = Instant::now();
        loop {
            let all: Vec<_> =
                self.fetch_raft_statuses().await.into_iter().filter_map(Result::ok).collect();
            let term = all.iter().map(|status| status.term).max().unwrap_or_default();
            let found = all.into_iter().find(|status| {
                let fresh =
                    status.quorum_ack_age_ms.is_some_and(|a| a < status.election_timeout_ms.1);
                status.state == "leader" && status.term == term && fresh
            });
            if let Some(leader) = found {
                return Ok(leader);
            }
            if begun.elapsed() > ELECTION_TIMEOUT {
                let limit = ELECTION_TIMEOUT.as_secs();
                return Err(StepError::new(format!("no leader was elected within {limit} s")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn fetch_raft_status(of: &Client) -> Result<RaftStatus, Fault> {
    let options = CallOptions { timeout: Duration::from_secs(1), ..CallOptions::default() };
    let reply = of.admin(AdminRequest::RaftStatus, options).await?.result?;
    let AdminReply::Raft(status) = reply else {
        return Err(Fault::new(Code::Internal, format!("unexpected reply: {reply:?}")));
    };
    Ok(*status)
}

/// Creates a client that connects only to the node at `address`.
pub(super) fn client_of(address: &str) -> Client {
    let config = ClientConfig {
        endpoints: vec![address.to_owned()],
        connect_timeout: Duration::from_millis(500),
        name: "demo".to_owned(),
    };
    Client::new(config, Arc::new(TcpNetwork)).fail_fast()
}

/// Whether a node is stopped cleanly or killed.
#[derive(Debug)]
enum End {
    Stop,
    Kill,
}

/// A node with its own thread and runtime.
#[derive(Debug)]
struct LiveNode {
    end: Option<oneshot::Sender<End>>,
    thread: Option<JoinHandle<()>>,
}

impl LiveNode {
    async fn start(loaded: Loaded, recent: Recent) -> Result<Self, CannotStart> {
        let (up, is_up) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let failed = |why: &dyn std::fmt::Display| {
            CannotStart::internal(format!("cannot start the node's thread: {why}"))
        };
        let thread = std::thread::Builder::new()
            .name(loaded.config.node_id.clone())
            .spawn(move || run_node_thread(loaded, &recent, up, ended))
            .map_err(|error| failed(&error))?;
        is_up.await.map_err(|gone| failed(&gone))??;
        Ok(Self { end: Some(end), thread: Some(thread) })
    }

    async fn end(mut self, how: End) -> Result<(), StepError> {
        self.ask_to_end(how);
        let Some(thread) = self.thread.take() else { return Ok(()) };
        let joined = tokio::task::spawn_blocking(|| thread.join()).await;
        match joined {
            Ok(Ok(())) => Ok(()),
            _ => Err(StepError::new("the node's thread panicked")),
        }
    }

    fn ask_to_end(&mut self, how: End) {
        if let Some(end) = self.end.take() {
            // Sending fails only if the node has already stopped by itself.
            drop(end.send(how));
        }
    }
}

impl Drop for LiveNode {
    fn drop(&mut self) {
        self.ask_to_end(End::Kill);
        if let Some(thread) = self.thread.take() {
            // If the node's thread panicked, it has already logged that.
            drop(thread.join());
        }
    }
}

/// Runs a node on its thread.
fn run_node_thread(
    loaded: Loaded,
    recent: &Recent,
    up: oneshot::Sender<Result<(), CannotStart>>,
    end: oneshot::Receiver<End>,
) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let what = format!("cannot start the runtime: {error}");
            drop(up.send(Err(CannotStart::internal(what))));
            return;
        }
    };
    runtime.block_on(async {
        match dev::start_node(loaded, recent).await {
            Err(error) => drop(up.send(Err(error))),
            Ok(node) => {
                drop(up.send(Ok(())));
                if let Ok(End::Stop) = end.await {
                    node.stop().await;
                }
            }
        }
    });
    // Dropping the runtime here aborts all tasks of the node, which simulates a kill.
}
