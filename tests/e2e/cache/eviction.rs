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

async fn locks_get_three_quarters_of_the_store(nodes: &Nodes) {
    let cache = nodes.client(0);
    let lock = Set::new(vec![0; 128]).if_absent().ttl(HOUR);
    let mut taken = 0;
    let refusal = loop {
        let sets = (0..50).map(|n| (format!("lock/{}", taken + n), lock.clone()));
        let done = cache.set_many(sets).await.unwrap();
        taken += done.iter().filter(|one| one.is_ok()).count();
        if let Some(refusal) = done.into_iter().find_map(Result::err) {
            break refusal;
        }
    };
    let CacheError::NoRoom(fault) = refusal else { panic!("{refusal:?}") };
    assert!(fault.message.contains("lock-like keys"), "{fault}");
    assert_eq!(cache.expire("lock/0", HOUR).await.unwrap().map(drop), Some(()), "a renewal fits");
    assert!(cache.usage().await.unwrap().pinned_bytes.abs_diff(LIMIT / 4 * 3) < 2_000);
    let fenced = cache.clone().fenced(Token(1)).set("new fence", "x").await;
    assert!(matches!(fenced, Err(CacheError::NoRoom(_))), "{fenced:?}");
    flood(&cache).await;
    cache.invalidate_prefix("flood").await.unwrap();
    let load = dsync::cache::Load::new();
    let large = vec![1; 512 * 1024];
    let loaded = cache.get_or_load("k", &load, async || Ok::<_, ()>(large.clone())).await.unwrap();
    assert!(loaded.as_bytes() == large, "a full cache keeps nobody from his data");
    let Loaded::Fresh { stored: Err(why), .. } = loaded else { panic!("{loaded:?}") };
    assert!(why.to_string().contains("full"), "{why}");
    assert_eq!(cache.invalidate_prefix("lock/").await, Ok(u64::try_from(taken).unwrap()));
}

/// Django creates a session with a set-if-absent and a TTL of two weeks, which looks like taking a
/// lock. It writes only some sessions again.
async fn check_django_sessions_are_not_pinned(nodes: &Nodes) {
    let cache = nodes.client(0);
    let session = Set::new("lang=en").ttl(HOUR);
    let pinned = cache.usage().await.unwrap().pinned_bytes;
    let users = numbered_keys("user", 20);
    set_all(&cache, &users, &Set::new(vec![0; 300]).ttl(HOUR)).await;
    let of_django = numbered_keys(":1:django.contrib.sessions.cache", 1_500);
    for (saved, anonymous) in numbered_keys("visitor", 1_500).chunks(50).zip(of_django.chunks(50)) {
        set_all(&cache, anonymous, &session.clone().if_absent().ttl(14 * 24 * HOUR)).await;
        set_all(&cache, saved, &session.clone().if_absent()).await;
        set_all(&cache, saved, &session).await;
        assert_eq!(count_present(&cache, &users).await, 20);
    }
    assert_eq!(cache.usage().await.unwrap().pinned_bytes, pinned);
    cache.invalidate_prefix("").await.unwrap();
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

    // Django's `get_or_set` writes its values with a set-if-absent, which looks like taking a lock.
    let add = |ttl| Set::new(vec![0; 128]).if_absent().ttl(ttl);
    let values = numbered_keys("unread", 3_000);
    let locks = numbered_keys("lock", 20);
    let mut stored = Vec::new();
    for keys in values.chunks(50) {
        let done = cache.set_many(keys.iter().map(|key| (key.clone(), add(24 * HOUR)))).await;
        for (key, done) in keys.iter().zip(done.unwrap()) {
            assert!(matches!(done, Ok(_) | Err(CacheError::NoRoom(_))), "{done:?}");
            stored.extend(done.is_ok().then(|| key.clone()));
        }
    }
    // The counters are pinned too, but have a share of their own.
    let usage = cache.usage().await.unwrap();
    assert!((usage.pinned_bytes - usage.lasting_bytes).abs_diff(LIMIT / 2) < 2_000, "{usage:?}");
    set_all(&cache, &locks, &add(HOUR)).await;
    flood(&cache).await;
    for keys in [locks, stored].concat().chunks(200) {
        assert_eq!(count_present(&cache, keys).await, keys.len());
    }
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
        check_django_sessions_are_not_pinned(&nodes).await;
        locks_get_three_quarters_of_the_store(&nodes).await;
        check_refuse_policy(&mut nodes).await;
    }
}
