//! Links that fail one way: whoever hears a leader can ask it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dsync_core::node::Role;
use dsync_tests::process::node::Node;
use dsync_tests::process::proxy::Rule;
use dsync_tests::process::{Cluster, Plan, dsctl};

const CLOSED: Rule = Rule {
    closed: true,
    hold: false,
    mute: false,
    mtu: None,
    delay: Duration::ZERO,
    reset: 0.0,
    corrupt: 0.0,
};

/// Has a node do what only the leader can; gives the exit code.
async fn write(role: Role, node: &Node) -> i32 {
    static LOCKS: AtomicU32 = AtomicU32::new(0);
    let lock = format!("l{}", LOCKS.fetch_add(1, Ordering::Relaxed));
    let arguments: &[&str] = match role {
        Role::Lock => &["lock", "acquire", &lock, "--ttl", "1h"],
        Role::Queue => &["queue", "push", "q", "x"],
        Role::Cache => &["cache", "set", "k", "v"],
    };
    dsctl::run(&node.listen, arguments).await.code
}

async fn all_serve(cluster: &Cluster, role: Role, but: Option<usize>) {
    for (_, node) in cluster.nodes.iter().enumerate().filter(|(at, _)| Some(*at) != but) {
        assert_eq!(write(role, node).await, 0, "{}", node.name);
    }
}

/// The leader's listener is gone for the others, and it goes on telling them that it leads.
#[tokio::test]
async fn a_leader_that_nobody_can_ask_is_replaced() {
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
        all_serve(&cluster, role, Some(leader)).await;
        cluster.faults.heal();
        cluster.wait_for_convergence().await;
        all_serve(&cluster, role, None).await;
    }
}

/// One of two followers cannot open a connection to the leader: it asks by way of the other one.
#[tokio::test]
async fn a_follower_that_cannot_reach_its_leader_has_another_way() {
    for role in [Role::Lock, Role::Queue, Role::Cache] {
        let plan = Plan { proxied: true, role: Some(role), ..Plan::default() };
        let cluster = Cluster::start_plan(plan).await;
        let before = cluster.wait_for_leader().await;
        let leader = cluster.nodes[before.at].name.clone();
        let cut = cluster.nodes.iter().find(|node| node.name != leader).unwrap();
        cluster.faults.set(&cut.name, &leader, CLOSED);
        let served = async || (write(role, cut).await == 0).then_some(());
        cluster.wait_until("an answer by way of the other follower", served).await;
        assert_eq!(cluster.wait_for_leader().await, before, "nobody else was elected");
        all_serve(&cluster, role, None).await;
    }
}
