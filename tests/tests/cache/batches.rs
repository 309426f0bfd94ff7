//! Tests that batched changes and cache misses each get their own outcome, on both stores.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use std::pin::pin;

use dsync::CallOptions;
use dsync::api::{CacheReply, CacheRequest, KeyRequest, Source};
use dsync_core::cache::op::{Action, Condition, Outcome, VALUE_MAX};
use dsync_tests::cache::nodes::Nodes;
use dsync_tests::cache::test_client::{key, set_if};
use dsync_tests::process::cluster::client_of;
use dsync_tests::process::node::http_get;
use dsync_tests::process::resp::Resp;
use futures::future::join_all;
use rustix::process::Signal;

/// Sends concurrent increments through all three nodes, so that the key's home applies them, and
/// then through one node, which has the key exclusively.
async fn each_increment_has_its_own_sum_and_version(nodes: &Nodes) {
    let hands = [0, 1, 2].map(|at| nodes.at(at));
    let mut all = Vec::new();
    for spread in [3, 1] {
        let add = |at: usize| hands[at % spread].apply_action("n", Action::Increment { by: 1 });
        all.extend(join_all((0..120).map(add)).await.into_iter().map(Result::unwrap));
        assert_eq!(hands[0].get("n").await.unwrap(), Some(all.len().to_string()));
    }
    all.sort_by_key(|changed| changed.version);
    all.dedup_by_key(|changed| changed.version);
    let sums: Vec<_> = all.iter().map(|changed| changed.outcome).collect();
    assert_eq!(sums, (1..=240).map(Outcome::Number).collect::<Vec<_>>());

    hands[0].set("n", &(i64::MAX - 10).to_string()).await.unwrap();
    let add = |_| hands[1].apply_action("n", Action::Increment { by: 1 });
    let all = join_all((0..30).map(add)).await.into_iter().map(Result::unwrap);
    assert_eq!(all.filter(|changed| changed.outcome == Outcome::Overflow).count(), 20);
}

async fn check_last_concurrent_change_is_idempotent(nodes: &Nodes) {
    let client = client_of(vec![nodes.cluster.nodes[0].listen.clone()], "repeater");
    let add = async |request_id| {
        let changes = vec![(key("repeated"), Action::Increment { by: 1 })];
        let options = CallOptions { request_id, ..CallOptions::default() };
        let answer =
            client.cache(CacheRequest::Key(KeyRequest::Do { changes }), options).await.unwrap();
        let Ok(CacheReply::Done(mut all)) = answer.result else { panic!("{answer:?}") };
        (all.remove(0).unwrap().outcome, request_id)
    };
    let last = join_all((1..=20).map(add)).await.into_iter().max().unwrap();
    assert_eq!(add(last.1).await, last);
}

async fn check_per_key_outcomes_with_large_values(nodes: &Nodes) {
    let writer = nodes.at(0);
    let reader = nodes.at(1);
    let names: Vec<_> = (0..40).map(|at| format!("k{at}")).collect();
    let large = |name: &str| name.to_owned() + &"x".repeat(VALUE_MAX - name.len());
    for name in names.iter().step_by(2) {
        writer.set(name, &large(name)).await.unwrap();
    }
    let add = names.iter().map(|name| writer.apply_action(name, set_if("new", Condition::Absent)));
    let added = join_all(add).await;
    let read = join_all(names.iter().map(|name| reader.get(name))).await;
    for (at, (added, read)) in added.into_iter().zip(read).enumerate() {
        let is_new = at % 2 == 1;
        assert_eq!(added.unwrap().outcome == Outcome::Set, is_new, "k{at}");
        let wanted = if is_new { "new".to_owned() } else { large(&names[at]) };
        assert!(read.unwrap() == Some(wanted), "k{at}");
    }
}

#[tokio::test]
async fn batched_changes_get_individual_outcomes_on_raft() {
    let nodes = Nodes::start(false, false, "").await;
    each_increment_has_its_own_sum_and_version(&nodes).await;
    check_last_concurrent_change_is_idempotent(&nodes).await;
    check_per_key_outcomes_with_large_values(&nodes).await;
}

#[tokio::test]
async fn batched_changes_get_individual_outcomes_on_redis() {
    let nodes = Nodes::start(true, false, "").await;
    each_increment_has_its_own_sum_and_version(&nodes).await;
    check_last_concurrent_change_is_idempotent(&nodes).await;
    check_per_key_outcomes_with_large_values(&nodes).await;
}

#[tokio::test]
async fn with_write_back_concurrent_increments_stay_at_their_node() {
    let nodes = Nodes::start(false, false, "WRITE_POLICY=back\nCACHE_MAX_DIRTY_MS=1000\n").await;
    let hand = nodes.at(0);
    hand.set("n", "100000").await.unwrap();
    // Retry, because the periodic write to the store may flush the key during a round of
    // increments.
    let stays_dirty = async || {
        join_all((0..40).map(|_| hand.apply_action("n", Action::Increment { by: 1 }))).await;
        (hand.get_with_version("n", None).await.unwrap().from == Source::Modified).then_some(())
    };
    nodes.cluster.wait_until("increments that the store has not seen", stays_dirty).await;
}

/// The lease is long enough that the write to `held` blocks until the frozen node with its copy
/// resumes.
#[tokio::test]
async fn a_pending_revocation_does_not_block_other_keys_on_redis() {
    let nodes = Nodes::start(true, false, "CACHE_LEASE_MS=10000\n").await;
    let home = nodes.home_of("held").await;
    let writer = nodes.at((home + 1) % 3);
    let sharer = (home + 2) % 3;
    let mut others = Vec::new();
    for name in (0..30).map(|at| format!("k{at}")) {
        if nodes.home_of(&name).await == home {
            others.push(name);
        }
    }
    assert_eq!(nodes.at(sharer).get("held").await.unwrap(), None);
    nodes.cluster.nodes[sharer].signal(Signal::STOP);
    let mut held = pin!(writer.set("held", "x"));
    let done = tokio::select! {
        biased;
        _ = &mut held => Vec::new(),
        done = join_all(others.iter().map(|name| writer.set(name, "x"))) => done,
    };
    assert!(!done.is_empty() && done.iter().all(Result::is_ok), "{done:?}");
    nodes.cluster.nodes[sharer].signal(Signal::CONT);
    held.await.unwrap();
}

/// Returns the total number of calls between nodes, and of requests to the store. Metrics are
/// refreshed at intervals, so this first waits until they include `writes` writes.
async fn count_calls(nodes: &Nodes, writes: u64) -> [u64; 2] {
    let current = async || {
        let pages = nodes.cluster.nodes.iter().map(|node| http_get(&node.metrics, "/metrics"));
        let metrics = join_all(pages).await.join("\n");
        let sum = |name: &str, label: &str| -> u64 {
            let lines = metrics.lines().filter(|it| it.starts_with(name) && it.contains(label));
            lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        };
        let calls = ["to=\"node\"", "to=\"memory\""].map(|to| sum("dsync_cache_calls_total", to));
        (sum("dsync_cache_writes_total", "") >= writes).then_some(calls)
    };
    nodes.cluster.wait_until("current metrics", current).await
}

async fn readers_after_a_write_do_not_ask_the_store(nodes: &Nodes) {
    let clients = [0, 1, 2].map(|at| nodes.at(at));
    let [_, before] = count_calls(nodes, 0).await;
    for round in 0..90 {
        let value = round.to_string();
        clients[round % 3].set("shared", &value).await.unwrap();
        for client in &clients {
            assert_eq!(client.get("shared").await.unwrap().as_ref(), Some(&value));
        }
    }
    let requests = count_calls(nodes, 90).await[1] - before;
    assert!((1..300).contains(&requests), "{requests} requests for 90 writes");
    let keeps_its_copy = async || {
        clients[0].set("shared", "last").await.unwrap();
        clients[1].get("shared").await.unwrap();
        (clients[0].get_with_version("shared", None).await.unwrap().from == Source::Shared)
            .then_some(())
    };
    nodes.cluster.wait_until("a writer that keeps its copy", keeps_its_copy).await;
}

#[tokio::test]
async fn reads_bypass_the_store_and_revocations_are_batched_on_redis() {
    let nodes = Nodes::start(true, false, "").await;
    readers_after_a_write_do_not_ask_the_store(&nodes).await;
    let keys: Vec<_> = (0..600).map(|at| format!("k{at}")).collect();
    let at = async |node: usize| Resp::open(&nodes.cluster.nodes[node].listen).await;
    at(1).await.ask(&format!("MGET {}", keys.join(" "))).await;
    at(2).await.ask(&format!("MGET {}", keys.join(" "))).await;
    let [before, _] = count_calls(&nodes, 91).await;
    assert_eq!(at(0).await.ask(&format!("MSET {} x", keys.join(" x "))).await, "+OK");
    let made = count_calls(&nodes, 691).await[0] - before;
    assert!(made < 700, "{made} calls to revoke about 800 copies at other nodes");
}
