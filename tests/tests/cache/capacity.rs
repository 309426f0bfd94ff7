//! Tests which copies a node keeps, and for how long, when its capacity is small.
#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, CacheStats, KeyRequest, Source};
use dsync_core::cache::op::Key;
use dsync_tests::cache::nodes::Nodes;
use dsync_tests::cache::test_client::{CacheTestClient, key, set, set_with_ttl};

/// Maximum number of keys that a node may cache.
const ROOM: usize = 100;

/// Starts nodes that each cache at most `ROOM` keys, in a single shard.
async fn start_small_nodes() -> Nodes {
    Nodes::start(true, false, &format!("CACHE_BYTES=16MB\nCACHE_ENTRIES={ROOM}\n")).await
}

fn numbered_keys(of: &str, count: usize) -> Vec<Key> {
    (0..count).map(|n| key(&format!("{of}-{n}"))).collect()
}

async fn read(client: &CacheTestClient, keys: Vec<Key>) -> Vec<Source> {
    let reply =
        client.ask(CacheRequest::Key(KeyRequest::Get { keys, max_stale_ms: None })).await.unwrap();
    let CacheReply::Read(got) = reply else { panic!("{reply:?}") };
    got.iter().map(|got| got.from).collect()
}

async fn stats(client: &CacheTestClient) -> CacheStats {
    let reply = client.ask(CacheRequest::Stats).await.unwrap();
    let CacheReply::Stats(stats) = reply else { panic!("{reply:?}") };
    *stats
}

/// Expired copies make room for live ones, even if they were read often.
#[tokio::test]
async fn expired_copies_are_evicted_in_favor_of_live_ones() {
    let nodes = start_small_nodes().await;
    let writer = nodes.at(0);
    let reader = nodes.at(1);
    let old = numbered_keys("old", ROOM);
    let new = numbered_keys("new", ROOM);
    let mut changes: Vec<_> =
        old.iter().map(|key| (key.clone(), set_with_ttl("x", 2_000))).collect();
    changes.extend(new.iter().map(|key| (key.clone(), set("y"))));
    writer.ask(CacheRequest::Key(KeyRequest::Do { changes })).await.unwrap();
    for _ in 0..5 {
        read(&reader, old.clone()).await;
    }
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    read(&reader, new.clone()).await;
    let again = read(&reader, new).await;
    let here = again.iter().filter(|from| **from != Source::Fetched).count();
    assert!(here > ROOM * 9 / 10, "{here} of {ROOM} are kept: {:?}", stats(&reader).await);
}

/// A home node's directory tracks only the keys that some node has cached.
#[tokio::test]
async fn directory_size_is_bounded_by_the_number_of_cached_copies() {
    let nodes = start_small_nodes().await;
    let reader = nodes.at(1);
    for some in 0..200 {
        read(&reader, numbered_keys(&format!("absent-{some}"), 250)).await;
    }
    nodes
        .cluster
        .wait_until("the homes to forget what nobody has", async || {
            let mut entries = 0;
            for at in 0..3 {
                entries += stats(&nodes.at(at)).await.directory;
            }
            (entries <= 2 * u64::try_from(ROOM).unwrap()).then_some(())
        })
        .await;
}
