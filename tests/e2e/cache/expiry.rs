//! Tests that expired keys leave the store, and stay expired under a new leader.

use dsync_core::node::Role;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::cache::test_client::set_with_ttl;
use dsync_harness::process::{Cluster, Plan};
use futures::future::join_all;
use tokio::time::Instant;

async fn start_one_node() -> Nodes {
    let plan = Plan { size: 1, role: Some(Role::Cache), ..Plan::default() };
    let nodes = Nodes { cluster: Cluster::start_plan(plan).await, redis: None };
    nodes.wait_until_serving(1).await;
    nodes
}

mod long {
    use super::*;

    #[tokio::test]
    async fn expired_keys_are_removed_without_further_writes() {
        let nodes = start_one_node().await;
        let client = nodes.at(0);
        let keys: Vec<String> = (0..20).map(|number| format!("k{number}")).collect();
        // The keys must still exist when the size is read, even after a stall.
        let sets = keys.iter().map(|key| client.apply_action(key, set_with_ttl("x", 3_000)));
        assert!(join_all(sets).await.iter().all(Result::is_ok));
        assert!(client.usage().await.unwrap().size.bytes > 0);
        let is_empty = async || client.usage().await.ok().filter(|usage| usage.size.bytes == 0);
        nodes.cluster.wait_until("the expired keys to be removed", is_empty).await;
    }

    /// A new leader's clock resumes at the time of the last log entry. Keys that expired by the
    /// previous leader's clock must stay expired.
    #[tokio::test]
    async fn expired_keys_do_not_reappear_under_a_new_leader() {
        let mut nodes = start_one_node().await;
        for key in ["a", "b", "c", "d"] {
            let client = nodes.at(0);
            let sent = Instant::now();
            client.apply_action(key, set_with_ttl("x", 1_000)).await.unwrap();
            // After a stall, the key may have expired already. The store counts whole milliseconds.
            assert!(client.get(key).await.unwrap().is_some() || sent.elapsed().as_millis() >= 999);
            let has_expired = async || client.get(key).await.unwrap().is_none().then_some(());
            nodes.cluster.wait_until("the key to expire", has_expired).await;
            nodes.cluster.kill_all();
            nodes.cluster.spawn_all().await;
            nodes.wait_until_serving(1).await;
            assert_eq!(nodes.at(0).get(key).await.unwrap(), None, "{key} is back");
        }
    }
}
