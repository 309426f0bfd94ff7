//! The test deployment: three queue nodes that share one store.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::jobs::{QueueTestClient, ring};
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};

/// A lease or delay that never expires during a test.
pub(crate) const LONG: Duration = Duration::from_secs(600);
/// How long to wait for a job that must arrive. Only a failing test waits this long.
pub(crate) const SOON: Duration = Duration::from_secs(15);
/// Extra time that timing assertions allow for a busy machine.
pub(crate) const SLACK: Duration = Duration::from_secs(3);
pub(crate) const NONE: Duration = Duration::ZERO;

/// The queue nodes, and their Redis if that is the store.
pub(crate) struct Deployment {
    pub(crate) cluster: Cluster,
    pub(crate) queue: &'static str,
    _redis: Option<Redis>,
}

impl Deployment {
    pub(crate) async fn on_redis(queue: &'static str) -> Self {
        let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
        let plan = Plan { role: Some(Role::Queue), lines, ..Plan::default() };
        let mut cluster = Cluster::prepare(plan);
        cluster.spawn_all().await;
        for node in &cluster.nodes {
            let client = client_of(vec![node.listen.clone()], "ring");
            cluster
                .wait_until("three nodes in the ring", async || {
                    let ring = ring(&client).await?;
                    (ring.members.iter().filter(|one| one.live).count() == 3).then_some(())
                })
                .await;
        }
        Self { cluster, queue, _redis: Some(redis) }
    }

    pub(crate) async fn on_raft(queue: &'static str) -> Self {
        let lines = "STORE=raft\n".to_owned();
        let plan = Plan { role: Some(Role::Queue), lines, ..Plan::default() };
        Self { cluster: Cluster::start_plan(plan).await, queue, _redis: None }
    }

    /// Returns a client for the test's queue that connects only to the given node.
    pub(crate) fn at(&self, node: usize) -> QueueTestClient {
        let listen = self.cluster.nodes[node].listen.clone();
        QueueTestClient::new(client_of(vec![listen], &format!("hand-{node}")), self.queue)
    }

    /// Returns one client for each of the three nodes.
    pub(crate) fn clients(&self) -> [QueueTestClient; 3] {
        [self.at(0), self.at(1), self.at(2)]
    }

    /// Audits the queue's invariants, which must hold after every scenario.
    pub(crate) async fn audit_queue(&self) {
        QueueTestClient::new(self.cluster.client("audit"), self.queue).assert_audit_passes().await;
    }
}
