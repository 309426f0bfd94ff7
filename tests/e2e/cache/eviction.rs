//! Tests eviction from a full store.

use std::time::Duration;

use dsync::cache::{CacheClient, CacheError, Loaded, Policy, Selector, Set};
use dsync::lock::Token;
use dsync_core::cache::op::Action;
use dsync_harness::cache::nodes::Nodes;
use dsync_harness::process::node::http_get;
use futures::future::join_all;

const LIMIT: u64 = 1 << 20;
const HOUR: Duration = Duration::from_secs(3_600);

fn numbered_keys(of: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{of}/{n:04}")).collect()
}

async fn set_all(cache: &CacheClient, keys: &[String], set: &Set) {
    for some in keys.chunks(50) {
        for done in cache.set_many(some.iter().map(|key| (key, set.clone()))).await.unwrap() {
            done.unwrap();
        }
    }
}

async fn count_present(cache: &CacheClient, keys: &[String]) -> usize {
    cache.get_many(keys).await.unwrap().iter().filter(|read| read.value.is_some()).count()
}

/// Writes three times the store's size.
async fn flood(cache: &CacheClient) {
    set_all(cache, &numbered_keys("flood", 1_000), &Set::new(vec![0; 3_000])).await;
}

async fn check_hot_keys_and_locks_are_kept(nodes: &Nodes) {
    let writer = nodes.client(0);
    let reader = nodes.client(1);
    assert_eq!(writer.usage().await.unwrap().policy, Policy::Evict);
    let hot = numbered_keys("hot", 20);
    let cold = numbered_keys("cold", 20);
    let locks = numbered_keys("lock", 20);
    set_all(&writer, &[hot.clone(), cold.clone()].concat(), &Set::new(vec![0; 3_000])).await;
    set_all(&writer, &locks, &Set::new("me").if_absent().ttl(30 * 24 * HOUR)).await;
    writer.clone().fenced(Token(7)).set("fenced", vec![0; 3_000]).await.unwrap();
    for _ in 0..5 {
        count_present(&reader, &hot).await;
    }
    flood(&writer).await;
    let usage = writer.usage().await.unwrap();
    assert!(usage.size.bytes <= LIMIT && usage.evicted > 600, "{usage:?}");
    assert_eq!(count_present(&reader, &[hot, locks].concat()).await, 40);
    // Eviction picks its victims by sampling, so some cold keys may survive.
    assert!(count_present(&reader, &cold).await < 10);
    assert_eq!(
        count_present(&reader, &numbered_keys("flood", 1_000).split_off(990)).await,
        10,
        "young keys go last"
    );
}

async fn check_fence_survives_eviction(nodes: &Nodes) {
    let reader = nodes.client(1);
    // The key has most likely been evicted already. Delete it to be sure.
    reader.delete("fenced").await.unwrap();
    let late = reader.fenced(Token(6)).set("fenced", "x").await;
    assert!(matches!(late, Err(CacheError::StaleFence { largest: 7, .. })), "{late:?}");
}

async fn check_eviction_metrics(nodes: &Nodes) {
    let shown = async || {
        let page = http_get(&nodes.cluster.nodes.first()?.metrics, "/metrics").await;
        let has_evicted = !page.contains("dsync_cache_store_evictions_total 0");
        (has_evicted && page.contains("dsync_cache_store_limit_bytes 1048576")).then_some(())
    };
    nodes.cluster.wait_until("the metrics", shown).await;
    nodes.client(0).invalidate_prefix("").await.unwrap();
}

/// An invalidation finds only keys that were not evicted, so eviction must reach every replica.
async fn check_eviction_reaches_every_replica(nodes: &Nodes) {
    let writer = nodes.client(0);
    let keys = numbered_keys("read", 600);
    for some in keys.chunks(50) {
        set_all(&writer, some, &Set::new(vec![0; 4_000])).await;
        count_present(&nodes.client(1), some).await;
        count_present(&nodes.client(2), some).await;
    }
    assert!(writer.invalidate_prefix("read/").await.unwrap() < 300);
    for node in 0..3 {
        assert_eq!(count_present(&nodes.client(node), &keys).await, 0);
    }
}

async fn check_full_of_data(nodes: &Nodes) {
    let cache = nodes.client(0);
    let lock = Set::new(vec![0; 2_000]).if_absent().ttl(HOUR);
    let mut taken = 0;
    let refusal = loop {
        match cache.set(&format!("lock/{taken}"), lock.clone()).await {
            Ok(_) => taken += 1,
            Err(refusal) => break refusal,
        }
    };
    let CacheError::NoRoom(fault) = refusal else { panic!("{refusal:?}") };
    assert!(fault.hint.unwrap().contains("set-policy evict --db"));
    assert_eq!(cache.expire("lock/0", HOUR).await.unwrap().map(drop), Some(()), "a renewal fits");
    let load = dsync::cache::Load::new();
    let large = vec![1; 512 * 1024];
    let loaded = cache.get_or_load("k", &load, async || Ok::<_, ()>(large.clone())).await.unwrap();
    assert!(loaded.as_bytes() == large, "a full cache keeps nobody from his data");
    let Loaded::Fresh { stored: Err(why), .. } = loaded else { panic!("{loaded:?}") };
    assert!(why.to_string().contains("full"), "{why}");
    assert_eq!(cache.invalidate_prefix("lock/").await, Ok(taken));
}

async fn check_refuse_policy(nodes: &mut Nodes) {
    let cache = nodes.client(0);
    cache.set_policy(Policy::Refuse).await.unwrap();
    let large = || Set::new(vec![0; 400_000]);
    set_all(&cache, &numbered_keys("large", 2), &large()).await;
    let full = cache.set("more", large()).await;
    assert!(matches!(full, Err(CacheError::Full { limit: LIMIT, .. })), "{full:?}");
    for node in 0..3 {
        nodes.cluster.node(node).kill();
    }
    nodes.cluster.spawn_all().await;
    nodes.wait_until_serving(3).await;
    assert_eq!(cache.usage().await.unwrap().policy, Policy::Refuse, "the cluster stores it");
    cache.set_policy(Policy::Evict).await.unwrap();
    cache.set("more", large()).await.unwrap();
    let page = cache.list(&Selector::Prefix(String::new()), None, 9).await.unwrap();
    assert_eq!(page.items.len(), 2);
}

#[tokio::test]
async fn counters_and_locks_survive_ordinary_caching() {
    let nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=1MiB\n").await;
    let cache = nodes.client(0);
    let counters = numbered_keys("limit", 10);
    cache.usage().await.unwrap();
    for round in 0..4 {
        for key in &counters {
            let add =
                async |_| nodes.at(0).apply_action(key, Action::Increment { by: 1 }).await.unwrap();
            join_all((0..10).map(add)).await;
        }
        let pages = numbered_keys(&format!("page{round}"), 200);
        assert_eq!(count_present(&cache, &pages).await, 0);
        set_all(&cache, &pages, &Set::new(vec![0; 3_000])).await;
    }
    for key in &counters {
        assert_eq!(nodes.at(1).get(key).await.unwrap().as_deref(), Some("40"), "{key}");
    }

    let locks = numbered_keys("lock", 20);
    set_all(&cache, &locks, &Set::new(vec![0; 200]).if_absent().ttl(HOUR)).await;
    set_all(&cache, &locks, &Set::new("renewed").keep_ttl()).await;
    flood(&cache).await;
    assert_eq!(count_present(&cache, &locks).await, locks.len());
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_full_store_evicts_keys_according_to_its_policy() {
        let mut nodes = Nodes::start(false, "CACHE_MEMORY_BYTES=1MiB\n").await;
        check_hot_keys_and_locks_are_kept(&nodes).await;
        check_fence_survives_eviction(&nodes).await;
        check_eviction_metrics(&nodes).await;
        check_eviction_reaches_every_replica(&nodes).await;
        check_full_of_data(&nodes).await;
        check_refuse_policy(&mut nodes).await;
    }
}
