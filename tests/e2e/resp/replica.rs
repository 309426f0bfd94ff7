//! Nodes read their own replicas: never a stale value, and without waiting for other nodes.
//!
//! Most tests set a long lease. Waiting for it then shows as a failed request, and not as a delay
//! that a busy machine could cause too.

use std::time::Duration;

use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::node::http_get;
use dsync_harness::process::resp::frame;
use rustix::process::Signal;
use tokio::time::timeout;

use super::connect;

/// Starts three nodes that all have a lease of this length. Node 0 leads.
async fn start_with_lease(lease_ms: u64) -> Nodes {
    let nodes = Nodes::start(false, &format!("CACHE_LEASE_MS={lease_ms}\n")).await;
    nodes.make_leader(0).await;
    assert_eq!(connect(&nodes, 0).await.ask("MSET written old untouched old").await, "+OK");
    nodes.wait_for_read_leases(lease_ms / 2).await;
    nodes
}

#[tokio::test]
async fn a_dead_follower_delays_only_writes_and_the_reads_of_their_keys() {
    let mut nodes = start_with_lease(60_000).await;
    nodes.cluster.node(2).kill();
    let (mut writer, mut reader) = (connect(&nodes, 1).await, connect(&nodes, 1).await);
    assert!(writer.send(&frame(["SET", "written", "new"])).await);
    // The dead node might still answer `old`, so nobody may see `new` yet.
    let is_held_back = async || {
        let mut client = connect(&nodes, 0).await;
        let patience = Duration::from_millis(500);
        let reply = timeout(patience, client.ask("GET written")).await;
        reply.map(|reply| assert_eq!(reply, "$3 old")).err()
    };
    nodes.cluster.wait_until("a read that waits for the write", is_held_back).await;
    for number in 0..50 {
        assert_eq!(reader.ask(&format!("EXISTS never{number}")).await, ":0");
        assert_eq!(reader.ask("GET untouched").await, "$3 old");
    }
    let reply = timeout(Duration::from_millis(100), writer.reply()).await;
    assert_ne!(reply.as_deref(), Ok("+OK"), "the write did not wait for the lease");
}

#[tokio::test]
async fn a_paused_node_never_answers_from_its_outdated_replica() {
    let mut nodes = start_with_lease(500).await;
    // Node 0 is paused as the leader, and the others as followers or as the next leader.
    for paused in [2, 0, 1] {
        nodes.wait_for_read_leases(0).await;
        let mut reader = connect(&nodes, paused).await;
        assert!(reader.ask("GET written").await.starts_with('$'));
        nodes.cluster.node(paused).signal(Signal::STOP);
        let writer = nodes.at((paused + 1) % 3);
        let value = paused.to_string();
        let write = async || writer.set("written", &value).await.ok();
        nodes.cluster.wait_until("a write without the paused node", write).await;
        // The node reads this command on resuming, before it has learned of the newer write.
        assert!(reader.send(&frame(["GET", "written"])).await);
        nodes.cluster.node(paused).signal(Signal::CONT);
        let reply = reader.reply().await;
        let has_failed = reply.is_empty() || reply.starts_with('-');
        assert!(reply == format!("$1 {value}") || has_failed, "{paused}: {reply}");
    }
}

#[tokio::test]
async fn a_planned_stop_of_a_follower_or_the_leader_pauses_no_write() {
    for stopped in [2, 0] {
        let mut nodes = start_with_lease(60_000).await;
        let node = nodes.cluster.node(stopped);
        node.signal(Signal::TERM);
        assert_eq!(node.exit_code(Duration::from_secs(20)).await, 0);
        assert_eq!(connect(&nodes, 1).await.ask("SET written new").await, "+OK", "node {stopped}");
    }
}

#[tokio::test]
async fn a_new_leader_does_not_wait_for_the_long_lease_of_a_stopped_node() {
    let mut nodes = start_with_lease(60_000).await;
    let node = nodes.cluster.node(2);
    node.signal(Signal::TERM);
    assert_eq!(node.exit_code(Duration::from_secs(20)).await, 0);
    nodes.make_leader(1).await;
    assert_eq!(connect(&nodes, 1).await.ask("SET written new").await, "+OK");
}

#[tokio::test]
async fn a_new_leader_waits_for_the_long_lease_of_the_old_one() {
    let mut nodes = start_with_lease(60_000).await;
    // A follower learns that a write is stable when it reads the key, or at its next renewal.
    for follower in [1, 2] {
        assert_eq!(connect(&nodes, follower).await.ask("GET untouched").await, "$3 old");
    }
    nodes.cluster.node(0).kill();
    nodes.cluster.wait_for_leader().await;
    let mut client = connect(&nodes, 1).await;
    assert_eq!(client.ask("GET untouched").await, "$3 old");
    let reply = timeout(Duration::from_secs(2), client.ask("SET written new")).await;
    assert_ne!(reply.as_deref(), Ok("+OK"));
}

#[tokio::test]
async fn statistics_count_local_reads_and_found_and_missing_keys() {
    let nodes = start_with_lease(500).await;
    let mut client = connect(&nodes, 1).await;
    for command in ["GET written", "GET never", "MGET written untouched never"] {
        assert!(!client.ask(command).await.starts_with('-'));
    }
    let stats = nodes.cluster.dsctl(&["cache", "stats", "-o", "json"]).await.ok();
    let count =
        |field: &str| stats.pointer(&format!("/items/1/{field}")).unwrap().as_u64().unwrap();
    assert_eq!(["hits", "misses", "entries"].map(count), [3, 2, 2], "{stats}");
    assert_eq!(count("local") + count("forwarded"), 5, "{stats}");
}

#[tokio::test]
async fn writes_that_a_full_cache_refuses_are_counted_as_refused() {
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=1MiB\nCACHE_EVICT=0\n").await;
    nodes.cluster.dsctl(&["cache", "set-policy", "refuse"]).await.expect(0);
    let (mut client, value) = (connect(&nodes, 1).await, "x".repeat(400_000));
    let mut refused = 0;
    for key in ["a", "b", "c", "d", "e"] {
        refused += u8::from(client.call(["SET", key, &value]).await.starts_with("-OOM"));
    }
    assert_eq!(counted_changes(&nodes, "limit_reached").await, [refused.to_string()]);
}

#[tokio::test]
async fn writes_whose_condition_fails_are_counted_as_conflicts() {
    let nodes = Nodes::start(false, "").await;
    let mut client = connect(&nodes, 1).await;
    client.call(["SET", "lock", "a", "NX"]).await;
    client.call(["INCRBY", "counter", "0"]).await;
    client.call(["DEL", "missing"]).await;
    assert!(counted_changes(&nodes, "conflict").await.is_empty());
    client.call(["SET", "lock", "b", "NX"]).await;
    client.call(["SETNX", "lock", "b"]).await;
    client.call(["SET", "missing", "b", "XX"]).await;
    client.call(["EXPIRE", "missing", "60"]).await;
    client.call(["INCR", "lock"]).await;
    assert_eq!(counted_changes(&nodes, "conflict").await, ["5"]);
}

/// Returns the nonzero counts of changes with `outcome` in the metrics of all nodes.
async fn counted_changes(nodes: &Nodes, outcome: &str) -> Vec<String> {
    let outcome = format!("outcome=\"{outcome}\"");
    let mut counted = Vec::new();
    for node in &nodes.cluster.nodes {
        let metrics = http_get(&node.metrics, "/metrics").await;
        let is_wanted = |line: &&str| {
            line.starts_with("dsync_requests_total")
                && line.contains("kind=\"change\"")
                && line.contains(&outcome)
        };
        let counts = metrics.lines().filter(is_wanted).filter_map(|line| line.rsplit(' ').next());
        counted.extend(counts.filter(|count| *count != "0").map(str::to_owned));
    }
    counted
}
