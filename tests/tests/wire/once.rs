//! Once is once: what a request does when it is sent again under its id, and for how long it is.
#![expect(clippy::unwrap_used, clippy::panic, reason = "a test fails by panicking")]

mod by_hand;
mod lost;
mod table;

use dsync_core::node::Role;
use dsync_core::redis::formats::LAYOUT;
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan};

async fn redis() -> Redis {
    Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await
}

/// One node that serves, with the Redis at that port as its store, or else with its own log.
async fn node(role: Role, redis: Option<u16>) -> Cluster {
    let lines = redis.map(|port| format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={port}\n"));
    let lines = lines.unwrap_or_default();
    let mut cluster =
        Cluster::prepare(Plan { size: 1, role: Some(role), lines, ..Plan::default() });
    cluster.spawn_all().await;
    cluster.dsctl(&["cluster", "wait", "--for", "all-up", "--timeout", "30s"]).await.expect(0);
    if let Some(port) = redis {
        // A new store begins at the first format, which keeps no answers.
        let client = ::redis::Client::open(("127.0.0.1", port)).unwrap();
        let is_raised = async || {
            let mut connection = client.get_multiplexed_async_connection().await.ok()?;
            let mut get = ::redis::cmd("GET");
            let layout: String = get.arg(LAYOUT).query_async(&mut connection).await.ok()?;
            (layout != "1/256").then_some(())
        };
        cluster.wait_until("the format to be raised", is_raised).await;
    }
    cluster
}

/// Runs `dsctl queue` with these words.
async fn queue(cluster: &Cluster, words: &str) -> dsync_tests::process::Run {
    let line = format!("queue {words} -o json");
    cluster.dsctl(&line.split(' ').collect::<Vec<_>>()).await
}

/// A number from the statistics of the queue `q`.
async fn count(cluster: &Cluster, of: &str) -> u64 {
    queue(cluster, "stats q").await.ok().get(of).unwrap().as_u64().unwrap()
}
