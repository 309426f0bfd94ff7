//! The recommended deployment under faults that never end: three nodes with all roles, whose logs
//! share one disk on each machine.
//!
//! Besides the safety of each role, a run checks that every role serves while the faults last, and
//! that logs and write queues stay bounded.

mod clients;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dsd::raft::runtime::seed_this_thread;
use dsd::raft::{Core, EngineOptions};
use dsync_core::config::CacheConfig;
use dsync_core::node::Role;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::Deserialize;

use self::clients::Workload;
use super::faults::Fault;
use super::hosts::{Hosts, NodeSettings, simulation};

const NODES: usize = 3;
/// The highest disk sync latency at which every role must still serve requests.
const SLOW_MS: u64 = 1_000;
/// The sync latency that simulates a hung disk, which is longer than any run.
const HUNG_MS: u64 = 3_600_000;
/// The limit of each log. It is small, so that a run exceeds it many times over.
const LOG_BYTES: usize = 8 << 20;
/// The most bytes that may be queued for the disk by one role.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// Time for an election and new read leases, at one second for each sync.
const RECOVERY: Duration = Duration::from_secs(20);

/// The fault scenario of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum Scenario {
    /// Some disks become slow, and then a leader's machine dies.
    Failover,
    /// All disks are slow, even while the cluster is founded.
    SlowStart,
    /// A follower's disk is slow or hangs, while large values are written.
    SlowFollower,
    /// A leader's disk is slow or hangs, while large values are written.
    SlowLeader,
    /// A disk is slow, and a leader's links are slow or work in only one direction.
    BadLinks,
}

impl Scenario {
    /// Returns the faults of the scenario, which begin a few seconds apart. The first seeds cover
    /// the extreme cases.
    fn faults(self, seed: u64, leader: usize) -> Vec<Fault> {
        let mut random = SmallRng::seed_from_u64(seed);
        let delay = if seed < 7 { SLOW_MS } else { random.random_range(200..=SLOW_MS) };
        let slow_or_hung = if seed.is_multiple_of(2) { delay } else { HUNG_MS };
        let follower = (leader + random.random_range(1..NODES)) % NODES;
        match self {
            Self::Failover => {
                let subset = 7 - seed % 7;
                let slow = (0..NODES).filter(|offset| subset >> offset & 1 == 1);
                let slow = slow.map(|offset| Fault::Hang((leader + offset) % NODES, delay));
                slow.chain([Fault::Kill(leader)]).collect()
            }
            Self::SlowStart => (0..NODES).map(|at| Fault::Hang(at, delay)).collect(),
            Self::SlowFollower => vec![Fault::Hang(follower, slow_or_hung)],
            Self::SlowLeader => vec![Fault::Hang(leader, slow_or_hung)],
            Self::BadLinks => {
                let link = match seed % 3 {
                    0 => Fault::Slow(leader, 100),
                    1 => Fault::Deaf(leader),
                    _ => Fault::CutOff(leader),
                };
                vec![Fault::Hang(follower, delay), link]
            }
        }
    }
}

struct Deployment {
    sim: turmoil::Sim<'static>,
    hosts: Hosts,
    /// The engines of each running node, in the order of [`Role::ALL`].
    engines: Rc<RefCell<BTreeMap<usize, Vec<Core>>>>,
}

impl Deployment {
    fn new(seed: u64) -> Self {
        let settings = NodeSettings { role: None, cache: CacheConfig::default() };
        let options = EngineOptions { log_bytes: LOG_BYTES, ..EngineOptions::for_production() };
        let hosts = Hosts::new(seed, NODES, settings, None).with_engine(options);
        let mut this = Self { sim: simulation(seed, 300_000), hosts, engines: Rc::default() };
        for at in 0..NODES {
            let engines = Rc::clone(&this.engines);
            this.hosts.add_node(&mut this.sim, at, move |node| {
                engines.borrow_mut().insert(at, node.engines());
            });
        }
        this
    }

    fn leader(&self, role: Role) -> Option<usize> {
        let index = Role::ALL.iter().position(|other| *other == role)?;
        let leads = |engine: &Core| engine.metrics().state.is_leader();
        let engines = self.engines.borrow();
        engines.iter().find(|(_, roles)| roles.get(index).is_some_and(leads)).map(|(at, _)| *at)
    }

    fn inject_fault(&mut self, fault: Fault) {
        self.hosts.apply_fault(&mut self.sim, fault);
        if let Fault::Kill(at) = fault {
            self.engines.borrow_mut().remove(&at);
        }
    }

    /// Runs the simulation for `duration`, or until all clients have finished.
    fn run_for(&mut self, duration: Duration) {
        let end = self.sim.elapsed().saturating_add(duration);
        while self.sim.elapsed() < end && !self.sim.step().expect("no host fails") {
            if self.sim.elapsed().as_millis().is_multiple_of(100) {
                self.check_bounds();
            }
        }
    }

    fn check_bounds(&self) {
        for (at, engines) in self.engines.borrow().iter() {
            for (role, engine) in Role::ALL.iter().zip(engines) {
                let log = engine.log().status().bytes;
                let queued = engine.log().queued_bytes();
                // Compaction begins at the limit, and writes continue meanwhile.
                assert!(log <= 3 * LOG_BYTES, "the {role} log of node {at} has {log} bytes");
                assert!(queued <= QUEUED_BYTES_MAX, "node {at} queues {queued} bytes of {role}");
            }
        }
    }
}

/// Runs one seed of a scenario.
///
/// # Panics
/// If a role breaks a guarantee, does not serve, or exceeds a bound.
pub fn run_deployment(scenario: Scenario, seed: u64) {
    seed_this_thread(seed);
    let mut cluster = Deployment::new(seed);
    if scenario == Scenario::SlowStart {
        scenario.faults(seed, 0).into_iter().for_each(|fault| cluster.inject_fault(fault));
    }
    clients::initialize_cluster(&mut cluster.sim, &cluster.hosts);
    cluster.run_for(Duration::MAX);

    let workload = Workload::start(&mut cluster.sim, &cluster.hosts, seed);
    let has_bulk_writes = matches!(scenario, Scenario::SlowFollower | Scenario::SlowLeader);
    let role = if has_bulk_writes || seed % 2 == 1 { Role::Cache } else { Role::Lock };
    let faults = scenario.faults(seed, cluster.leader(role).expect("the role has served"));
    for fault in &faults {
        cluster.run_for(Duration::from_secs(2));
        cluster.inject_fault(*fault);
    }
    if has_bulk_writes {
        clients::write_in_bulk(&mut cluster.sim, &cluster.hosts, 8 * LOG_BYTES);
    }
    cluster.run_for(RECOVERY);

    let is_reachable = |at: &usize| {
        ![Fault::Kill(*at), Fault::Deaf(*at), Fault::CutOff(*at)]
            .iter()
            .any(|it| faults.contains(it))
    };
    for at in (0..NODES).filter(is_reachable) {
        clients::require_service(&mut cluster.sim, &cluster.hosts, at);
    }
    cluster.run_for(Duration::from_secs(10));
    workload.stop();
    cluster.run_for(Duration::MAX);
    workload.check();
}
