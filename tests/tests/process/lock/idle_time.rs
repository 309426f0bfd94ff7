//! Time that passes while a cluster is idle stays passed.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use dsync_core::node::Role;
use dsync_tests::process::{Cluster, Plan};
use futures::future::join_all;
use rustix::process::Signal;

/// Long enough that no entry carries the time before a stop does.
const LONG: u64 = 36_000;
/// Short enough that entries carry it every few seconds.
const SHORT: u64 = 180;
/// The cluster time that passes before a restart.
const IDLE_MS: u64 = 4_000;

/// A lock, the lease of a job, or a cached value, which ends some time.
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

    /// The time that is left. Asking for it writes nothing.
    async fn left_ms(&self) -> u64 {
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

    /// Waits until that much cluster time has passed.
    async fn pass(&self, ms: u64) {
        let goal = self.left_ms().await - ms;
        tokio::time::sleep(Duration::from_millis(ms)).await;
        let passed = async || (self.left_ms().await <= goal).then_some(());
        self.cluster.wait_until("the time to pass", passed).await;
    }

    /// Starts the nodes again; no more than `most_ms` may be left.
    async fn goes_on_below(&mut self, most_ms: u64) {
        self.cluster.spawn_all().await;
        self.cluster.wait_for_convergence().await;
        let left = self.left_ms().await;
        assert!(left <= most_ms, "{}: {most_ms} ms were left, and now {left}", self.role);
    }
}

const ROLES: [Role; 3] = [Role::Lock, Role::Queue, Role::Cache];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_that_is_stopped_keeps_the_time() {
    join_all(ROLES.map(async |role| {
        let mut lease = Lease::begin(role, 1, LONG).await;
        lease.pass(IDLE_MS).await;
        let left = lease.left_ms().await;
        assert_eq!(lease.cluster.stop_all().await, [0]);
        lease.goes_on_below(left).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_is_stopped_keeps_the_time_also_if_its_leader_is_the_last() {
    let mut lease = Lease::begin(Role::Lock, 3, LONG).await;
    lease.pass(IDLE_MS).await;
    let left = lease.left_ms().await;
    assert_eq!(lease.cluster.stop_all().await, [0, 0, 0]);
    lease.goes_on_below(left).await;

    lease.pass(IDLE_MS).await;
    let left = lease.left_ms().await;
    let leader = lease.cluster.wait_for_leader().await.at;
    for next in [1, 2] {
        let follower = lease.cluster.node((leader + next) % 3);
        follower.signal(Signal::TERM);
        assert_eq!(follower.exit_code(Duration::from_secs(30)).await, 0);
    }
    lease.cluster.node(leader).kill();
    lease.goes_on_below(left).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_are_killed_lose_only_the_last_moments() {
    join_all([(Role::Lock, 3), (Role::Queue, 1), (Role::Cache, 1)].map(async |(role, size)| {
        let mut lease = Lease::begin(role, size, SHORT).await;
        lease.pass(IDLE_MS).await;
        let left = lease.left_ms().await;
        lease.pass(IDLE_MS).await;
        lease.cluster.kill_all();
        lease.goes_on_below(left).await;
    }))
    .await;
}
