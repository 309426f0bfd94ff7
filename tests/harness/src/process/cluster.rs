//! A cluster of real processes in a folder of its own.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dsync::api::{AdminReply, AdminRequest, RaftStatus};
use dsync::{CallOptions, Client, ClientConfig};
use dsync_core::node::Role;
use futures::future::join_all;
use rustix::process::Signal;
use tempfile::TempDir;

use super::dsctl::{self, Run};
use super::local;
use super::node::Node;
use super::panics::panics;
use super::ports::Ports;
use super::proxy::{Faults, Proxy};

/// The configuration of a test cluster.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// The number of nodes. 0 means 3.
    pub size: usize,
    /// The role of the nodes. The default is `lock`.
    pub role: Option<Role>,
    /// Extra lines for every node's `.env` file.
    pub lines: String,
    /// The address of all nodes, if it is not 127.0.0.1.
    pub host: Option<&'static str>,
    /// Puts a fault proxy in front of every node.
    pub proxied: bool,
    /// Seeds the choice of the chunks that the proxies' faults affect.
    pub seed: u64,
}

/// A cluster's nodes, files and ports. Dropping it kills the nodes.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes in order of their numbers, starting with `node-lock-1` or its equivalent for
    /// another role.
    pub nodes: Vec<Node>,
    /// Controls the network faults between the nodes, if they are proxied.
    pub faults: Faults,
    plan: Plan,
    proxies: Vec<Proxy>,
    ports: Ports,
    folder: Option<TempDir>,
}

/// A Raft leader that a quorum has acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// The leader's index in [`Cluster::nodes`].
    pub at: usize,
    /// The leader's term.
    pub term: u64,
}

/// Time that an election may take on a loaded machine before a test gives up.
pub const ELECTION_PATIENCE: Duration = Duration::from_secs(30);

impl Cluster {
    /// Writes the files of a cluster and starts nothing.
    pub fn prepare(plan: Plan) -> Self {
        let folder = TempDir::with_prefix("dsync-test-").expect("a temporary folder can be made");
        let mut ports = Ports::claim();
        let role = plan.role.unwrap_or(Role::Lock);
        let size = if plan.size == 0 { 3 } else { plan.size };
        let host = plan.host.unwrap_or("127.0.0.1");
        let listen: Vec<u16> = (0..size).map(|_| ports.take()).collect();
        let advertise: Vec<u16> =
            if plan.proxied { (0..size).map(|_| ports.take()).collect() } else { listen.clone() };
        let nodes = (0..size)
            .map(|i| {
                let address = |port: &u16| format!("{host}:{port}");
                let peers: Vec<String> = advertise
                    .iter()
                    .enumerate()
                    .filter(|(j, _)| *j != i)
                    .map(|(_, p)| address(p))
                    .collect();
                let own = advertise.get(i).map(address).expect("one port per node");
                let lines = format!(
                    "PEER_ADDRESSES={}\nNODE_ADVERTISE={own}\n{}\n",
                    peers.join(","),
                    plan.lines
                );
                let name = format!("node-{role}-{}", i + 1);
                let port = listen.get(i).copied().expect("one port per node");
                let mut node =
                    Node::prepare_at(folder.path(), &name, (host, port), ports.take(), &lines);
                node.advertise = own;
                node.role = role;
                node
            })
            .collect();
        let faults = Faults::new(plan.seed);
        Self { nodes, faults, plan, proxies: Vec::new(), ports, folder: Some(folder) }
    }

    /// Builds a cluster from nodes that were already prepared in `folder`, without starting them.
    pub fn of(nodes: Vec<Node>, ports: Ports, folder: TempDir) -> Self {
        let faults = Faults::new(0);
        let plan = Plan::default();
        Self { nodes, faults, plan, proxies: Vec::new(), ports, folder: Some(folder) }
    }

    /// Starts `size` nodes and waits until they have a leader.
    pub async fn start(size: usize) -> Self {
        Self::start_plan(Plan { size, ..Plan::default() }).await
    }

    /// Starts a planned cluster and waits until it has a leader.
    pub async fn start_plan(plan: Plan) -> Self {
        let mut cluster = Self::prepare(plan);
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        // A majority can elect a leader before the other nodes have joined, or even started.
        cluster.wait_for_convergence().await;
        cluster
    }

    /// Founds a cluster of only the first node of a plan, whose `JOIN` names itself. The other nodes
    /// are configured with it as their peer.
    pub async fn start_alone(plan: Plan) -> Self {
        let mut cluster = Self::prepare(plan);
        let first = cluster.node(0).advertise.clone();
        cluster.nodes.iter().for_each(|node| node.set_peer_addresses(&[&first]));
        cluster.node(0).replace_peers(&format!("JOIN={first}"));
        cluster.start_proxies().await;
        cluster.node(0).spawn();
        cluster.nodes[0].wait_until_logged("dsctl cluster init").await;
        dsctl::run(&cluster.nodes[0].listen, &["cluster", "init", "--timeout", "30s"])
            .await
            .expect(0);
        cluster.wait_for_leader().await;
        cluster
    }

    async fn start_proxies(&mut self) {
        if self.plan.proxied && self.proxies.is_empty() {
            for node in &self.nodes {
                let proxy =
                    Proxy::start(&node.name, &node.advertise, &node.listen, self.faults.clone());
                self.proxies.push(proxy.await.expect("a claimed port can be listened on"));
            }
        }
    }

    /// Starts every node that is not running, behind a proxy if the plan asks for one.
    pub async fn spawn_all(&mut self) {
        self.start_proxies().await;
        for node in self.nodes.iter_mut().filter_map(|n| (!n.is_running()).then_some(n)) {
            node.spawn();
        }
    }

    /// Returns the folder that holds the nodes' files and logs.
    pub fn folder(&self) -> &Path {
        self.folder.as_ref().expect("taken only on drop").path()
    }

    /// Reserves an unused port.
    pub fn spare_port(&mut self) -> u16 {
        self.ports.take()
    }

    /// Returns the addresses of all nodes, in the format of `DSCTL_ENDPOINTS`.
    pub fn endpoints(&self) -> String {
        self.nodes.iter().map(|n| n.listen.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Runs `dsctl` against all nodes.
    pub async fn dsctl(&self, arguments: &[&str]) -> Run {
        dsctl::run(&self.endpoints(), arguments).await
    }

    /// Returns a client that knows all nodes.
    pub fn client(&self, name: &str) -> Client {
        client_of(self.nodes.iter().map(|n| n.listen.clone()).collect(), name)
    }

    /// Returns the Raft status of each node, or `None` for a node that is down or does not answer
    /// within a second.
    pub async fn raft(&self) -> Vec<Option<RaftStatus>> {
        join_all(self.nodes.iter().map(|node| async move {
            node.pid()?;
            let client = client_of(vec![node.listen.clone()], "raft-status");
            let options = CallOptions {
                timeout: Duration::from_secs(1),
                target: Some(node.name.clone()),
                ..CallOptions::default()
            };
            let answer = client.admin(AdminRequest::RaftStatus, options).await.ok()?;
            let AdminReply::Raft(status) = answer.result.ok()? else { return None };
            Some(*status)
        }))
        .await
    }

    /// Returns the leader of the highest term, if a quorum has acknowledged it recently.
    pub async fn leader(&self) -> Option<Leader> {
        let views = self.raft().await;
        let highest = views.iter().flatten().map(|v| v.term).max()?;
        views.iter().enumerate().find_map(|(at, view)| {
            let view = view.as_ref()?;
            let fresh = view.quorum_ack_age_ms? <= view.election_timeout_ms.1;
            let leads = view.state == "leader" && view.term == highest && fresh;
            leads.then_some(Leader { at, term: view.term })
        })
    }

    /// Waits for a leader.
    pub async fn wait_for_leader(&self) -> Leader {
        local::wait_until_ready("a leader", async || self.leader().await).await
    }

    /// Waits until every running node has applied all that the leader has committed.
    pub async fn wait_for_convergence(&self) {
        self.wait_until("all running nodes to apply all that is committed", async || {
            let leader = self.leader().await?;
            let views = self.raft().await;
            let goal = views.get(leader.at)?.as_ref()?.committed;
            let running = self.nodes.iter().filter(|n| n.pid().is_some()).count();
            let there = views.iter().flatten().filter(|v| v.applied >= goal).count();
            // Every leader commits an entry of its own. Until then, the other nodes may not know
            // the leader.
            (goal > 0 && there == running).then_some(())
        })
        .await;
    }

    /// Polls until `poll` returns a value, and panics after [`ELECTION_PATIENCE`].
    pub async fn wait_until<T>(&self, what: &str, poll: impl AsyncFnMut() -> Option<T>) -> T {
        local::wait_until(what, poll).await
    }

    /// Waits until every node is a voter exactly once, and the node `wiped` has replaced its Raft
    /// id `old` with a new one.
    pub async fn wait_for_rejoin(&self, wiped: &str, old: u64) {
        self.wait_until("the wiped node to vote again", async || {
            let leader = self.leader().await?;
            let views = self.raft().await;
            let view = views.get(leader.at)?.as_ref()?;
            let new = view.voters.iter().find(|(node, ..)| node == wiped).map(|(_, _, id)| *id)?;
            let all = view.voters.len() == self.nodes.len();
            let clean = all && view.learners.is_empty() && !view.joint;
            let gone = !view.voters.iter().any(|(_, _, id)| *id == old);
            (clean && gone && new != old).then_some(())
        })
        .await;
    }

    /// Returns the Raft id of the node at index `at`, which must be running.
    pub async fn raft_id(&self, at: usize) -> u64 {
        let id = async || Some(self.raft().await.get(at)?.as_ref()?.id);
        self.wait_until(&format!("node {at} to report its Raft id"), id).await
    }

    /// Kills every node as `kill -9` does.
    pub fn kill_all(&mut self) {
        for node in &mut self.nodes {
            node.kill();
        }
    }

    /// Sends SIGTERM to every running node, and returns the exit codes.
    pub async fn stop_all(&mut self) -> Vec<i32> {
        for node in self.nodes.iter().filter(|n| n.pid().is_some()) {
            node.signal(Signal::TERM);
        }
        let mut codes = Vec::new();
        for node in self.nodes.iter_mut().filter(|n| n.pid().is_some()) {
            codes.push(node.exit_code(Duration::from_secs(30)).await);
        }
        codes
    }

    /// Returns the node at index `at`.
    pub fn node(&mut self, at: usize) -> &mut Node {
        self.nodes.get_mut(at).expect("a node of that place")
    }

    fn keep_folder(&mut self) -> Option<PathBuf> {
        self.folder.take().map(TempDir::keep)
    }
}

/// Returns a client for the given endpoints.
pub fn client_of(endpoints: Vec<String>, name: &str) -> Client {
    let config =
        ClientConfig { endpoints, connect_timeout: Duration::from_secs(2), name: name.to_owned() };
    Client::new(config, super::net())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.report_crash();
            node.kill();
        }
        let panicked = self.nodes.iter().any(|node| !panics(&node.logged()).is_empty());
        if !panicked && !std::thread::panicking() {
            return;
        }
        for node in &self.nodes {
            eprintln!("-- the end of {}'s log\n{}", node.name, node.tail(40));
        }
        if let Some(folder) = self.keep_folder() {
            eprintln!("-- logs and data are kept in {}", folder.display());
        }
        // A node that panicked fails the test in its own `drop`, which runs next.
    }
}
