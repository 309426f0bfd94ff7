//! Time that passes while a cluster is idle must still count against leases after a restart.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Plan};
use futures::future::join_all;
use rustix::process::Signal;

/// A lease in seconds that is so long that no log entry records the time until the nodes stop.
const LONG_LEASE_SECS: u64 = 36_000;
/// A lease in seconds that is so short that a log entry records the time every few seconds.
const SHORT_LEASE_SECS: u64 = 180;
/// The cluster time that passes before a restart.
const IDLE_MS: u64 = 4_000;

/// A cluster with one expiring item: a lock, a leased job or a cached value.
struct Lease {
    cluster: Cluster,
    role: Role,
}

impl Lease {
    async fn begin(role: Role, size: usize, seconds: u64) -> Self {
        let cluster = Cluster::start_plan(Plan { size, role: Some(role), ..Plan::default() }).await;
        let commands = match role {
            Role::Lock => format!("lock acquire a --ttl {seconds}s"),
            Role::Queue => format!("queue push q x --id a;queue pop q --lease {seconds}s"),
            Role::Cache => format!("cache set a x --ttl {seconds}s"),
        };
        for command in commands.split(';') {
            let words: Vec<&str> = command.split(' ').chain(["--timeout", "60s"]).collect();
            cluster.dsctl(&words).await.expect(0);
        }
        Self { cluster, role }
    }

    /// Returns the remaining time of the lease, without causing a write to the Raft log.
    async fn remaining_ms(&self) -> u64 {
        let (command, field) = match self.role {
            Role::Lock => ("lock show a", "/holders/0/expires_in_ms"),
            Role::Queue => ("queue peek q --id a", "/expires_in_ms"),
            Role::Cache => ("cache get a", "/ttl_ms"),
        };
        let words: Vec<&str> =
            command.split(' ').chain(["--timeout", "60s", "-o", "json"]).collect();
        let shown = self.cluster.dsctl(&words).await.ok();
        shown.pointer(field).unwrap_or(&shown).as_u64().ok_or(&shown).unwrap()
    }

    /// Waits until `ms` milliseconds of cluster time have passed.
    async fn let_time_pass(&self, ms: u64) {
        let goal = self.remaining_ms().await - ms;
        tokio::time::sleep(Duration::from_millis(ms)).await;
        let passed = async || (self.remaining_ms().await <= goal).then_some(());
        self.cluster.wait_until("the time to pass", passed).await;
    }

    /// Restarts the nodes, and checks that at most `most_ms` of the lease remain.
    async fn restart_and_check_remaining(&mut self, most_ms: u64) {
        self.cluster.spawn_all().await;
        self.cluster.wait_for_convergence().await;
        let left = self.remaining_ms().await;
        assert!(left <= most_ms, "{}: {most_ms} ms were left, and now {left}", self.role);
    }
}

const ROLES: [Role; 3] = [Role::Lock, Role::Queue, Role::Cache];

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn restarting_an_idle_cluster_does_not_extend_leases_even_if_the_leader_stops_last() {
        let mut lease = Lease::begin(Role::Lock, 3, LONG_LEASE_SECS).await;
        lease.let_time_pass(IDLE_MS).await;
        let left = lease.remaining_ms().await;
        assert_eq!(lease.cluster.stop_all().await, [0, 0, 0]);
        lease.restart_and_check_remaining(left).await;

        lease.let_time_pass(IDLE_MS).await;
        let left = lease.remaining_ms().await;
        let leader = lease.cluster.wait_for_leader().await.at;
        for next in [1, 2] {
            let follower = lease.cluster.node((leader + next) % 3);
            follower.signal(Signal::TERM);
            assert_eq!(follower.exit_code(Duration::from_secs(30)).await, 0);
        }
        lease.cluster.node(leader).kill();
        lease.restart_and_check_remaining(left).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nodes_that_are_killed_forget_only_a_few_seconds_of_elapsed_lease_time() {
        join_all([(Role::Lock, 3), (Role::Queue, 1), (Role::Cache, 1)].map(
            async |(role, size)| {
                let mut lease = Lease::begin(role, size, SHORT_LEASE_SECS).await;
                lease.let_time_pass(IDLE_MS).await;
                let left = lease.remaining_ms().await;
                lease.let_time_pass(IDLE_MS).await;
                lease.cluster.kill_all();
                lease.restart_and_check_remaining(left).await;
            },
        ))
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn restarting_a_single_idle_node_does_not_extend_leases() {
        join_all(ROLES.map(async |role| {
            let mut lease = Lease::begin(role, 1, LONG_LEASE_SECS).await;
            lease.let_time_pass(IDLE_MS).await;
            let left = lease.remaining_ms().await;
            assert_eq!(lease.cluster.stop_all().await, [0]);
            lease.restart_and_check_remaining(left).await;
        }))
        .await;
    }
}
