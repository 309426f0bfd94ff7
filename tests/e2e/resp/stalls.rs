//! The order of commands behind a write that waits for a paused node.

use std::time::Duration;

use dsync_harness::cache::nodes::Nodes;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::connect;

/// Starts a cluster with two keys, and pauses a follower that has a read lease.
async fn start_with_paused_node() -> Nodes {
    // All writes wait for the paused node, so its lease must end within their timeout.
    let nodes = Nodes::start(false, "CACHE_LEASE_MS=2000\n").await;
    nodes.make_leader(0).await;
    assert_eq!(connect(&nodes, 0).await.ask("MSET first old second old").await, "+OK");
    nodes.wait_for_read_leases(1_000).await;
    nodes.cluster.nodes[2].signal(Signal::STOP);
    nodes
}

#[tokio::test]
async fn a_transaction_that_is_too_large_to_be_atomic_takes_effect_in_order() {
    let nodes = start_with_paused_node().await;
    let filler = vec!["SET other x"; 5_000];
    let commands = [vec!["MULTI", "SET first new"], filler, vec!["SET second new", "EXEC"]];
    let (mut writer, mut reader) = (connect(&nodes, 0).await, connect(&nodes, 1).await);
    let writing = async {
        let done = writer.pipeline(&commands.concat()).await.pop();
        assert_eq!(done, Some(format!("*5002{}", " +OK".repeat(5_002))));
    };
    let reading = async {
        loop {
            match reader.ask("MGET first second").await.as_str() {
                "*2 $3 new $3 new" => break,
                values => assert!(values.ends_with(" $3 old"), "{values}"),
            }
        }
    };
    tokio::join!(writing, reading);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn an_abandoned_write_never_overwrites_a_later_one() {
        let nodes = start_with_paused_node().await;
        let pipeline = ["DEL first", "SET second earlier"];
        let mut abandoned = connect(&nodes, 0).await;
        // Otherwise a stalled node could accept both connections at once, and read the second first.
        assert_eq!(abandoned.ask("PING").await, "+PONG");
        drop(timeout(Duration::from_millis(100), abandoned.pipeline(&pipeline)).await);
        drop(abandoned);
        let mut client = connect(&nodes, 0).await;
        assert_eq!(client.ask("SET second later").await, "+OK");
        // Give the node time to finish the abandoned pipeline.
        sleep(Duration::from_secs(2)).await;
        let value = client.ask("GET second").await;
        assert!(["$5 later", "$-1"].contains(&value.as_str()), "{value}");
    }
}
