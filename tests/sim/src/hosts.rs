//! The hosts of a simulated cluster: nodes with their disks, clients, and fault injection.

use std::sync::Arc;
use std::time::Duration;

use dsd::app::bootstrap::{Host, RunningNode};
use dsd::raft::EngineOptions;
use dsd::raft::storage::fs::{Crash, SimFs};
use dsd::raft::storage::log::{LogOptions, WriterKind};
use dsd::server::Limits;
use dsd::telemetry::{Recent, Telemetry};
use dsync::api::{AdminReply, AdminRequest, RaftStatus};
use dsync::net::Net;
use dsync::{CallOptions, Client, ClientConfig};
use dsync_core::Fault as Refusal;
use dsync_core::limits::tunable_limit::TunableLimit;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::disks;
use super::faults::Fault;
use super::files::Files;
pub(super) use super::files::NodeSettings;
use super::members::{Founding, GATEWAY, STRAY};
use super::net::{Clock, Conditions, SimNetwork};
use super::trace::Trace;

/// The size of one Raft log segment, in bytes.
static SEGMENT: TunableLimit =
    TunableLimit::new("simulation: segment of a log", 16 << 10, 16 << 20);
/// The length of a simulation step. It equals the duration of a sync, and is below the longest
/// message latency.
const TICK: Duration = Duration::from_millis(2);
/// The longest latency of a message on a healthy network.
const TRIP: Duration = Duration::from_millis(15);

/// Creates a simulation that takes all randomness from `seed`, and fails if it runs longer than
/// `within_ms`.
pub(super) fn simulation(seed: u64, within_ms: u64) -> turmoil::Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .enable_random_order()
        .simulation_duration(Duration::from_millis(within_ms))
        .tick_duration(TICK)
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(TRIP)
        .tcp_capacity(65_536)
        .build()
}

/// Returns the host name of the node at index `at`.
pub(super) fn node_name(at: usize) -> String {
    format!("node-{at}")
}

/// The name of the simulated host on which the clients run.
pub(super) const CLIENTS: &str = "clients";

/// Runs all these clients on one host. Each host costs time at every step, and no fault
/// distinguishes between clients.
pub(super) fn spawn_clients(
    sim: &mut turmoil::Sim<'_>,
    host: &str,
    clients: Vec<LocalBoxFuture<'static, ()>>,
) {
    sim.client(host, async move {
        let tasks: Vec<_> = clients.into_iter().map(tokio::task::spawn_local).collect();
        for task in tasks {
            task.await?;
        }
        Ok(())
    });
}

/// The lifecycle state of a node's current process, including the ways in which it may exit.
#[derive(Debug, Default)]
struct Life {
    /// Cancelled to make the node shut down.
    stop: CancellationToken,
    /// Whether the node may exit, because it was asked to stop or its disk is full.
    may_end: bool,
    /// Whether the node restarts as soon as it has exited.
    again: bool,
    /// How often the node has been started.
    starts: u64,
    /// Whether the node's disk is damaged, so that it may refuse to start or may exit.
    damaged: bool,
    /// Set when the node has exited. Its host is crashed before the next step.
    over: Option<NodeExit>,
}

/// The reason why a node's process exited without being crashed by the simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeExit {
    /// The node was asked to stop, or ran out of disk space.
    Ended,
    /// The node rejected its disk or was removed from the cluster, and gets a new disk.
    Refused,
}

/// The simulated hosts of one simulation run.
#[derive(Debug)]
pub(super) struct Hosts {
    seed: u64,
    nodes: usize,
    files: Arc<Files>,
    /// Whether the nodes' clocks have different offsets and rates.
    clocks_differ: bool,
    engine: EngineOptions,
    trace: Trace,
    conditions: Conditions,
    disks: Vec<SimFs>,
    lives: Vec<Arc<Mutex<Life>>>,
}

impl Hosts {
    /// Creates the hosts. With a `founding`, the membership changes, and a [`GATEWAY`] and a
    /// [`STRAY`] exist in addition to the `nodes`.
    pub(super) fn new(
        seed: u64,
        nodes: usize,
        told: NodeSettings,
        founding: Option<Founding>,
    ) -> Self {
        let machines = founding.map_or(nodes, |_| STRAY + 1);
        let disks = (0..machines).map(|_| SimFs::new()).collect();
        let lives = (0..machines).map(|_| Arc::default()).collect();
        let trace = Trace::default();
        let files = Arc::new(Files::new(told, nodes, founding));
        let clocks_differ = false;
        let conditions = Conditions::default();
        let engine = EngineOptions::default();
        Self { seed, nodes, files, clocks_differ, engine, trace, conditions, disks, lives }
    }

    /// Gives the nodes clocks with different offsets, and with rates that differ by up to 4 %.
    pub(super) fn with_skewed_clocks(self) -> Self {
        Self { clocks_differ: true, ..self }
    }

    /// Sets the options of the nodes' Raft engines.
    pub(super) fn with_engine(self, engine: EngineOptions) -> Self {
        Self { engine, ..self }
    }

    pub(super) fn trace(&self) -> &Trace {
        &self.trace
    }

    pub(super) fn files(&self) -> &Arc<Files> {
        &self.files
    }

    pub(super) fn nodes(&self) -> usize {
        self.nodes
    }

    /// Adds a node to the simulation. `runs` is called each time that the node has started.
    pub(super) fn add_node(
        &self,
        sim: &mut turmoil::Sim<'_>,
        at: usize,
        runs: impl Fn(&RunningNode) + Clone + 'static,
    ) {
        let files = Arc::clone(&self.files);
        let number = u64::try_from(at).unwrap_or(0);
        let clock =
            if self.clocks_differ { Clock::skewed_for_host(number) } else { Clock::default() };
        let net = SimNetwork::new(&node_name(at), self.trace.clone(), self.conditions.clone());
        let net = net.with_clock(clock);
        let host = Host {
            security: None,
            net: Arc::new(net.clone()),
            fs: Arc::new(self.disks.get(at).cloned().unwrap_or_default()),
            log: LogOptions {
                writer: WriterKind::Task { sync_takes: Duration::from_millis(2) },
                segment_bytes: SEGMENT.get(),
                step_bytes: 64 << 10,
                // Keep the in-memory tail so small that entries for a lagging follower are read
                // from the disk.
                tail_bytes: 1 << 10,
            },
            limits: Limits::default(),
            engine: self.engine,
            // The gateway and the stray node found their own clusters. Their cluster ids must
            // differ above the lowest byte, because that byte holds the format.
            seed: self
                .seed
                .wrapping_mul(31)
                .wrapping_add(number << if at < GATEWAY { 0 } else { 32 }),
            started_ms: 0,
        };
        let life = self.lives.get(at).cloned().unwrap_or_default();
        sim.host(node_name(at), move || {
            let config = files.config(at);
            let host = host.clone();
            let runs = runs.clone();
            let life = Arc::clone(&life);
            let net = Arc::new(net.for_new_process());
            async move {
                let stop = CancellationToken::new();
                let (starts, damaged) = {
                    let before = life.lock();
                    (before.starts + 1, before.damaged)
                };
                *life.lock() = Life { stop: stop.clone(), starts, damaged, ..Life::default() };
                let telemetry = Telemetry::new(Recent::default());
                // Vary the seed with each start, so that a node on a new disk gets a new Raft id.
                let seed = host.seed.wrapping_add(starts << 16);
                // The incarnation must change too, as it would with a real clock, which keeps
                // running while a disk is replaced.
                let host = Host { net, seed, started_ms: starts, ..host };
                let node = match RunningNode::start(config, Vec::new(), telemetry, host).await {
                    Ok(node) => node,
                    Err(_) if damaged => {
                        life.lock().over = Some(NodeExit::Refused);
                        return std::future::pending().await;
                    }
                    Err(why) => return Err(why.into()),
                };
                runs(&node);
                let failed = tokio::select! {
                    why = node.wait_for_failure() => Some(why),
                    () = node.wait_until_removed() => {
                        node.stop().await;
                        life.lock().over = Some(NodeExit::Refused);
                        return std::future::pending().await;
                    }
                    () = stop.cancelled() => None,
                };
                match failed {
                    None => node.stop().await,
                    Some(_) if life.lock().may_end => {}
                    Some(_) if damaged => {
                        life.lock().over = Some(NodeExit::Refused);
                        return std::future::pending().await;
                    }
                    Some(why) => return Err(why.into()),
                }
                life.lock().over = Some(NodeExit::Ended);
                std::future::pending().await
            }
        });
    }

    /// Returns a client on `host` that knows all nodes.
    pub(super) fn client(&self, host: &str) -> Client {
        self.client_with_endpoints(
            host,
            (0..self.nodes).flat_map(|at| self.files.addresses(at)).collect(),
        )
    }

    /// Like `client`, but in runs with membership changes its requests go through a node of another
    /// role.
    pub(super) fn gateway_client(&self, host: &str) -> Client {
        self.files.founding.map_or_else(
            || self.client(host),
            |_| self.client_with_endpoints(host, self.files.addresses(GATEWAY)),
        )
    }

    /// Returns a client on `host` that connects only to the node at index `at`.
    pub(super) fn client_at(&self, host: &str, at: usize) -> Client {
        self.client_with_endpoints(host, self.files.addresses(at)).fail_fast()
    }

    fn client_with_endpoints(&self, host: &str, endpoints: Vec<String>) -> Client {
        let connect_timeout = Duration::from_secs(1);
        let config = ClientConfig { endpoints, connect_timeout, name: host.to_owned() };
        Client::new(config, self.network(host))
    }

    /// Returns the network of a client on `host`.
    pub(super) fn network(&self, host: &str) -> Net {
        Arc::new(SimNetwork::new(host, self.trace.clone(), self.conditions.clone()))
    }

    /// Injects a fault, or ends one.
    pub(super) fn apply_fault(&self, sim: &mut turmoil::Sim<'_>, fault: Fault) {
        self.trace.add(&format!("{fault:?}"));
        match fault {
            Fault::Kill(at) => self.crash(sim, at, Crash::Process),
            Fault::PowerCut(at, seed) => self.crash(sim, at, Crash::Scattered(seed)),
            Fault::Stop(at) | Fault::Restart(at) | Fault::Full(at, _) => {
                self.expect_exit(sim, at, fault);
            }
            Fault::Start(at) => self.start(sim, at),
            Fault::Move(at) => self.files.move_node(at),
            Fault::Wipe(at) => self.wipe(sim, at),
            Fault::Damage(at, seed) => self.damage(sim, at, seed),
            Fault::Rot(at, seed) => {
                if let Some((life, disk)) = self.lives.get(at).zip(self.disks.get(at)) {
                    life.lock().damaged = true;
                    disks::corrupt_log(disk, seed);
                }
            }
            Fault::Hang(at, by) => {
                if let Some(disk) = self.disks.get(at) {
                    disk.set_sync_delay(Duration::from_millis(by));
                }
            }
            Fault::Cut(a, b) => sim.partition(node_name(a), node_name(b)),
            Fault::CutOneWay(a, b) => sim.partition_oneway(node_name(a), node_name(b)),
            Fault::Isolate(at) => {
                for other in self.others(at) {
                    sim.partition(node_name(at), other);
                }
            }
            Fault::CutOff(at) => {
                for other in self.other_nodes(at) {
                    sim.partition(node_name(at), other);
                }
            }
            Fault::CutOffTwo(a, b) => {
                for other in (0..self.nodes).filter(|n| *n != a && *n != b).map(node_name) {
                    sim.partition(node_name(a), other.as_str());
                    sim.partition(node_name(b), other);
                }
            }
            Fault::Hold(at) => {
                for other in self.other_nodes(at) {
                    sim.hold(node_name(at), other);
                }
            }
            Fault::HoldBetween(a, b) => sim.hold(node_name(a), node_name(b)),
            Fault::ReleaseBetween(a, b) => sim.release(node_name(a), node_name(b)),
            Fault::Slow(at, ms) => self.set_link_latency(sim, at, Duration::from_millis(ms)),
            Fault::Pause(at) => {
                for other in self.others(at) {
                    sim.hold(node_name(at), other);
                }
            }
            Fault::Deaf(_) | Fault::Closed(..) | Fault::Names(_) => self.conditions.add(fault),
            // These faults must first be resolved with `Fault::resolve_with_leader`.
            Fault::KillLeader
            | Fault::KillFollower
            | Fault::CutOffFollower
            | Fault::HoldFollower
            | Fault::HoldFromLeader
            | Fault::ReleaseFromLeader
            | Fault::CutFollowers
            | Fault::StartAll => {}
            Fault::Heal => self.heal(sim),
        }
    }

    fn heal(&self, sim: &turmoil::Sim<'_>) {
        self.conditions.heal();
        for at in 0..self.nodes {
            self.set_link_latency(sim, at, TRIP);
            for other in self.others(at) {
                // Deliver the messages that were held back.
                sim.release(node_name(at), other);
            }
        }
    }

    fn wipe(&self, sim: &mut turmoil::Sim<'_>, at: usize) {
        self.crash(sim, at, Crash::Process);
        self.disks.get(at).inspect(|disk| disk.wipe());
        self.files.renew(at);
    }

    fn set_link_latency(&self, sim: &turmoil::Sim<'_>, at: usize, trip: Duration) {
        for other in self.other_nodes(at) {
            sim.set_link_max_message_latency(node_name(at), other, trip);
        }
    }

    fn other_nodes(&self, at: usize) -> impl Iterator<Item = String> {
        (0..self.nodes).filter(move |n| *n != at).map(node_name)
    }

    fn others(&self, at: usize) -> Vec<String> {
        self.other_nodes(at).chain([CLIENTS.to_owned()]).collect()
    }

    /// Crashes the hosts of nodes that have exited, and restarts those that need a new disk on an
    /// empty one. Returns the indexes of the latter. Must be called before each step.
    pub(super) fn reap_exited_nodes(&self, sim: &mut turmoil::Sim<'_>) -> Vec<usize> {
        let mut renewed = Vec::new();
        for (at, life) in self.lives.iter().enumerate() {
            let over = life.lock().over.take();
            if over.is_some() {
                self.crash(sim, at, Crash::Process);
            }
            if over == Some(NodeExit::Ended) && std::mem::take(&mut life.lock().again) {
                self.start(sim, at);
            }
            if over == Some(NodeExit::Refused)
                && let Some(disk) = self.disks.get(at)
            {
                self.trace.add(&format!("{} gets a new disk", node_name(at)));
                disk.wipe();
                self.files.renew(at);
                life.lock().damaged = false;
                sim.bounce(node_name(at));
                renewed.push(at);
            }
        }
        renewed
    }

    /// Damages the disk of a node that is down.
    fn damage(&self, sim: &mut turmoil::Sim<'_>, at: usize, seed: u64) {
        let (Some(life), Some(disk)) = (self.lives.get(at), self.disks.get(at)) else { return };
        // A process that was told to stop may not have ended yet.
        self.crash(sim, at, Crash::Process);
        life.lock().damaged = true;
        disks::damage(disk, seed);
    }

    fn expect_exit(&self, sim: &mut turmoil::Sim<'_>, at: usize, fault: Fault) {
        let (Some(life), Some(disk)) = (self.lives.get(at), self.disks.get(at)) else { return };
        if !sim.is_host_running(node_name(at)) {
            return;
        }
        let mut life = life.lock();
        life.may_end = true;
        life.again = matches!(fault, Fault::Restart(_));
        match fault {
            Fault::Full(_, bytes) => disk.limit_free_space(Some(bytes)),
            _ => life.stop.cancel(),
        }
    }

    /// Starts a node that is down, or restarts one that was expected to exit and has not.
    fn start(&self, sim: &mut turmoil::Sim<'_>, at: usize) {
        let (Some(life), Some(disk)) = (self.lives.get(at), self.disks.get(at)) else { return };
        disk.limit_free_space(None);
        let ends = std::mem::take(&mut life.lock().may_end);
        if ends {
            // If the node exited in this very step, clear that, or its new process would be crashed
            // instead.
            life.lock().over.take_if(|over| *over == NodeExit::Ended);
            self.crash(sim, at, Crash::Process);
        }
        if !sim.is_host_running(node_name(at)) {
            sim.bounce(node_name(at));
        }
    }

    fn crash(&self, sim: &mut turmoil::Sim<'_>, at: usize, how: Crash) {
        if !sim.is_host_running(node_name(at)) {
            return;
        }
        sim.crash(node_name(at));
        if let Some(disk) = self.disks.get(at) {
            disk.crash(how);
        }
    }
}

/// Asks every node for its Raft status. Nodes that do not answer are noted in the trace.
pub(super) async fn ask_all(client: &Client, nodes: usize, trace: &Trace) -> Vec<RaftStatus> {
    let mut answers = Vec::new();
    for at in 0..nodes {
        match ask(client, &node_name(at)).await {
            Ok(AdminReply::Raft(status)) => answers.push(*status),
            other => trace.add(&format!("{} says at the end: {other:?}", node_name(at))),
        }
    }
    answers
}

/// Asks a node for its Raft status, with retries. A connection that died during a partition may be
/// noticed only when it is used, which fails one request.
async fn ask(client: &Client, node: &str) -> Result<AdminReply, Refusal> {
    let mut tries = 3;
    loop {
        tries -= 1;
        let options = CallOptions {
            timeout: Duration::from_secs(5),
            target: Some(node.to_owned()),
            request_id: tries,
        };
        match client.admin(AdminRequest::RaftStatus, options).await.and_then(|a| a.result) {
            Err(refusal) if refusal.retryable && tries > 0 => {}
            answer => return answer,
        }
    }
}
