//! Runs cache nodes, their backing store in their own log, under a plan of faults, and collects what their
//! clients see.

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
use dsync_core::limits::tunable_limit::draw;
use dsync_core::node::Role;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::backups::{restore, save_in_peace};
use super::faults::{
    Fault, cache_schedule, late_schedule, links_schedule, moves_schedule, stops_schedule,
};
use super::hosts::{CLIENTS, Hosts, NodeSettings, node_name, simulation, together};
use super::invariants::ask_and_compare;
use super::members::{CHANGES_UNTIL_MS, Founding, MEMBERS, add_outsiders, members_schedule};
use crate::cache::journal::{Journal, Summary};
use crate::cache::load::{Mix, Work, look_on, seen, work};
use crate::cache::test_client::{CacheTestClient, set, text};

/// Time of one read of who only reads: a node that has the key answers sooner.
const LOOK_PATIENCE: Duration = Duration::from_millis(120);
/// In so long all nodes must serve in one view after the last fault is mended.
const RECOVERY: Duration = Duration::from_secs(20);
/// Work goes on at least so long after the last fault: an election takes its time, however short leases are.
const PEACE_MS: u64 = 3_000;
/// Bytes of a store with room for about five keys.
const FEW_KEYS: u64 = 2_200;
/// Time between two looks at the views.
const LOOK: Duration = Duration::from_millis(100);

/// What a run is made from.
#[derive(Debug, Clone, Copy)]
pub struct CacheSetup {
    /// Decides everything.
    pub seed: u64,
    /// Nodes.
    pub nodes: usize,
    /// Clients, beside one for each node that only reads there.
    pub clients: u32,
    /// Longest pause of those between two reads; 0: there are none.
    pub look_ms: u64,
    /// Timeout of one request. The client then writes at another node what the first may still read.
    pub patience_ms: u64,
    /// `CACHE_LEASE_MS` of all nodes.
    pub lease_ms: u64,
    /// `WRITE_POLICY` of all nodes.
    pub write: WritePolicy,
    /// Whether write-through nodes use the directory, as during an upgrade.
    pub keeps_directory: bool,
    /// What happens to the nodes.
    pub faults: Faults,
    /// Faults happen up to this time, and work goes on a little longer.
    pub until_ms: u64,
    /// What the clients do.
    pub mix: Mix,
}

/// What happens to the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Faults {
    /// Nothing.
    None,
    /// They are cut off and held up, and none of them dies.
    Cuts,
    /// Everything there is.
    All,
    /// Keys that move from a home that does not hear of it.
    Moves,
    /// Sessions that end while something is written by them.
    Late,
    /// Nodes are told to stop, and come back.
    Stops,
    /// Links of one node at a time.
    Links,
    /// Members come and go, among the usual faults.
    Members(Founding),
}

impl Faults {
    fn have(self, fault: Fault) -> bool {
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
    fn plan(&self) -> Vec<(u64, Fault)> {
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
        plan.retain(|(_, fault)| self.faults.have(*fault));
        plan
    }

    /// A longer run, in which the members change.
    pub fn with_members(seed: u64, founding: Founding) -> Self {
        // Each removal makes writes wait for a lease, so few succeed before the changes end.
        let nodes = MEMBERS;
        let until_ms = CHANGES_UNTIL_MS + 8_000;
        let faults = Faults::Members(founding);
        Self { nodes, until_ms, faults, clients: 4, look_ms: 60, ..Self::new(seed) }
    }

    /// A run of the usual size.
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

/// What a run gave.
#[derive(Debug)]
pub struct CacheRun {
    /// Everything that should not be.
    pub violations: Vec<String>,
    /// How much there was.
    pub figures: CacheRunStats,
    /// What happened, in order.
    pub trace: Vec<String>,
}

/// How much there was in a run, or in many.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CacheRunStats {
    /// Runs.
    pub seeds: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// What clients saw.
    pub seen: Summary,
    /// Reads that nodes answered from their own lines.
    pub local: u64,
    /// Views that were seen.
    pub views: usize,
    /// Keys of which nodes said that they lost changes.
    pub lost: usize,
    /// Keys that were evicted.
    pub evicted: u64,
    /// Faults by kind.
    pub faults: BTreeMap<String, u64>,
}

impl CacheRunStats {
    /// Those of another run with these.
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

/// What each node that has run says of the backing store's leader.
type Leaders = Rc<RefCell<BTreeMap<usize, watch::Receiver<Leadership>>>>;

/// Who leads the backing store, of those that run.
fn leader(leaders: &Leaders, sim: &mut turmoil::Sim<'_>) -> Option<usize> {
    let leaders = leaders.borrow();
    let running = leaders.iter().filter(|(at, _)| sim.is_host_running(node_name(**at)));
    let says = running.map(|(at, view)| (view.borrow().mine, view.borrow().term, *at));
    says.filter(|(mine, ..)| *mine).max().map(|(_, _, at)| at)
}

/// Views by their epoch: who took part.
#[derive(Debug, Default)]
struct Views {
    members: BTreeMap<u64, Vec<(String, u64)>>,
    found: Vec<String>,
}

impl Views {
    fn note(&mut self, view: &ViewReport) {
        let members = view.members.iter().map(|one| (one.node.clone(), one.incarnation)).collect();
        let first = self.members.entry(view.epoch).or_insert_with(|| Vec::clone(&members));
        if *first != members {
            self.found.push(format!("epoch {} is {first:?} and {members:?}", view.epoch));
        }
    }
}

/// What the end of a run must be.
#[derive(Debug, Default)]
struct End {
    found: Vec<String>,
    /// Keys of which nodes say that they lost changes.
    lost: BTreeSet<String>,
    evicted: u64,
}

/// Runs one seed to its end.
///
/// # Panics
/// When a node fails, or time is up.
pub fn run_cache(setup: CacheSetup) -> CacheRun {
    seed_this_thread(setup.seed);
    let _drawn = draw(setup.seed);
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
    let hosts = Hosts::new(setup.seed, setup.nodes, told, founding).whose_clocks_differ();
    let leaders = Leaders::default();
    for at in 0..setup.nodes {
        let leaders = Rc::clone(&leaders);
        hosts.add_node(&mut sim, at, move |node: &RunningNode| {
            leaders.borrow_mut().insert(at, node.leadership());
        });
    }
    let clients = (0..setup.clients).map(|number| {
        let patience = Duration::from_millis(setup.patience_ms);
        let hands = hands(&hosts, &format!("client-{number}"), patience);
        work(number, setup.seed, setup.mix, hands, Arc::clone(&shared)).boxed_local()
    });
    together(&mut sim, CLIENTS, clients.chain(lookers(&hosts, setup, &shared)).collect());
    let views = watch(&mut sim, &hosts, &shared);
    let changes = add_outsiders(&mut sim, &hosts, setup.seed);
    let mut figures = CacheRunStats { seeds: 1, ..CacheRunStats::default() };
    let mut plan = setup.plan().into_iter().peekable();
    loop {
        let at = u64::try_from(sim.elapsed().as_millis()).unwrap_or(u64::MAX);
        now.store(at * 1_000, Ordering::Relaxed);
        while let Some((_, fault)) = plan.next_if(|(due, _)| *due <= at) {
            for fault in fault.led_by(leader(&leaders, &mut sim), setup.nodes) {
                hosts.inflict(&mut sim, fault);
                count(&mut figures, fault.name());
            }
        }
        if at >= setup.until_ms + PEACE_MS.max(2 * setup.lease_ms) {
            shared.stop.store(true, Ordering::Relaxed);
        }
        hosts.bury(&mut sim);
        if sim.step().unwrap_or_else(|e| panic!("seed {}: {e}", setup.seed)) {
            break;
        }
    }
    count(&mut figures, changes.accepted());
    let end = finish(&mut sim, &hosts, &shared, setup.seed);
    let views = std::mem::take(&mut *views.lock());
    figures.simulated = sim.elapsed();
    figures.seen = shared.journal.summary();
    figures.local = shared.local.load(Ordering::Relaxed);
    figures.views = views.members.len();
    (figures.lost, figures.evicted) = (end.lost.len(), end.evicted);
    // What was lost is told: of all other keys nothing is.
    let mut violations = shared.journal.violations_of(|key| !end.lost.contains(key));
    violations.extend(views.found);
    violations.extend(end.found);
    CacheRun { violations, figures, trace: hosts.trace().lines() }
}

/// One for each node, who only reads there.
fn lookers(
    hosts: &Hosts,
    setup: CacheSetup,
    shared: &Arc<Work>,
) -> impl Iterator<Item = LocalBoxFuture<'static, ()>> {
    let nodes = if setup.look_ms > 0 { hosts.nodes() } else { 0 };
    (0..nodes).zip(setup.clients..).map(move |(at, number)| {
        let user = CacheTestClient::new(hosts.client_at(&format!("client-{number}"), at));
        let mix = Mix { pause_ms: setup.look_ms, ..setup.mix };
        let user = user.within(LOOK_PATIENCE);
        look_on(number, setup.seed, mix, user, Arc::clone(shared)).boxed_local()
    })
}

fn count(figures: &mut CacheRunStats, faults: impl IntoIterator<Item = &'static str>) {
    for name in faults {
        *figures.faults.entry(name.to_owned()).or_insert(0) += 1;
    }
}

/// A hand at each node alone, and one at any.
fn hands(hosts: &Hosts, name: &str, patience: Duration) -> Vec<CacheTestClient> {
    let each = (0..hosts.nodes()).map(|at| hosts.client_at(name, at));
    let all = each.chain([hosts.user(name)]);
    all.map(|client| CacheTestClient::new(client).within(patience)).collect()
}

/// Looks at the views of all nodes until the work ends.
fn watch(sim: &mut turmoil::Sim<'_>, hosts: &Hosts, shared: &Arc<Work>) -> Arc<Mutex<Views>> {
    let views = Arc::new(Mutex::new(Views::default()));
    let watchers = (0..hosts.nodes()).map(|at| {
        let user = CacheTestClient::new(hosts.client_at(&format!("watcher-{at}"), at));
        let user = user.within(Duration::from_millis(500));
        let views = Arc::clone(&views);
        let shared = Arc::clone(shared);
        let watching = async move {
            while !shared.stop.load(Ordering::Relaxed) {
                if let Ok(view) = user.view().await {
                    views.lock().note(&view);
                }
                tokio::time::sleep(LOOK).await;
            }
        };
        watching.boxed_local()
    });
    // Nobody cuts them off from a node.
    together(sim, "watchers", watchers.collect());
    views
}

/// After all work: every node serves in one view, all of them say the same of each key, and their
/// logs have led to the same.
fn finish(sim: &mut turmoil::Sim<'_>, hosts: &Hosts, shared: &Arc<Work>, seed: u64) -> End {
    let end = Arc::new(Mutex::new(End::default()));
    let hands = hands(hosts, "asker", RECOVERY);
    let any = hosts.client("asker");
    let nodes = hosts.nodes();
    let back = hosts.write_back();
    let shared = Arc::clone(shared);
    let into = Arc::clone(&end);
    let trace = hosts.trace().clone();
    sim.client("asker", async move {
        let hands = hands.get(..nodes).unwrap_or_default();
        let mut found = Vec::new();
        if !one_view(hands).await {
            found.push("not all nodes serve in one view at the end".to_owned());
        }
        found.extend(read_all(hands, &shared.journal).await);
        // A node that writes back may have a later value of its own.
        if !back {
            found.extend(come_back(hands, &any).await);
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

/// A backup brings back what was there, under versions that nobody has seen.
async fn come_back(hands: &[CacheTestClient], any: &Client) -> Vec<String> {
    let Some(user) = hands.first() else { return Vec::new() };
    let mut seen = Vec::new();
    let mut backup = Vec::new();
    let evicted = async || user.usage().await.map(|usage| usage.evicted).ok();
    let before = evicted().await;
    let is_evicting = async || before.is_some() && evicted().await > before;
    for value in ["old", "new"] {
        match user.act("saved", set(value)).await {
            Ok(changed) => seen.push(changed.version),
            Err(fault) => return vec![format!("nothing can be set in peace: {fault}")],
        }
        if value == "old" {
            backup = save_in_peace(any).await;
        }
    }
    if !restore(any, &backup).await {
        return vec!["a backup cannot be restored in peace".to_owned()];
    }
    let mut found = Vec::new();
    for user in hands {
        match user.got("saved", None).await {
            // A store of five keys has no youngest tenth to spare.
            Ok(got) if got.value.is_none() && is_evicting().await => {}
            Ok(got) if got.value.as_ref().map(text).as_deref() != Some("old") => {
                found.push(format!("{got:?} after a restore"));
            }
            Ok(_) => {}
            Err(fault) => found.push(format!("a restored key cannot be read: {fault}")),
        }
    }
    // What was written after the backup was seen: its version is not given to anything else.
    match user.act("saved", set("newer")).await {
        Ok(changed) => seen.push(changed.version),
        Err(fault) => found.push(format!("a restored key cannot be set: {fault}")),
    }
    if !seen.is_sorted_by(|a, b| a < b) {
        found.push(format!("versions before and after a restore: {seen:?}"));
    }
    found
}

async fn one_view(hands: &[CacheTestClient]) -> bool {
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
        tokio::time::sleep(LOOK).await;
    }
    false
}

/// Reads every key at every node, twice: the second time it may come from the node's own lines.
async fn read_all(hands: &[CacheTestClient], journal: &Journal) -> Vec<String> {
    let mut found = Vec::new();
    for key in journal.keys() {
        for (at, user) in hands.iter().chain(hands).enumerate() {
            let begun = journal.now();
            match user.got(&key, None).await {
                Ok(got) => journal.note("asker", &key, begun, seen(&got)),
                Err(fault) => found.push(format!("{key} cannot be read at {at}: {fault}")),
            }
        }
    }
    found
}
