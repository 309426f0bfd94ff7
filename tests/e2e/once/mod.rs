//! Tests deduplication: what a request does when it is resent with the same id, and how long the id
//! is remembered.

mod by_hand;
mod lost;
mod table;

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan};

async fn start_redis() -> Redis {
    Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await
}

/// Starts one node and waits until it serves. Its store is the Redis on the given port, or else
/// Raft.
async fn start_node(role: Role, redis: Option<u16>) -> Cluster {
    let lines = redis.map(|port| format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={port}\n"));
    let lines = lines.unwrap_or_default();
    let mut cluster =
        Cluster::prepare(Plan { size: 1, role: Some(role), lines, ..Plan::default() });
    cluster.spawn_all().await;
    cluster.dsctl(&["cluster", "wait", "--for", "all-up", "--timeout", "30s"]).await.expect(0);
    cluster
}

/// Runs `dsctl queue` with these space-separated arguments and JSON output.
async fn dsctl_queue(cluster: &Cluster, words: &str) -> dsync_harness::process::Run {
    let line = format!("queue {words} -o json");
    cluster.dsctl(&line.split(' ').collect::<Vec<_>>()).await
}

/// Returns a field from the statistics of the queue `q`.
async fn queue_stat(cluster: &Cluster, of: &str) -> u64 {
    dsctl_queue(cluster, "stats q").await.ok().get(of).unwrap().as_u64().unwrap()
}
