//! Tests a write burst that exceeds the bandwidth of the link to the backing store.

use std::time::Duration;

use dsync_core::node::Role;
use dsync_tests::cache::nodes::Nodes;
use dsync_tests::process::slow_link::SlowLink;
use dsync_tests::process::web::Web;
use dsync_tests::process::{Cluster, Plan, Redis, RedisPlan};
use futures::future::join_all;

/// The burst takes ten seconds to cross the link. The nodes' own retries must not keep the link
/// saturated after that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cache_serves_again_after_a_burst_that_its_link_to_redis_cannot_carry() {
    let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let link = SlowLink::start(redis.port(), 2_500_000).await.unwrap();
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", link.port);
    let mut cluster = Cluster::prepare(Plan { role: Some(Role::Cache), lines, ..Plan::default() });
    cluster.spawn_all().await;
    let nodes = Nodes { cluster, redis: Some(redis) };
    nodes.wait_until_serving(3).await;

    let value = vec![b'x'; 40_000];
    let mut callers = Vec::new();
    for (number, node) in (0..600).zip(nodes.cluster.nodes.iter().cycle()) {
        let mut caller = Web::open(&node.listen).await;
        caller.send_request(&format!("PUT /v1/cache/key/large/{number}"), &[], &value).await;
        callers.push(caller);
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    drop(callers);

    let clients = [0, 1, 2].map(|at| nodes.at(at));
    let all_write = async || {
        let sets = clients.iter().zip(["a", "b", "c"]).map(|(at, key)| at.set(key, "small"));
        join_all(sets).await.iter().all(Result::is_ok).then_some(())
    };
    nodes.cluster.wait_until("every node to take writes again", all_write).await;
}
