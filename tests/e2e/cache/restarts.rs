//! Tests that writes succeed and values survive while nodes restart.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::cache::CacheClient;
use dsync_core::cache::op::VALUE_MAX;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::cluster::client_of;
use futures::future::join_all;
use rustix::process::Signal;

#[tokio::test]
async fn graceful_restarts_fail_no_write() {
    let mut nodes = Nodes::start(false, "").await;
    let cache = CacheClient::new(&nodes.cluster.client("writer")).timeout(Duration::from_secs(20));
    let is_over = AtomicBool::new(false);
    let count = async |key: String| {
        let mut sum = 0;
        while !is_over.load(Ordering::Relaxed) {
            sum += 1;
            assert_eq!(cache.increment(&key, 1).await.unwrap().number, sum);
        }
    };
    // Open a new connection for each change, as `dsctl` does.
    let endpoints: Vec<String> = nodes.cluster.nodes.iter().map(|it| it.listen.clone()).collect();
    let anew = async |key: u32| {
        while !is_over.load(Ordering::Relaxed) {
            let cache = CacheClient::new(&client_of(endpoints.clone(), "anew"));
            cache
                .timeout(Duration::from_secs(20))
                .increment(&format!("new/{key}"), 1)
                .await
                .unwrap();
            // Closed connections keep their ports for a minute.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let restart = async {
        for node in 0..3 {
            nodes.cluster.node(node).signal(Signal::TERM);
            assert_eq!(nodes.cluster.node(node).exit_code(Duration::from_secs(20)).await, 0);
            nodes.cluster.spawn_all().await;
            nodes.wait_until_serving(3).await;
        }
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(
        join_all((0..16).map(|key| count(key.to_string()))),
        join_all((0..4).map(anew)),
        restart
    );
}

#[tokio::test]
async fn values_and_versions_survive_a_kill_of_all_nodes() {
    let mut nodes = Nodes::start(false, "").await;
    let writer = nodes.at(0);
    let keys: Vec<String> = (0..200).map(|number| format!("k{number}")).collect();
    let versions = join_all(keys.iter().map(|key| writer.set(key, key))).await;
    let large = "x".repeat(VALUE_MAX);
    let last = writer.set("large", &large).await.unwrap();
    let before = writer.usage().await.unwrap().size;

    nodes.cluster.kill_all();
    nodes.cluster.spawn_all().await;
    nodes.wait_until_serving(3).await;
    let reader = nodes.at(1);
    assert_eq!(reader.usage().await.unwrap().size, before);
    for (key, version) in keys.iter().zip(versions) {
        assert_eq!(reader.get(key).await.unwrap().as_ref(), Some(key));
        assert_eq!(reader.get_with_version(key, None).await.unwrap().version, version.unwrap());
    }
    assert!(reader.get("large").await.unwrap() == Some(large));
    assert_eq!(reader.set("next", "x").await.unwrap(), last + 1, "no version is skipped or reused");
}
