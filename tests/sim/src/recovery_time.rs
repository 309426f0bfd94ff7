//! Measures how long a majority needs to serve again while a network fault persists.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dsd::raft::runtime::seed_this_thread;
use dsync::api::LockRequest;
use dsync::{CallOptions, Client};
use dsync_core::config::CacheConfig;
use dsync_core::limits::tunable_limit::override_limits_from_seed;
use dsync_core::lock::{Command, Request, RequestKey};
use dsync_core::node::Role;
use futures::FutureExt as _;
use tokio::time::sleep;

use super::faults::{Fault, Names};
use super::hosts::{CLIENTS, Hosts, NodeSettings, ask_all, node_name, simulation, spawn_clients};
use dsync_harness::load::holdings::name;

/// Number of fault scenarios. The seed modulo this number selects one.
pub const WAY_BACK_KINDS: u64 = 6;
/// The simulated time after which a run fails.
const LONGEST_MS: u64 = 30_000;

fn faults_for_seed(seed: u64, leader: usize) -> Vec<Fault> {
    match seed % WAY_BACK_KINDS {
        0 => vec![Fault::Deaf(leader)],
        1 => vec![Fault::Closed(leader, true)],
        2 => vec![Fault::Closed(leader, false)],
        3 => vec![Fault::Names(Names::Slow(350)), Fault::Kill(leader)],
        4 => vec![Fault::Names(Names::Slow(5_000)), Fault::Deaf(leader)],
        _ => vec![Fault::Names(Names::Failing), Fault::Kill(leader)],
    }
}

/// Injects a permanent fault at the leader of three or five lock nodes. Returns the faults, and the
/// time until every other node has served a write.
///
/// # Panics
/// If one of the other nodes never serves.
pub fn measure_recovery_time(seed: u64) -> (Vec<Fault>, Duration) {
    seed_this_thread(seed);
    let _drawn = override_limits_from_seed(seed);
    let nodes = if (seed / WAY_BACK_KINDS).is_multiple_of(2) { 3 } else { 5 };
    let mut sim = simulation(seed, LONGEST_MS);
    let hosts = Hosts::new(
        seed,
        nodes,
        NodeSettings { role: Some(Role::Lock), cache: CacheConfig::default() },
        None,
    );
    for at in 0..nodes {
        hosts.add_node(&mut sim, at, |_| {});
    }
    let clients: Vec<Client> = (0..nodes).map(|at| hosts.client_at(CLIENTS, at)).collect();
    let leader = Rc::new(Cell::new(None));
    let asker = hosts.client("asker");
    let trace = hosts.trace().clone();
    let into = Rc::clone(&leader);
    sim.client("asker", async move {
        while into.get().is_none() {
            sleep(Duration::from_millis(2_000 + seed * 37 % 500)).await;
            let said = ask_all(&asker, nodes, &trace).await;
            let leads = said.iter().find(|status| status.state == "leader");
            into.set((0..nodes).find(|at| leads.is_some_and(|one| one.node == node_name(*at))));
        }
        Ok(())
    });
    sim.run().unwrap_or_else(|e| panic!("seed {seed}: no leader: {e}"));
    let leader = leader.get().expect("it was waited for");
    let faults = faults_for_seed(seed, leader);
    let begun = sim.elapsed();
    for fault in &faults {
        hosts.apply_fault(&mut sim, *fault);
    }
    let others = (0..).zip(clients).enumerate().filter(|(at, _)| *at != leader);
    let writes = others.map(|(_, (key, client))| write(client, key).boxed_local());
    spawn_clients(&mut sim, CLIENTS, writes.collect());
    sim.run().unwrap_or_else(|e| panic!("seed {seed}: {faults:?}: {e}"));
    (faults, sim.elapsed().saturating_sub(begun))
}

/// Repeats a write until it is served.
async fn write(client: Client, key: u128) {
    let owner = name("writer");
    let meta = String::new();
    let command = Command::OpenSession { ttl_ms: 60_000, owner, meta, ephemeral: false };
    let request = Request { key: RequestKey::Detached(key + 1), first_outstanding: 0, command };
    let ask = || client.lock(LockRequest::Do(request.clone()), CallOptions::default());
    while ask().await.and_then(|answer| answer.result).is_err() {
        sleep(Duration::from_millis(50)).await;
    }
}
