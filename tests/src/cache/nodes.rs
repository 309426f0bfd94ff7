//! A cluster of three cache nodes whose backing store is Raft or Redis.

use dsync_core::node::Role;

use super::test_client::CacheTestClient;
use crate::process::cluster::client_of;
use crate::process::local::wait_until_ready;
use crate::process::{Cluster, Plan, Redis, RedisPlan};

/// A cluster of cache nodes, with its Redis server if Redis is the backing store.
#[derive(Debug)]
pub struct Nodes {
    /// The nodes.
    pub cluster: Cluster,
    /// The Redis server, or `None` if the store is Raft.
    pub redis: Option<Redis>,
}

impl Nodes {
    /// Starts three nodes and waits until all of them serve. `lines` is appended to their settings.
    pub async fn start(on_redis: bool, proxied: bool, lines: &str) -> Self {
        let plan = RedisPlan { append_only: true, ..RedisPlan::default() };
        let redis = if on_redis { Some(Redis::start(plan).await) } else { None };
        Self::start_on(redis, proxied, lines).await
    }

    /// Like `start`, but uses the given Redis server, or Raft if there is none.
    pub async fn start_on(redis: Option<Redis>, proxied: bool, lines: &str) -> Self {
        let store = match &redis {
            Some(redis) => format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port()),
            None => "STORE=raft\n".to_owned(),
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

    /// Makes this node the leader of a cache on Raft.
    pub async fn make_leader(&self, node: usize) {
        let name = &self.cluster.nodes.get(node).expect("a node of that place").name;
        let transfer = async || {
            self.cluster.dsctl(&["raft", "transfer", name]).await;
            (self.cluster.wait_for_leader().await.at == node).then_some(())
        };
        self.cluster.wait_until("the node to lead", transfer).await;
    }

    /// Waits until `count` nodes serve in the same view.
    pub async fn wait_until_serving(&self, count: usize) {
        wait_until_ready("the cache nodes to serve", async || {
            let mut epochs = Vec::new();
            for at in 0..self.cluster.nodes.len() {
                let view = self.at(at).view().await;
                if let Ok(view) = view
                    && view.serving
                    && view.members.len() == count
                {
                    epochs.push(view.epoch);
                }
            }
            epochs.dedup();
            let serving = epochs.len() == 1;
            let all = self.count_serving_nodes().await == count;
            (serving && all).then_some(())
        })
        .await;
    }

    async fn count_serving_nodes(&self) -> usize {
        let mut count = 0;
        for at in 0..self.cluster.nodes.len() {
            count += usize::from(self.at(at).view().await.is_ok_and(|view| view.serving));
        }
        count
    }

    /// Waits until every node on Raft may read its replica for more than `left_ms`.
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

    /// Returns the index of the key's home node.
    pub async fn home_of(&self, name: &str) -> usize {
        let home =
            self.test_client_for_any_node().inspect(name).await.expect("it is inspected").home;
        let home = home.expect("there is a view");
        let place = self.cluster.nodes.iter().position(|node| node.name == home);
        place.expect("a home is a node")
    }
}
