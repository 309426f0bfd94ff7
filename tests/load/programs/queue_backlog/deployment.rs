//! The deployment under measurement: three queue nodes, plus a Redis if that is the store.

use std::time::Duration;

use dsync::Client;
use dsync_core::node::Role;
use dsync_harness::jobs::wait_for_ring;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::node::Node;
use dsync_harness::process::stats::Usage;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};

/// How long nodes notify each other of every push after the ring has changed.
const RING_SETTLE_TIME: Duration = Duration::from_millis(5_500);

/// The store that holds the jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Store {
    Redis,
    Raft,
}

impl Store {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Raft => "raft",
        }
    }
}

/// A running queue cluster, and its Redis if it has one.
pub(crate) struct Deployment {
    pub(crate) cluster: Cluster,
    pub(crate) redis: Option<Redis>,
}

impl Deployment {
    /// Starts three nodes. Redis writes its append-only file to disk every second.
    pub(crate) async fn start(store: Store) -> Self {
        let mut lines = "LOG_LEVEL=warn\n".to_owned();
        let redis = match store {
            Store::Raft => None,
            Store::Redis => {
                let args = ["--appendonly", "yes", "--appendfsync", "everysec"];
                let args = args.map(str::to_owned).to_vec();
                let redis = Redis::start(RedisPlan { args, ..RedisPlan::default() }).await;
                lines.push_str("REDIS_HOST=127.0.0.1\nREDIS_PORT=");
                lines.push_str(&redis.port().to_string());
                lines.push('\n');
                Some(redis)
            }
        };
        let plan = Plan { role: Some(Role::Queue), lines, ..Plan::default() };
        let mut cluster = Cluster::prepare(plan);
        cluster.spawn_all().await;
        let place = Self { cluster, redis };
        match store {
            Store::Raft => {
                place.cluster.wait_for_leader().await;
            }
            Store::Redis => {
                wait_for_ring(&place.cluster, place.cluster.nodes.len()).await;
                tokio::time::sleep(RING_SETTLE_TIME).await;
            }
        }
        place
    }

    /// Returns a client that has its own connections and knows all nodes, starting with node `at`.
    pub(crate) fn client_from(&self, at: usize) -> Client {
        let mut all: Vec<String> = self.cluster.nodes.iter().map(|n| n.listen.clone()).collect();
        let by = at % all.len();
        all.rotate_left(by);
        client_of(all, "bench")
    }

    /// Returns the CPU and memory usage of each node.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        self.cluster.nodes.iter().filter_map(Node::pid).map(Usage::of).collect()
    }

    /// Returns a numeric field of Redis's `INFO` output.
    pub(crate) fn redis_info(&self, field: &str) -> u64 {
        let redis = self.redis.as_ref().expect("the store is Redis");
        let info: String =
            redis::cmd("INFO").arg("everything").query(&mut redis.connection()).expect("INFO");
        let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.and_then(|text| text.trim().parse().ok()).expect("a number in INFO")
    }
}
