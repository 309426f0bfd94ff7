//! Measures cache commands at a follower that reaches the leader only through the other follower.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dsd::raft::runtime::seed_this_thread;
use dsync_core::cache::command::Selector;
use dsync_core::config::CacheConfig;
use dsync_core::node::Role;
use tokio::time::{Instant, sleep};
use turmoil::Sim;

use super::faults::Fault;
use super::hosts::{CLIENTS, Hosts, NodeSettings, ask_all, node_name, simulation};
use dsync_harness::cache::test_client::CacheTestClient;

const NODES: usize = 3;
const ROUNDS: u32 = 30;
/// Time for the nodes to elect a leader, or to notice a cut link and route around it.
const SETTLE: Duration = Duration::from_secs(5);
/// The pause between two rounds. All rounds together outlast many leases and reconnection attempts.
const PAUSE: Duration = Duration::from_millis(300);

/// Cuts the link between the leader and one follower for good, and returns how long the slowest
/// command at that follower takes.
///
/// # Panics
/// If a command fails or reads an old value, or if the cut changes the leader.
pub fn measure_cache_over_cut_link(seed: u64) -> Duration {
    seed_this_thread(seed);
    let mut sim = simulation(seed, 300_000);
    let settings = NodeSettings { role: Some(Role::Cache), cache: CacheConfig::default() };
    let hosts = Hosts::new(seed, NODES, settings, None);
    for at in 0..NODES {
        hosts.add_node(&mut sim, at, |_| {});
    }
    let leader = find_leader(&mut sim, &hosts, "asker-before");
    let follower = (leader + if seed.is_multiple_of(2) { 1 } else { 2 }) % NODES;
    hosts.apply_fault(&mut sim, Fault::Cut(leader, follower));

    let client = CacheTestClient::new(hosts.client_at(CLIENTS, follower).fail_fast());
    let slowest = Rc::new(Cell::new(Duration::ZERO));
    let into = Rc::clone(&slowest);
    sim.client(CLIENTS, async move {
        sleep(SETTLE).await;
        for value in (0..ROUNDS).map(|round| round.to_string()) {
            time(&into, client.set("k", &value)).await?;
            assert_eq!(time(&into, client.get("k")).await?, Some(value));
            assert_eq!(time(&into, client.usage()).await?.size.keys, 1);
            time(&into, client.invalidate(Selector::Prefix("k".to_owned()))).await?;
            assert_eq!(time(&into, client.get("k")).await?, None);
            sleep(PAUSE).await;
        }
        Ok(())
    });
    sim.run().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    // A new leader would reach all nodes, so the commands would not have needed a relay.
    assert_eq!(find_leader(&mut sim, &hosts, "asker-after"), leader, "seed {seed}: the leader");
    slowest.get()
}

/// Runs a command, and raises `slowest` to its duration.
async fn time<T>(slowest: &Cell<Duration>, command: impl Future<Output = T>) -> T {
    let begun = Instant::now();
    let result = command.await;
    slowest.set(slowest.get().max(begun.elapsed()));
    result
}

/// Runs the simulation until a node leads, and returns its index. `host` must be a new name.
fn find_leader(sim: &mut Sim<'_>, hosts: &Hosts, host: &str) -> usize {
    let leader = Rc::new(Cell::new(None));
    let into = Rc::clone(&leader);
    let asker = hosts.client(host);
    let trace = hosts.trace().clone();
    sim.client(host, async move {
        while into.get().is_none() {
            sleep(SETTLE).await;
            let said = ask_all(&asker, NODES, &trace).await;
            let leads = said.iter().find(|status| status.state == "leader");
            into.set((0..NODES).find(|at| leads.is_some_and(|one| one.node == node_name(*at))));
        }
        Ok(())
    });
    sim.run().unwrap_or_else(|e| panic!("no leader: {e}"));
    leader.get().expect("it was waited for")
}
