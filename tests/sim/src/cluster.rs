//! Simulates a lock cluster under a schedule of faults, and records what its clients observe.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dsd::app::bootstrap::RunningNode;
use dsd::raft::runtime::seed_this_thread;
use dsync::api::RaftStatus;
use dsync_core::config::CacheConfig;
use dsync_core::limits::tunable_limit::override_limits_from_seed;
use dsync_core::node::Role;
use futures::FutureExt as _;
use parking_lot::Mutex;

use super::backups::save_and_restore;
use super::faults::{Fault, links_schedule, schedule};
use super::hosts::{CLIENTS, Hosts, NodeSettings, simulation, spawn_clients};
use super::invariants::{CheckCounts, Invariants, Watched, ask_and_compare};
use super::members::{CHANGES_UNTIL_MS, Founding, MEMBERS, add_outsiders, members_schedule};
use dsync_harness::history::{History, Recorder, SharedHistory, Us};
use dsync_harness::load::{Mix, wait_for_no_leftovers, work};

/// The time allowed for electing a leader after a fault has ended.
const RECOVERY: Us = 5_000_000;
/// The time allowed for recovering from the first bad link, if a majority stays fully connected.
const BAD_LINK_RECOVERY: Us = 3_000_000;

/// Extra time after the longest lease, by which the locks and sessions of departed clients must be
/// gone.
const ALL_OVER: Duration = Duration::from_secs(4);

/// The parameters of a lock simulation.
#[derive(Debug, Clone, Copy)]
pub struct Setup {
    /// The seed, which determines the whole run.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of clients.
    pub clients: u32,
    /// The time until which faults are injected.
    pub faults_until_ms: u64,
    /// The clients keep working without faults up to this time, by which the cluster must have
    /// recovered.
    pub until_ms: u64,
    /// The clients' workload.
    pub mix: Mix,
    /// Whether the only faults are degraded links of one node at a time.
    pub links: bool,
    /// If set, three nodes found the cluster, and an operator adds and removes members.
    pub members: Option<Founding>,
}

impl Setup {
    /// Returns the default parameters.
    pub fn new(seed: u64) -> Self {
        let mix = Mix { pause_ms: 200, hold_ms: 200, locks: 6, ..Mix::default() };
        let faults_until_ms = 20_000;
        let until_ms = 32_000;
        let links = false;
        Self { seed, nodes: 3, clients: 5, faults_until_ms, until_ms, mix, links, members: None }
    }

    /// Returns the parameters of a longer run in which the membership changes.
    pub fn with_members(seed: u64, founding: Founding) -> Self {
        let faults_until_ms = CHANGES_UNTIL_MS;
        let until_ms = CHANGES_UNTIL_MS + 15_000;
        Self {
            nodes: MEMBERS,
            faults_until_ms,
            until_ms,
            members: Some(founding),
            ..Self::new(seed)
        }
    }

    fn fault_schedule(&self) -> Vec<(u64, Fault)> {
        if self.members.is_some() {
            return members_schedule(self.seed);
        }
        let plan = if self.links { links_schedule } else { schedule };
        plan(self.seed, self.nodes, self.faults_until_ms)
    }
}

/// The result of a lock simulation.
#[derive(Debug)]
pub struct Run {
    /// The history that the clients observed.
    pub history: History,
    /// The trace of events, in order.
    pub trace: Vec<String>,
    /// The Raft status of each node at the end.
    pub nodes: Vec<RaftStatus>,
    /// Simulated time.
    pub simulated: Duration,
    /// How many comparisons between the nodes were made.
    pub looks: CheckCounts,
    /// Backups that were restored while the clients were at work.
    pub restores: u64,
}

/// The running nodes by index, with `None` for a node that is down.
type Nodes = Rc<RefCell<Vec<Option<Watched>>>>;

/// The state of a running simulation.
struct World {
    setup: Setup,
    hosts: Hosts,
    /// Each node that runs.
    nodes: Nodes,
}

/// Runs one seed to its end.
///
/// # Panics
/// When an invariant is broken; the text names the seed.
pub fn run(setup: Setup) -> Run {
    seed_this_thread(setup.seed);
    let _drawn = override_limits_from_seed(setup.seed);
    let now = Arc::new(AtomicU64::new(0));
    let recorder = recorder(&now, setup.mix);
    let mut sim = simulation(setup.seed, setup.until_ms + 200_000);
    let told = NodeSettings { role: Some(Role::Lock), cache: CacheConfig::default() };
    let world = World {
        setup,
        hosts: Hosts::new(setup.seed, setup.nodes, told, setup.members),
        nodes: Rc::new(RefCell::new((0..setup.nodes).map(|_| None).collect())),
    };
    for at in 0..setup.nodes {
        world.add_node(&mut sim, at);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let clients = (0..setup.clients).map(|number| {
        let host = format!("client-{number}");
        let client = if number % 2 == 0 {
            world.hosts.client(&host)
        } else {
            world.hosts.gateway_client(&host)
        };
        let recorder = Arc::clone(&recorder);
        let stop = Arc::clone(&stop);
        work(client, recorder, number, setup.seed, setup.mix, stop).boxed_local()
    });
    spawn_clients(&mut sim, CLIENTS, clients.collect());
    let restores = Arc::new(AtomicU64::new(0));
    let operator = world.hosts.client("operator");
    let stopped = Arc::clone(&stop);
    let seed = setup.seed;
    let count = Arc::clone(&restores);
    sim.client("operator", async move {
        save_and_restore(&operator, seed, &stopped, &count).await;
        Ok(())
    });
    let changes = add_outsiders(&mut sim, &world.hosts, seed);
    let mut plan = setup.fault_schedule().into_iter().peekable();
    let mut outage = None;
    let mut invariants = Invariants::new(setup.seed, setup.nodes);
    loop {
        let at = u64::try_from(sim.elapsed().as_millis()).unwrap_or(u64::MAX);
        now.store(at * 1_000, Ordering::Relaxed);
        while let Some((_, fault)) = plan.next_if(|(due, _)| *due <= at) {
            world.inject_fault(&mut sim, fault, &recorder, &mut outage);
        }
        if at >= setup.until_ms {
            stop.store(true, Ordering::Relaxed);
        }
        for at in world.hosts.reap_exited_nodes(&mut sim) {
            // The node restarts on an empty disk, so its log indexes may go back.
            invariants.node(at, None);
            world.forget_node(at);
        }
        let done = sim.step().unwrap_or_else(|e| panic!("seed {}: {e}", setup.seed));
        invariants.check_nodes(&world.nodes.borrow());
        if done {
            break;
        }
    }
    changes.accepted().into_iter().for_each(|name| recorder.fired(name));
    let nodes = world.collect_raft_statuses(&mut sim, &recorder);
    let history = recorder.history();
    let simulated = sim.elapsed();
    let trace = world.hosts.trace().lines();
    let looks = invariants.check_counts();
    let restores = restores.load(Ordering::Relaxed);
    Run { history, trace, nodes, simulated, looks, restores }
}

/// Creates a recorder on simulated time. It uses the current host's clock, or the time of the last
/// step outside of a host.
pub(super) fn recorder(now: &Arc<AtomicU64>, mix: Mix) -> SharedHistory {
    let now = Arc::clone(now);
    let recorder = Recorder::new(move || {
        let last = Duration::from_micros(now.load(Ordering::Relaxed));
        turmoil::sim_elapsed().unwrap_or(last)
    });
    recorder.set_lock_delay_ms(1_000 + mix.ttl_ms / 10);
    recorder
}

impl World {
    fn add_node(&self, sim: &mut turmoil::Sim<'_>, at: usize) {
        let nodes = Rc::clone(&self.nodes);
        self.hosts.add_node(sim, at, move |node: &RunningNode| {
            if let Some(place) = nodes.borrow_mut().get_mut(at) {
                *place = Some(Watched::from_node(node));
            }
        });
    }

    fn forget_node(&self, at: usize) {
        if let Some(place) = self.nodes.borrow_mut().get_mut(at) {
            *place = None;
        }
    }

    fn inject_fault(
        &self,
        sim: &mut turmoil::Sim<'_>,
        fault: Fault,
        recorder: &SharedHistory,
        outage: &mut Option<Us>,
    ) {
        if let Fault::Kill(at)
        | Fault::PowerCut(at, _)
        | Fault::Stop(at)
        | Fault::Restart(at)
        | Fault::Wipe(at)
        | Fault::Full(at, _) = fault
        {
            self.forget_node(at);
        }
        self.hosts.apply_fault(sim, fault);
        let now = recorder.now();
        if let Some(name) = fault.name() {
            recorder.fired(name);
        }
        if self.setup.links {
            // The majority must keep serving, whatever happens to the node with the bad links.
            let begins = fault.name().is_some();
            if fault == Fault::Heal || (begins && outage.is_none()) {
                recorder.record_outage_until(now, now + BAD_LINK_RECOVERY);
                *outage = begins.then_some(now);
            }
            return;
        }
        match fault.name() {
            Some(_) => {
                outage.get_or_insert(now);
            }
            None => {
                // The outage lasts from the first fault until a while after the last one has ended.
                if let Some(begin) = outage.take() {
                    recorder.record_outage_until(begin, now + RECOVERY);
                }
            }
        }
    }

    /// Asks every node for its Raft status, after all clients have ended.
    fn collect_raft_statuses(
        &self,
        sim: &mut turmoil::Sim<'_>,
        recorder: &SharedHistory,
    ) -> Vec<RaftStatus> {
        let answers = Arc::new(Mutex::new(Vec::new()));
        let client = self.hosts.client("asker");
        let nodes = self.setup.nodes;
        let into = Arc::clone(&answers);
        let recorder = Arc::clone(recorder);
        let trace = self.hosts.trace().clone();
        let seed = self.setup.seed;
        let patience = Duration::from_millis(self.setup.mix.ttl_ms) + ALL_OVER;
        sim.client("asker", async move {
            recorder.record_leftovers(wait_for_no_leftovers(&client, patience).await);
            let said = ask_and_compare(&client, nodes, &trace, seed).await;
            *into.lock() = said;
            Ok(())
        });
        sim.run().unwrap_or_else(|e| panic!("seed {}: {e}", self.setup.seed));
        std::mem::take(&mut *answers.lock())
    }
}
