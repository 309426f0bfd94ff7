//! Checks that each key's history is linearizable while nodes are killed, frozen and partitioned.
//!
//! Twelve clients, four of which use the Redis protocol, work on fifty keys for up to a minute.

mod collections;
mod late;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync::cache::Set;
use dsync_harness::cache::CacheTestClient;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::load::cache::resp_load::{self, RespClient};
use dsync_harness::load::cache::{Mix, Work, work};
use dsync_harness::process::Node;
use dsync_harness::process::cluster::client_of;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

const CLIENTS: u32 = 8;
const RESP_CLIENTS: u32 = 4;
const RUN_DURATION: Duration = Duration::from_secs(60);
const CLIENT_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Returns one client for each single node, plus one that may use any node.
fn clients_for_all_nodes(nodes: &Nodes, name: &str) -> Vec<CacheTestClient> {
    let mut hands: Vec<CacheTestClient> = nodes
        .cluster
        .nodes
        .iter()
        .map(|node| CacheTestClient::new(client_of(vec![node.listen.clone()], name).fail_fast()))
        .collect();
    hands.push(CacheTestClient::new(nodes.cluster.client(name)));
    hands.into_iter().map(|client| client.with_timeout(CLIENT_TIMEOUT)).collect()
}

async fn inject_random_faults(nodes: &mut Nodes, seed: u64, until: Instant) -> [u32; 3] {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut done = [0; 3];
    while Instant::now() < until {
        let node = rng.random_range(0..3);
        let kind = rng.random_range(0..3_usize);
        let lasts = Duration::from_millis(rng.random_range(200..3_500));
        match kind {
            0 => {
                nodes.cluster.node(node).kill();
                sleep(lasts / 3).await;
                nodes.cluster.spawn_all().await;
            }
            1 => {
                nodes.cluster.nodes[node].signal(Signal::STOP);
                sleep(lasts).await;
                nodes.cluster.nodes[node].signal(Signal::CONT);
            }
            _ => {
                let names: Vec<String> =
                    nodes.cluster.nodes.iter().map(|node| node.name.clone()).collect();
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                nodes.cluster.faults.isolate(names[node], &names);
                sleep(lasts).await;
                nodes.cluster.faults.heal();
            }
        }
        done[kind] += 1;
        let pause = rng.random_range(500..2_500);
        sleep(Duration::from_millis(pause)).await;
    }
    done
}

/// Fills the store with locks, so that it has room for only a few other keys.
async fn fill_with_locks(nodes: &Nodes, counter: &str) -> Vec<String> {
    let cache = nodes.client(0);
    let mut locks = Vec::new();
    let lock = Set::new("0").if_absent().ttl(Duration::from_secs(3_600));
    cache.set(counter, Set::new("0").if_absent()).await.expect("it has room");
    while cache.usage().await.expect("it has a usage").data_bytes < (1 << 20) - 12_000 {
        let more: Vec<String> = (0..4).map(|n| format!("lock-{}", locks.len() + n)).collect();
        let set = cache.set_many(more.iter().map(|key| (key, lock.clone()))).await;
        assert!(set.expect("they are good").iter().all(Result::is_ok));
        locks.extend(more);
    }
    locks
}

async fn check_linearizability(evicts: bool, seed: u64) {
    let (lines, lasts) = if evicts {
        ("CACHE_MEMORY_BYTES=1MiB\nCACHE_EVICT=key\n", RUN_DURATION / 2)
    } else {
        ("", RUN_DURATION)
    };
    let asked = std::env::var("DSYNC_CHAOS_SEED").ok().and_then(|text| text.parse().ok());
    let seed = asked.unwrap_or(seed);
    let mut nodes = Nodes::start(true, lines).await;
    let shared = Arc::new(Work::default());
    let mix = Mix {
        keys: 49,
        counters: 1,
        pause_ms: 4,
        reads: 70,
        deletes: true,
        impatient: false,
        ttl_ms: 3_000,
        evicts,
    };
    let locks =
        if evicts { fill_with_locks(&nodes, &mix.name(mix.keys)).await } else { Vec::new() };
    let mut workers: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let hands = clients_for_all_nodes(&nodes, &format!("client-{number}"));
            tokio::spawn(work(number, seed, mix, hands, Arc::clone(&shared)))
        })
        .collect();
    workers.extend((0..RESP_CLIENTS).map(|number| {
        // Half of these clients time out as quickly as cache adapters do.
        let patience = if number < 2 { CLIENT_TIMEOUT } else { Duration::from_secs(1) };
        let at = |node: &Node| RespClient::new(&node.listen, 2 + number % 2, patience);
        let hands = nodes.cluster.nodes.iter().map(at).collect();
        tokio::spawn(resp_load::work(number, seed, mix, hands, Arc::clone(&shared)))
    }));
    let done = inject_random_faults(&mut nodes, seed, Instant::now() + lasts).await;
    nodes.wait_until_serving(3).await;
    sleep(Duration::from_secs(1)).await;
    shared.stop.store(true, Ordering::Relaxed);
    for worker in workers {
        worker.await.expect("a worker ends");
    }
    let summary = shared.journal.summary_of(|client| !client.starts_with(resp_load::NAME));
    let by_resp = shared.journal.summary_of(|client| client.starts_with(resp_load::NAME));
    let local = shared.local.load(Ordering::Relaxed);
    println!("seed {seed}, {done:?} kills, stops and cuts: {summary:?}, {local} local reads");
    println!("by the Redis protocol: {by_resp:?}");
    let violations = shared.journal.violations();
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
    // These minimums suffice to detect a violation. The actual counts depend on the machine.
    assert!(summary.reads > 600 && summary.writes > 150, "the cluster served: {summary:?}");
    assert!(by_resp.reads > 250 && by_resp.writes > 40, "the gateway served: {by_resp:?}");
    assert!(done.iter().all(|count| *count > 0), "each kind of fault came: {done:?}");
    let kept = nodes.client(1).get_many(&locks).await.expect("they are read");
    assert!(kept.iter().all(|lock| lock.value.is_some()), "a lock was evicted");
    let evicted = nodes.test_client_for_any_node().usage().await.expect("it has a usage").evicted;
    assert_eq!(evicted > 30, evicts, "{evicted} keys were evicted");
    for node in &nodes.cluster.nodes {
        node.assert_no_panic();
    }
}

#[tokio::test]
async fn histories_are_linearizable_under_faults() {
    check_linearizability(false, 11).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn with_evictions_histories_are_linearizable() {
        check_linearizability(true, 11).await;
    }
}
