//! Simulates cache nodes on Raft under a schedule of faults, and checks what their clients observe.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsd::app::bootstrap::RunningNode;
use dsd::raft::Leadership;
use dsd::raft::runtime::seed_this_thread;
use dsync::Client;
use dsync::api::{CacheReply, CacheRequest, ViewReport};
use dsync_core::cache::line_events::WritePolicy;
use dsync_core::config::CacheConfig;
use dsync_core::limits::tunable_limit::override_limits_from_seed;
use dsync_core::node::Role;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::backups::{restore, save_with_retries};
use super::faults::{
    Fault, cache_schedule, late_schedule, links_schedule, moves_schedule, stops_schedule,
};
use super::hosts::{CLIENTS, Hosts, NodeSettings, node_name, simulation, spawn_clients};
use super::invariants::ask_and_compare;
use super::members::{CHANGES_UNTIL_MS, Founding, MEMBERS, add_outsiders, members_schedule};
use crate::cache::journal::{Journal, Summary};
use crate::cache::load::{Mix, Work, read_at_one_node, read_observation, work};
use crate::cache::test_client::{CacheTestClient, set, text};

/// The request timeout of read-only clients. A node that has the key locally answers sooner.
const READ_ONLY_TIMEOUT: Duration = Duration::from_millis(120);
/// The time within which all nodes must serve in one view after the last fault has ended.
const RECOVERY: Duration = Duration::from_secs(20);
/// The minimum time for which clients keep working after the last fault. An election takes time,
/// however short leases are.
const PEACE_MS: u64 = 3_000;
/// A store capacity, in bytes, that holds about five keys.
const FEW_KEYS: u64 = 2_200;
/// The interval at which the nodes' views are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The parameters of a cache simulation.
#[derive(Debug, Clone, Copy)]
pub struct CacheSetup {
    /// The seed, which determines the whole run.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of clients, in addition to one read-only client per node.
    pub clients: u32,
    /// The longest pause between two reads of a read-only client. 0 disables those clients.
    pub look_ms: u64,
    /// The timeout of one request. After it, a client may write through another node while the
    /// first still serves reads.
    pub patience_ms: u64,
    /// `CACHE_LEASE_MS` of all nodes.
    pub lease_ms: u64,
    /// `WRITE_POLICY` of all nodes.
    pub write: WritePolicy,
    /// Whether write-through nodes use the directory, as during an upgrade.
    pub keeps_directory: bool,
    /// The kind of faults to inject.
    pub faults: Faults,
    /// The time until which faults are injected. The clients keep working a little longer.
    pub until_ms: u64,
    /// The clients' workload.
    pub mix: Mix,
}

/// The kinds of fault schedules for a cache simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Faults {
    /// No faults.
    None,
    /// Nodes are partitioned and delayed, but never killed.
    Cuts,
    /// All kinds of faults.
    All,
    /// Keys move to a new home while their old home is partitioned.
    Moves,
    /// Sessions end while their writes are still in flight.
    Late,
    /// Nodes shut down gracefully and restart.
    Stops,
    /// The links of one node at a time are degraded.
    Links,
    /// Members are added and removed, in addition to the usual faults.
    Members(Founding),
}

impl Faults {
    fn includes(self, fault: Fault) -> bool {
        let dies = matches!(
            fault,
            Fault::Kill(_)
                | Fault::PowerCut(..)
                | Fault::Stop(_)
                | Fault::Restart(_)
                | Fault::Full(..)
                | Fault::Damage(..)
                | Fault::Rot(..)
                | Fault::Start(_)
                | Fault::KillLeader
                | Fault::KillFollower
                | Fault::StartAll
        );
        self != Self::None && (self != Self::Cuts || !dies)
    }
}

impl CacheSetup {
    fn fault_schedule(&self) -> Vec<(u64, Fault)> {
        let seed = self.seed;
        let until = self.until_ms;
        let lease = self.lease_ms;
        let mut plan = match self.faults {
            Faults::None | Faults::All => cache_schedule(seed, self.nodes, until, lease),
            Faults::Cuts => {
                // Random faults rarely isolate a node for long enough to lose its unwritten values.
                let start = until - 3 * lease;
                let mut plan = cache_schedule(seed, self.nodes, start, lease);
                plan.extend([(start, Fault::Isolate(0)), (start + 2 * lease, Fault::Heal)]);
                plan.sort_by_key(|(at, _)| *at);
                plan
            }
            Faults::Moves => moves_schedule(seed, until, lease),
            Faults::Late => late_schedule(seed, until, lease),
            Faults::Stops => stops_schedule(seed, self.nodes, until),
            Faults::Members(_) => members_schedule(seed),
            Faults::Links => links_schedule(seed, self.nodes, until),
        };
        plan.retain(|(_, fault)| self.faults.includes(*fault));
        plan
    }

    /// Returns the parameters of a longer run in which the membership changes.
    pub fn with_members(seed: u64, founding: Founding) -> Self {
        // Each removal makes writes wait for a lease, so few succeed before the changes end.
        let nodes = MEMBERS;
        let until_ms = CHANGES_UNTIL_MS + 8_000;
        let faults = Faults::Members(founding);
        Self { nodes, until_ms, faults, clients: 4, look_ms: 60, ..Self::new(seed) }
    }

    /// Returns the default parameters.
    pub fn new(seed: u64) -> Self {
        let mix = Mix {
            keys: 6,
            counters: 1,
            pause_ms: 40,
            reads: 60,
            deletes: true,
            impatient: false,
            ttl_ms: 1_500,
            evicts: false,
        };
        Self {
            seed,
            nodes: 3,
            clients: 6,
            look_ms: 30,
            patience_ms: 500,
            lease_ms: 2_000,
            write: WritePolicy::Through,
            keeps_directory: false,
            faults: Faults::All,
            until_ms: 20_000,
            mix,
        }
    }
}

/// The result of a cache simulation.
#[derive(Debug)]
pub struct CacheRun {
    /// Descriptions of all violations.
    pub violations: Vec<String>,
    /// The statistics of the run.
    pub figures: CacheRunStats,
    /// The trace of events, in order.
    pub trace: Vec<String>,
}

/// The statistics of one or more runs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CacheRunStats {
    /// Number of runs.
    pub seeds: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// Counts of the clients' requests by outcome.
    pub seen: Summary,
    /// Reads that nodes answered from their local copies.
    pub local: u64,
    /// Number of distinct views that were observed.
    pub views: usize,
    /// Number of keys for which nodes reported lost changes.
    pub lost: usize,
    /// Keys that were evicted.
    pub evicted: u64,
    /// Faults by kind.
    pub faults: BTreeMap<String, u64>,
}

impl CacheRunStats {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.simulated += other.simulated;
        self.seen += other.seen;
        self.local += other.local;
        self.views += other.views;
        self.lost += other.lost;
        self.evicted += other.evicted;
        for (kind, count) in other.faults {
            *self.faults.entry(kind).or_insert(0) += count;
        }
    }
}

/// The leadership state of each node that has been started.
type Leaders = Rc<RefCell<BTreeMap<usize, watch::Receiver<Leadership>>>>;

/// Returns the running node that leads the backing store.
fn leader(leaders: &Leaders, sim: &mut turmoil::Sim<'_>) -> Option<usize> {
    let leaders = leaders.borrow();
    let running = leaders.iter().filter(|(at, _)| sim.is_host_running(node_name(**at)));
    let says = running.map(|(at, view)| (view.borrow().mine, view.borrow().term, *at));
    says.filter(|(mine, ..)| *mine).max().map(|(_, _, at)| at)
}

/// The members of each observed view by epoch, and any conflicts between nodes.
#[derive(Debug, Default)]
struct Views {
    members: BTreeMap<u64, Vec<(String, u64)>>,
    found: Vec<String>,
}

impl Views {
    fn record_view(&mut self, view: &ViewReport) {
        let members = view.members.iter().map(|one| (one.node.clone(), one.incarnation)).collect();
        let first = self.members.entry(view.epoch).or_insert_with(|| Vec::clone(&members));
        if *first != members {
            self.found.push(format!("epoch {} is {first:?} and {members:?}", view.epoch));
        }
    }
}

/// The results of the final checks of a run.
#[derive(Debug, Default)]
struct End {
    found: Vec<String>,
    /// The keys for which nodes report lost changes.
    lost: BTreeSet<String>,
    evicted: u64,
}

/// Runs one seed to its end.
///
/// # Panics
/// If a node fails, or the simulation times out.
pub fn run_cache(setup: CacheSetup) -> CacheRun {
    seed_this_thread(setup.seed);
    let _drawn = override_limits_from_seed(setup.seed);
    let now = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&now);
    let journal = Journal::new(move || {
        let last = Duration::from_micros(clock.load(Ordering::Relaxed));
        turmoil::sim_elapsed().unwrap_or(last)
    });
    let shared = Arc::new(Work { journal, ..Work::default() });
    let mut sim = simulation(setup.seed, setup.until_ms + 200_000);
    let CacheSetup { lease_ms, write, keeps_directory, .. } = setup;
    let mut cache = CacheConfig { lease_ms, write, keeps_directory, ..CacheConfig::default() };
    cache.replica_lease_ms = if setup.seed % 4 == 2 { lease_ms } else { lease_ms.min(500) };
    if setup.mix.evicts {
        cache.memory_bytes = FEW_KEYS;
    }
    let told = NodeSettings { role: Some(Role::Cache), cache };
    let founding = if let Faults::Members(founding) = setup.faults { Some(founding) } else { None };
    let hosts = Hosts::new(setup.seed, setup.nodes, told, founding).with_skewed_clocks();
    let leaders = Leaders::default();
    for at in 0..setup.nodes {
        let leaders = Rc::clone(&leaders);
        hosts.add_node(&mut sim, at, move |node: &RunningNode| {
            leaders.borrow_mut().insert(at, node.leadership());
        });
    }
    let clients = (0..setup.clients).map(|number| {
        let patience = Duration::from_millis(setup.patience_ms);
        let hands = test_clients(&hosts, &format!("client-{number}"), patience);
        work(number, setup.seed, setup.mix, hands, Arc::clone(&shared)).boxed_local()
    });
    spawn_clients(
        &mut sim,
        CLIENTS,
        clients.chain(read_only_clients(&hosts, setup, &shared)).collect(),
    );
    let views = watch_views(&mut sim, &hosts, &shared);
    let changes = add_outsiders(&mut sim, &hosts, setup.seed);
    let mut figures = CacheRunStats { seeds: 1, ..CacheRunStats::default() };
    let mut plan = setup.fault_schedule().into_iter().peekable();
    loop {
        let at = u64::try_from(sim.elapsed().as_millis()).unwrap_or(u64::MAX);
        now.store(at * 1_000, Ordering::Relaxed);
        while let Some((_, fault)) = plan.next_if(|(due, _)| *due <= at) {
            for fault in fault.resolve_with_leader(leader(&leaders, &mut sim), setup.nodes) {
                hosts.apply_fault(&mut sim, fault);
                count_faults(&mut figures, fault.name());
            }
        }
        if at >= setup.until_ms + PEACE_MS.max(2 * setup.lease_ms) {
            shared.stop.store(true, Ordering::Relaxed);
        }
        hosts.reap_exited_nodes(&mut sim);
        if sim.step().unwrap_or_else(|e| panic!("seed {}: {e}", setup.seed)) {
            break;
        }
    }
    count_faults(&mut figures, changes.accepted());
    let end = run_final_checks(&mut sim, &hosts, &shared, setup.seed);
    let views = std::mem::take(&mut *views.lock());
    figures.simulated = sim.elapsed();
    figures.seen = shared.journal.summary();
    figures.local = shared.local.load(Ordering::Relaxed);
    figures.views = views.members.len();
    (figures.lost, figures.evicted) = (end.lost.len(), end.evicted);
    // Keys with reported losses are exempt. All other keys must be linearizable.
    let mut violations = shared.journal.violations_of(|key| !end.lost.contains(key));
    violations.extend(views.found);
    violations.extend(end.found);
    CacheRun { violations, figures, trace: hosts.trace().lines() }
}

/// Returns one read-only client task for each node.
fn read_only_clients(
    hosts: &Hosts,
    setup: CacheSetup,
    shared: &Arc<Work>,
) -> impl Iterator<Item = LocalBoxFuture<'static, ()>> {
    let nodes = if setup.look_ms > 0 { hosts.nodes() } else { 0 };
    (0..nodes).zip(setup.clients..).map(move |(at, number)| {
        let user = CacheTestClient::new(hosts.client_at(&format!("client-{number}"), at));
        let mix = Mix { pause_ms: setup.look_ms, ..setup.mix };
        let user = user.with_timeout(READ_ONLY_TIMEOUT);
        read_at_one_node(number, setup.seed, mix, user, Arc::clone(shared)).boxed_local()
    })
}

fn count_faults(figures: &mut CacheRunStats, faults: impl IntoIterator<Item = &'static str>) {
    for name in faults {
        *figures.faults.entry(name.to_owned()).or_insert(0) += 1;
    }
}

/// Returns one client for each single node, followed by one that may use any node.
fn test_clients(hosts: &Hosts, name: &str, patience: Duration) -> Vec<CacheTestClient> {
    let each = (0..hosts.nodes()).map(|at| hosts.client_at(name, at));
    let all = each.chain([hosts.gateway_client(name)]);
    all.map(|client| CacheTestClient::new(client).with_timeout(patience)).collect()
}

/// Polls the views of all nodes until the workload stops.
fn watch_views(sim: &mut turmoil::Sim<'_>, hosts: &Hosts, shared: &Arc<Work>) -> Arc<Mutex<Views>> {
    let views = Arc::new(Mutex::new(Views::default()));
    let watchers = (0..hosts.nodes()).map(|at| {
        let user = CacheTestClient::new(hosts.client_at(&format!("watcher-{at}"), at));
        let user = user.with_timeout(Duration::from_millis(500));
        let views = Arc::clone(&views);
        let shared = Arc::clone(shared);
        let watching = async move {
            while !shared.stop.load(Ordering::Relaxed) {
                if let Ok(view) = user.view().await {
                    views.lock().record_view(&view);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        watching.boxed_local()
    });
    // The watchers have their own host, so that no fault separates them from a node.
    spawn_clients(sim, "watchers", watchers.collect());
    views
}

/// Runs the final checks: all nodes must serve in one view, agree on every key, and have the same
/// Raft state.
fn run_final_checks(
    sim: &mut turmoil::Sim<'_>,
    hosts: &Hosts,
    shared: &Arc<Work>,
    seed: u64,
) -> End {
    let end = Arc::new(Mutex::new(End::default()));
    let hands = test_clients(hosts, "asker", RECOVERY);
    let any = hosts.client("asker");
    let nodes = hosts.nodes();
    let back = hosts.write_back();
    let shared = Arc::clone(shared);
    let into = Arc::clone(&end);
    let trace = hosts.trace().clone();
    sim.client("asker", async move {
        let hands = hands.get(..nodes).unwrap_or_default();
        let mut found = Vec::new();
        if !wait_for_one_view(hands).await {
            found.push("not all nodes serve in one view at the end".to_owned());
        }
        found.extend(read_all(hands, &shared.journal).await);
        // With write-back, a node may hold a newer value than the restored one.
        if !back {
            found.extend(check_backup_restore(hands, &any).await);
        }
        let mut lost = BTreeSet::new();
        for user in hands {
            match user.ask(CacheRequest::Lost { from: 0 }).await {
                Ok(CacheReply::Lost { items: keys, more: false }) => {
                    lost.extend(keys.iter().map(|one| one.key.to_string()));
                }
                other => found.push(format!("of what was lost a node says {other:?}")),
            }
        }
        let said = ask_and_compare(&any, nodes, &trace, seed).await;
        if said.len() != nodes {
            found.push(format!("{} of {nodes} nodes tell their Raft status", said.len()));
        }
        let usage = CacheTestClient::new(any).usage().await;
        *into.lock() = End { found, lost, evicted: usage.map_or(0, |usage| usage.evicted) };
        Ok(())
    });
    sim.run().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    std::mem::take(&mut *end.lock())
}

/// Checks that restoring a backup brings back the old value, and that versions are not reused
/// afterwards.
async fn check_backup_restore(hands: &[CacheTestClient], any: &Client) -> Vec<String> {
    let Some(user) = hands.first() else { return Vec::new() };
    let mut seen = Vec::new();
    let mut backup = Vec::new();
    let evicted = async || user.usage().await.map(|usage| usage.evicted).ok();
    let before = evicted().await;
    let is_evicting = async || before.is_some() && evicted().await > before;
    for value in ["old", "new"] {
        match user.apply_action("saved", set(value)).await {
            Ok(changed) => seen.push(changed.version),
            Err(fault) => return vec![format!("nothing can be set in peace: {fault}")],
        }
        if value == "old" {
            backup = save_with_retries(any).await;
        }
    }
    if !restore(any, &backup).await {
        return vec!["a backup cannot be restored in peace".to_owned()];
    }
    let mut found = Vec::new();
    for user in hands {
        match user.get_with_version("saved", None).await {
            // Eviction normally spares the newest tenth of the keys, but a store of five keys is
            // too small for that.
            Ok(got) if got.value.is_none() && is_evicting().await => {}
            Ok(got) if got.value.as_ref().map(text).as_deref() != Some("old") => {
                found.push(format!("{got:?} after a restore"));
            }
            Ok(_) => {}
            Err(fault) => found.push(format!("a restored key cannot be read: {fault}")),
        }
    }
    // Clients saw the version that was written after the backup, so it must not be issued again.
    match user.apply_action("saved", set("newer")).await {
        Ok(changed) => seen.push(changed.version),
        Err(fault) => found.push(format!("a restored key cannot be set: {fault}")),
    }
    if !seen.is_sorted_by(|a, b| a < b) {
        found.push(format!("versions before and after a restore: {seen:?}"));
    }
    found
}

async fn wait_for_one_view(hands: &[CacheTestClient]) -> bool {
    let begun = tokio::time::Instant::now();
    while begun.elapsed() < RECOVERY {
        let mut epochs = Vec::new();
        for user in hands {
            if let Ok(view) = user.view().await
                && view.serving
                && view.members.len() == hands.len()
            {
                epochs.push(view.epoch);
            }
        }
        let count = epochs.len();
        epochs.dedup();
        if count == hands.len() && epochs.len() == 1 {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

/// Reads every key twice at every node, because the second read may come from the node's local
/// copy.
async fn read_all(hands: &[CacheTestClient], journal: &Journal) -> Vec<String> {
    let mut found = Vec::new();
    for key in journal.keys() {
        for (at, user) in hands.iter().chain(hands).enumerate() {
            let begun = journal.now();
            match user.get_with_version(&key, None).await {
                Ok(got) => journal.record("asker", &key, begun, read_observation(&got)),
                Err(fault) => found.push(format!("{key} cannot be read at {at}: {fault}")),
            }
        }
    }
    found
}
