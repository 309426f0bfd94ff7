//! A cluster of three cache nodes.

use std::time::Duration;

use dsync_core::node::Role;
use futures::future::join_all;

use super::test_client::CacheTestClient;
use crate::process::cluster::client_of;
use crate::process::local::wait_until_ready;
use crate::process::{Cluster, Plan, Redis};

/// How long a node has to say that it serves. A frozen node never answers, and the others wait for
/// it before they report.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// A cluster of cache nodes, with the Redis server that they import from, if any.
#[derive(Debug)]
pub struct Nodes {
    /// The nodes.
    pub cluster: Cluster,
    /// The Redis server in the settings of the nodes.
    pub redis: Option<Redis>,
}

impl Nodes {
    /// Starts three nodes and waits until all of them serve. `lines` is appended to their settings.
    pub async fn start(proxied: bool, lines: &str) -> Self {
        Self::start_on(None, proxied, lines).await
    }

    /// Like `start`, but the nodes import from the given Redis server, if there is one.
    pub async fn start_on(redis: Option<Redis>, proxied: bool, lines: &str) -> Self {
        let store = match &redis {
            Some(redis) => format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port()),
            None => String::new(),
        };
        let lines = format!("{store}{lines}");
        let role = Some(Role::Cache);
        let plan = Plan { role, lines, proxied, ..Plan::default() };
        let mut cluster = Cluster::prepare(plan);
        cluster.spawn_all().await;
        let nodes = Self { cluster, redis };
        nodes.wait_until_serving(3).await;
        nodes
    }

    /// Starts a node without the cache role, which forwards requests to these nodes.
    pub async fn start_lock_node(&self) -> Cluster {
        let lines = format!("CLUSTER_ADDRESSES={}", self.cluster.endpoints());
        Cluster::start_plan(Plan { size: 1, role: Some(Role::Lock), lines, ..Plan::default() })
            .await
    }

    /// Makes this node the leader.
    pub async fn make_leader(&self, node: usize) {
        let name = &self.cluster.nodes.get(node).expect("a node of that place").name;
        let transfer = async || {
            self.cluster.dsctl(&["raft", "transfer", name]).await;
            (self.cluster.wait_for_leader().await.at == node).then_some(())
        };
        self.cluster.wait_until("the node to lead", transfer).await;
    }

    /// Waits until at least `count` nodes serve and reach a leader.
    pub async fn wait_until_serving(&self, count: usize) {
        let client = |at| self.at(at).with_timeout(PROBE_TIMEOUT);
        let clients: Vec<_> = (0..self.cluster.nodes.len()).map(client).collect();
        wait_until_ready("the cache nodes to serve", async || {
            let all = join_all(clients.iter().map(CacheTestClient::is_serving)).await;
            (all.into_iter().filter(|serves| *serves).count() >= count).then_some(())
        })
        .await;
    }

    /// Waits until every node may read its replica for more than `left_ms`.
    pub async fn wait_for_read_leases(&self, left_ms: u64) {
        let have_leases = async || {
            let lines = self.at(0).inspect("any").await.ok()?.lines;
            let has_lease = |(_, line): &(_, Result<dsync::api::LineView, _>)| {
                line.as_ref().is_ok_and(|line| line.lease_ms > Some(left_ms))
            };
            (lines.len() == self.cluster.nodes.len() && lines.iter().all(has_lease)).then_some(())
        };
        self.cluster.wait_until("all nodes to have leases", have_leases).await;
    }

    /// Returns a test client that is connected only to this node.
    pub fn at(&self, node: usize) -> CacheTestClient {
        let listen = self.cluster.nodes.get(node).expect("a node of that place").listen.clone();
        CacheTestClient::new(client_of(vec![listen], "hand").fail_fast())
    }

    /// Returns the library's cache client, connected only to this node.
    pub fn client(&self, node: usize) -> dsync::cache::CacheClient {
        let listen = self.cluster.nodes.get(node).expect("a node of that place").listen.clone();
        dsync::cache::CacheClient::new(&client_of(vec![listen], "library"))
    }

    /// Returns a test client that may use any node.
    pub fn test_client_for_any_node(&self) -> CacheTestClient {
        CacheTestClient::new(self.cluster.client("hand"))
    }
}
