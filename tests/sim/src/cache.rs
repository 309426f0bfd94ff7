//! Simulates cache nodes under a schedule of faults, and checks what their clients observe.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsd::app::bootstrap::RunningNode;
use dsd::raft::Leadership;
use dsd::raft::runtime::seed_this_thread;
use dsync::Client;
use dsync::api::CacheRequest;
use dsync_core::cache::eviction::Policy;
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
    Fault, cache_schedule, late_schedule, links_schedule, rejoins_schedule, stops_schedule,
};
use super::hosts::{CLIENTS, Hosts, NodeSettings, node_name, simulation, spawn_clients};
use super::invariants::ask_and_compare;
use super::members::{CHANGES_UNTIL_MS, Founding, MEMBERS, add_outsiders, members_schedule};
use dsync_harness::cache::journal::{Journal, Summary};
use dsync_harness::cache::test_client::{CacheTestClient, set, text};
use dsync_harness::load::cache::{Mix, Work, read_at_one_node, read_observation, work};

/// The request timeout of read-only clients. A node that has the key locally answers sooner.
const READ_ONLY_TIMEOUT: Duration = Duration::from_millis(120);
/// The time within which all nodes must serve after the last fault has ended.
const RECOVERY: Duration = Duration::from_secs(20);
/// The minimum time for which clients keep working after the last fault. An election takes time,
/// however short leases are.
const PEACE_MS: u64 = 3_000;
/// A store capacity, in bytes, that holds about five keys.
const FEW_KEYS: u64 = 2_200;
/// The interval at which the nodes are asked whether they serve.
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
    /// The longest `CACHE_LEASE_MS` that a seed may draw. The faults are timed by it.
    pub lease_ms: u64,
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
    /// All kinds of faults.
    All,
    /// A dead node returns just as another is cut off.
    Rejoins,
    /// Leases end while writes are still in flight.
    Late,
    /// Nodes shut down gracefully and restart.
    Stops,
    /// The links of one node at a time are degraded.
    Links,
    /// Members are added and removed, in addition to the usual faults.
    Members(Founding),
}

impl CacheSetup {
    fn fault_schedule(&self) -> Vec<(u64, Fault)> {
        let seed = self.seed;
        let until = self.until_ms;
        let lease = self.lease_ms;
        match self.faults {
            Faults::All => cache_schedule(seed, self.nodes, until, lease),
            Faults::Rejoins => rejoins_schedule(seed, until, lease),
            Faults::Late => late_schedule(seed, until, lease),
            Faults::Stops => stops_schedule(seed, self.nodes, until),
            Faults::Members(_) => members_schedule(seed),
            Faults::Links => links_schedule(seed, self.nodes, until),
        }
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
    /// Reads that nodes answered from their own replicas.
    pub local: u64,
    /// Number of Raft terms after the first.
    pub elections: u64,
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
        self.elections += other.elections;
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

/// The results of the final checks of a run.
#[derive(Debug, Default)]
struct End {
    found: Vec<String>,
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
    let lease_ms = if setup.seed % 4 == 2 { setup.lease_ms } else { setup.lease_ms.min(500) };
    let mut cache = CacheConfig { lease_ms, ..CacheConfig::default() };
    if setup.mix.evicts {
        cache.memory_bytes = Some(FEW_KEYS);
        cache.evict.prefixes.insert("key".to_owned());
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
    let clients = clients.chain(read_only_clients(&hosts, setup, &shared));
    let admin = (setup.faults == Faults::Late).then(|| forbid_eviction(&hosts));
    spawn_clients(&mut sim, CLIENTS, clients.chain(admin).collect());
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
    figures.simulated = sim.elapsed();
    figures.seen = shared.journal.summary();
    figures.local = shared.local.load(Ordering::Relaxed);
    let last_term = leaders.borrow().values().map(|node| node.borrow().term).max();
    figures.elections = last_term.unwrap_or(0).saturating_sub(1);
    figures.evicted = end.evicted;
    let mut violations = shared.journal.violations();
    violations.extend(end.found);
    CacheRun { violations, figures, trace: hosts.trace().lines() }
}

/// Returns a task that sets the policy `refuse`. Under `evict`, a write that arrives after its
/// caller has gone may evict its key, which the journal cannot tell from a lost value.
fn forbid_eviction(hosts: &Hosts) -> LocalBoxFuture<'static, ()> {
    let admin = CacheTestClient::new(hosts.client("admin"));
    Box::pin(async move {
        while admin.ask(CacheRequest::SetPolicy(Policy::Refuse)).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    })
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

/// Runs the final checks: all nodes must serve, agree on every key, and have the same Raft state.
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
    let shared = Arc::clone(shared);
    let into = Arc::clone(&end);
    let trace = hosts.trace().clone();
    sim.client("asker", async move {
        let hands = hands.get(..nodes).unwrap_or_default();
        let mut found = Vec::new();
        if !wait_until_all_serve(hands).await {
            found.push("not all nodes serve at the end".to_owned());
        }
        found.extend(read_all(hands, &shared.journal).await);
        found.extend(check_backup_restore(hands, &any).await);
        let said = ask_and_compare(&any, nodes, &trace, seed).await;
        if said.len() != nodes {
            found.push(format!("{} of {nodes} nodes tell their Raft status", said.len()));
        }
        let usage = CacheTestClient::new(any).usage().await;
        *into.lock() = End { found, evicted: usage.map_or(0, |usage| usage.evicted) };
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

async fn wait_until_all_serve(hands: &[CacheTestClient]) -> bool {
    let begun = tokio::time::Instant::now();
    while begun.elapsed() < RECOVERY {
        let mut serving = 0;
        for user in hands {
            serving += usize::from(user.is_serving().await);
        }
        if serving == hands.len() {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

/// Reads every key twice at every node, because the second read may come from the node's own
/// replica.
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
