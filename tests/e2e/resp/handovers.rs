//! Commands that arrive while the cache's Raft leadership is being transferred.

use std::pin::pin;

use dsync_harness::cache::nodes::Nodes;
use futures::future::{join_all, select};

use super::connect;

#[tokio::test]
async fn clients_that_poll_a_taken_lock_get_no_error_during_handovers() {
    let nodes = Nodes::start(false, "").await;
    let poll = async |number: usize| {
        let mut client = connect(&nodes, number % 3).await;
        let take = format!("SET lock{number} x NX");
        assert_eq!(client.ask(&take).await, "+OK");
        loop {
            assert_eq!(client.ask(&take).await, "$-1");
        }
    };
    let hand_over = async {
        for node in nodes.cluster.nodes.iter().cycle().take(6) {
            let transfer = ["raft", "transfer", &node.name];
            let is_done = async || (nodes.cluster.dsctl(&transfer).await.code == 0).then_some(());
            nodes.cluster.wait_until("the handover", is_done).await;
        }
    };
    drop(select(pin!(hand_over), join_all((0..6).map(&poll))).await);
}
