//! Links that fail in one direction: followers still hear the leader, but cannot connect to it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::node::Node;
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::{Cluster, Plan, dsctl};

const CLOSED: Rule = Rule {
    closed: true,
    hold: false,
    mute: false,
    mtu: None,
    delay: Duration::ZERO,
    reset: 0.0,
    corrupt: 0.0,
};

/// Sends `node` a write, which needs the leader, and returns the exit code of `dsctl`.
async fn try_write(role: Role, node: &Node) -> i32 {
    static LOCKS: AtomicU32 = AtomicU32::new(0);
    let lock = format!("l{}", LOCKS.fetch_add(1, Ordering::Relaxed));
    let arguments: &[&str] = match role {
        Role::Lock => &["lock", "acquire", &lock, "--ttl", "1h"],
        Role::Queue => &["queue", "push", "q", "x"],
        Role::Cache => &["cache", "set", "k", "v"],
    };
    dsctl::run(&node.listen, arguments).await.code
}

async fn assert_all_serve(cluster: &Cluster, role: Role, but: Option<usize>) {
    for (_, node) in cluster.nodes.iter().enumerate().filter(|(at, _)| Some(*at) != but) {
        assert_eq!(try_write(role, node).await, 0, "{}", node.name);
    }
}

/// One follower cannot connect to the leader, so it forwards requests through the other follower.
#[tokio::test]
async fn a_follower_that_cannot_reach_the_leader_forwards_through_a_peer() {
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let plan = Plan { proxied: true, role: Some(role), ..Plan::default() };
        let cluster = Cluster::start_plan(plan).await;
        let before = cluster.wait_for_leader().await;
        let leader = cluster.nodes[before.at].name.clone();
        let cut = cluster.nodes.iter().find(|node| node.name != leader).unwrap();
        cluster.faults.set(&cut.name, &leader, CLOSED);
        let served = async || (try_write(role, cut).await == 0).then_some(());
        cluster.wait_until("an answer by way of the other follower", served).await;
        assert_eq!(cluster.wait_for_leader().await, before, "nobody else was elected");
        assert_all_serve(&cluster, role, None).await;
    }
}

mod long {
    use super::*;

    /// The followers cannot connect to the leader, but they keep receiving its heartbeats.
    #[tokio::test]
    async fn a_leader_that_no_follower_can_connect_to_is_replaced() {
        for role in [Role::Lock, Role::Queue, Role::Cache] {
            let plan = Plan { proxied: true, role: Some(role), ..Plan::default() };
            let cluster = Cluster::start_plan(plan).await;
            let leader = cluster.wait_for_leader().await.at;
            let name = cluster.nodes[leader].name.clone();
            for other in cluster.nodes.iter().filter(|other| other.name != name) {
                cluster.faults.set(&other.name, &name, CLOSED);
            }
            let elected = async || cluster.leader().await.filter(|now| now.at != leader);
            cluster.wait_until("another leader", elected).await;
            assert_all_serve(&cluster, role, Some(leader)).await;
            cluster.faults.heal();
            cluster.wait_for_convergence().await;
            assert_all_serve(&cluster, role, None).await;
        }
    }
}
