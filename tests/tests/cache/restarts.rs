//! Tests the result of a write while the home node of its key restarts or hangs.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::cache::{CacheClient, CacheError};
use dsync_tests::cache::nodes::Nodes;
use dsync_tests::process::cluster::client_of;
use futures::future::join_all;
use rustix::process::Signal;

async fn check_writes_during_graceful_restarts(on_redis: bool) {
    let mut nodes = Nodes::start(on_redis, false, "").await;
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
async fn graceful_restarts_fail_no_write_on_raft() {
    check_writes_during_graceful_restarts(false).await;
}

#[tokio::test]
async fn graceful_restarts_fail_no_write_on_redis() {
    check_writes_during_graceful_restarts(true).await;
}

#[tokio::test]
async fn a_write_error_names_the_frozen_home_node() {
    let mut nodes = Nodes::start(true, false, "").await;
    let home = nodes.home_of("k").await;
    let cache = nodes.client((home + 1) % 3).timeout(Duration::from_secs(10));
    cache.set("k", "before").await.unwrap();
    nodes.cluster.node(home).signal(Signal::STOP);
    let error = cache.set("k", "after").await.unwrap_err();
    let named = format!("the key's home node {} did not answer", nodes.cluster.node(home).name);
    assert!(matches!(error, CacheError::Unknown { .. }), "{error:?}");
    assert!(error.to_string().contains(&named), "{error}");
}
