//! Clusters of queue or cache nodes, on either store.

use dsync_core::node::Role;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::ask;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};

/// Where nodes keep their state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    Raft,
    Redis,
}

/// A running cluster, and its Redis server if it uses one.
pub(super) struct Nodes {
    pub(super) cluster: Cluster,
    pub(super) redis: Option<Redis>,
}

impl Nodes {
    pub(super) async fn start(role: Role, store: Store, size: usize) -> Self {
        let redis = match store {
            Store::Raft => None,
            Store::Redis => Some(Redis::start(RedisPlan::default()).await),
        };
        let lines = redis.as_ref().map_or_else(
            || "STORE=raft".to_owned(),
            |redis| format!("STORE=redis\nREDIS_HOST=127.0.0.1\nREDIS_PORT={}", redis.port()),
        );
        let mut cluster =
            Cluster::prepare(Plan { size, role: Some(role), lines, ..Plan::default() });
        cluster.spawn_all().await;
        let this = Self { cluster, redis };
        this.wait_until_all_ready().await;
        this
    }

    pub(super) async fn wait_until_all_ready(&self) {
        for address in self.addresses() {
            wait_until("a node to serve", async || {
                tokio::net::TcpStream::connect(&address).await.ok()?;
                (ask(&address, "GET /readyz", b"").await.status == 200).then_some(())
            })
            .await;
        }
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.cluster.nodes.iter().map(|node| node.listen.clone()).collect()
    }
}
