//! The order of commands behind a write that waits for a paused node.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::time::Duration;

use dsync_tests::cache::nodes::Nodes;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::connect;

/// Starts a cluster and pauses one node. Returns the cluster, a key that the paused node has read,
/// so that writes to it stall, and a key that it has not read.
async fn start_with_paused_node(on_redis: bool) -> (Nodes, String, String) {
    // On Raft, all writes wait for the paused node, so its lease must end within their timeout.
    let lease = if on_redis { "CACHE_LEASE_MS=10000\n" } else { "CACHE_LEASE_MS=2000\n" };
    let nodes = Nodes::start(on_redis, false, lease).await;
    if !on_redis {
        nodes.make_leader(0).await;
    }
    let mut keys = Vec::new();
    for key in (0..30).map(|number| format!("k{number}")) {
        if keys.len() < 2 && nodes.home_of(&key).await != 2 {
            assert_eq!(connect(&nodes, 0).await.ask(&format!("SET {key} old")).await, "+OK");
            keys.push(key);
        }
    }
    let [stalled, free] = <[String; 2]>::try_from(keys).unwrap();
    nodes.at(2).get(&stalled).await.unwrap();
    nodes.cluster.nodes[2].signal(Signal::STOP);
    (nodes, stalled, free)
}

async fn an_abandoned_write_never_overwrites_a_later_one(on_redis: bool) {
    let (nodes, stalled, free) = start_with_paused_node(on_redis).await;
    let pipeline = [format!("DEL {stalled}"), format!("SET {free} first")];
    let mut abandoned = connect(&nodes, 0).await;
    // Otherwise a stalled node could accept both connections at once, and read the second first.
    assert_eq!(abandoned.ask("PING").await, "+PONG");
    drop(timeout(Duration::from_millis(100), abandoned.pipeline(&pipeline)).await);
    drop(abandoned);
    let mut client = connect(&nodes, 0).await;
    assert_eq!(client.ask(&format!("SET {free} later")).await, "+OK");
    // Give the node time to finish the abandoned pipeline.
    sleep(Duration::from_secs(2)).await;
    let value = client.ask(&format!("GET {free}")).await;
    assert!(["$5 later", "$-1"].contains(&value.as_str()), "{value}");
}

#[tokio::test]
async fn an_abandoned_write_never_overwrites_a_later_one_on_raft() {
    an_abandoned_write_never_overwrites_a_later_one(false).await;
}

#[tokio::test]
async fn an_abandoned_write_never_overwrites_a_later_one_on_redis() {
    an_abandoned_write_never_overwrites_a_later_one(true).await;
}

async fn a_marker_is_written_after_the_earlier_commands(template: &str) {
    let (nodes, data, marker) = start_with_paused_node(true).await;
    let commands = template.replace("DATA", &data).replace("MARKER", &marker);
    let commands: Vec<&str> = commands.split(',').collect();
    let mut writer = connect(&nodes, 0).await;
    let mut reader = connect(&nodes, 1).await;
    assert!(timeout(Duration::from_secs(1), writer.pipeline(&commands)).await.is_err());
    assert_eq!(reader.ask(&format!("GET {marker}")).await, "$3 old");
}

#[tokio::test]
async fn a_short_transaction_takes_effect_in_order_with_the_directory() {
    let commands = "MULTI,SET DATA new,SET MARKER new,SET other new,EXEC";
    a_marker_is_written_after_the_earlier_commands(commands).await;
}

#[tokio::test]
async fn a_long_transaction_writes_its_final_key_last_with_the_directory() {
    let data = "SET DATA new,".repeat(100);
    let commands = format!("MULTI,{data}SET MARKER new,EXPIRE MARKER 600,EXEC");
    a_marker_is_written_after_the_earlier_commands(&commands).await;
}

#[tokio::test]
async fn reads_do_not_wait_for_a_paused_home_node_on_a_fresh_redis_store() {
    let nodes = Nodes::start(true, false, "CACHE_LEASE_MS=10000\n").await;
    let mut keys = (0..).map(|number| format!("k{number}"));
    let mut key = keys.next().unwrap();
    while nodes.home_of(&key).await != 2 {
        key = keys.next().unwrap();
    }
    nodes.at(1).set(&key, "value").await.unwrap();
    nodes.cluster.nodes[2].signal(Signal::STOP);
    assert_eq!(connect(&nodes, 0).await.ask(&format!("GET {key}")).await, "$5 value");
    assert_eq!(nodes.at(0).view().await.unwrap().members.len(), 3, "the home is not replaced yet");
}
