//! Get-or-load, times to live, fences and long keys.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dsync::cache::{CacheClient, CacheError, Load, LoadError, Loaded, Selector, Set, Source};
use dsync::lock::Token;
use dsync_harness::cache::nodes::Nodes;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::sleep;

const HOUR: Duration = Duration::from_secs(3_600);

/// Loads `key` with a loader that awaits `other` before it returns its value.
async fn load_during(cache: &CacheClient, key: &str, load: &Load, other: impl Future) -> Loaded {
    let loader = async || {
        other.await;
        Ok::<_, ()>("loaded")
    };
    cache.get_or_load(key, load, loader).await.unwrap()
}

async fn check_concurrent_loads_run_one_loader(nodes: &Nodes) {
    let runs = AtomicU32::new(0);
    let load = Load::new();
    let caches = [0, 1, 2].map(|node| nodes.client(node));
    let all = caches.iter().cycle().take(60).map(|cache| {
        load_during(cache, "herd", &load, async {
            runs.fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(300)).await;
        })
    });
    assert!(join_all(all).await.iter().all(|one| one.as_bytes() == b"loaded"));
    assert_eq!(runs.into_inner(), 1);
}

async fn check_concurrent_change_supersedes_load(nodes: &Nodes) {
    let cache = nodes.client(0);
    let other = nodes.client(1);
    let load = Load::new().tag("t").unwrap();
    for change in ["delete", "set-delete", "update", "tag", "prefix", "unrelated"] {
        let changing = async {
            match change {
                "set-delete" => drop((other.set(change, "x").await, other.delete(change).await)),
                "update" => drop(other.set(change, Set::new("x").if_present()).await),
                "tag" => drop(other.invalidate_tag("t").await),
                "prefix" => drop(other.invalidate_prefix("pre").await),
                "unrelated" => drop((other.invalidate_tag("u").await, other.touch(change).await)),
                _ => drop(other.delete(change).await),
            }
        };
        let Loaded::Fresh { stored, .. } = load_during(&cache, change, &load, changing).await
        else {
            panic!("{change} was cached")
        };
        let is_superseded = matches!(stored, Err(CacheError::Superseded { .. }));
        assert_eq!(is_superseded, change != "unrelated", "{change}: {stored:?}");
        assert_eq!(other.get(change).await.unwrap().value.is_none(), is_superseded, "{change}");
    }
}

async fn a_loader_that_fails_or_dies_is_replaced(nodes: &Nodes) {
    let cache = nodes.client(0);
    let load = Load::new();
    let failed = cache.get_or_load("fails", &load, async || Err::<&str, _>(7)).await;
    assert_eq!(failed, Err(LoadError::Loader(7)));
    let at_once = load.clone().wait(Duration::ZERO);
    assert!(matches!(load_during(&cache, "fails", &at_once, async {}).await, Loaded::Fresh { .. }));
    let (loads, is_loading) = oneshot::channel();
    let dying = load_during(&cache, "dies", &load, async {
        loads.send(()).unwrap();
        std::future::pending::<()>().await;
    });
    tokio::select! {
        loaded = dying => panic!("{loaded:?}"),
        _ = is_loading => {}
    }
    let next = nodes.client(1);
    let busy = next.get_or_load("dies", &at_once, async || Ok::<_, ()>("x")).await;
    assert!(matches!(busy, Err(LoadError::Cache(CacheError::Fault(_)))), "{busy:?}");
    let replaced = load_during(&next, "dies", &load, async {}).await;
    assert!(matches!(replaced, Loaded::Fresh { stored: Ok(_), .. }), "{replaced:?}");
}

async fn check_stale_value_is_served_during_load(nodes: &Nodes) {
    let cache = nodes.client(0);
    let other = nodes.client(1);
    let load = Load::new().ttl(Duration::from_millis(50)).stale_while_loading(HOUR);
    let at_once = load.clone().wait(Duration::ZERO);
    let meanwhile = async || other.get_or_load("old", &at_once, async || Err::<&str, _>(())).await;
    cache.get_or_load("old", &load, async || Ok::<_, ()>("first")).await.unwrap();
    cache.touch("old").await.unwrap();
    let has_expired = async || cache.get("old").await.unwrap().value.is_none().then_some(());
    nodes.cluster.wait_until("the value to expire", has_expired).await;
    sleep(Duration::from_millis(100)).await;
    let waiting = async {
        let Ok(Loaded::Cached(read)) = meanwhile().await else { panic!("it was not served") };
        assert_eq!(read.as_bytes(), Some(&b"first"[..]));
        assert!(matches!(read.source, Source::Stale(_)));
        assert_eq!(other.invalidate_prefix("old").await, Ok(0));
        assert!(meanwhile().await.is_err(), "what was invalidated is never served");
    };
    assert!(matches!(load_during(&cache, "old", &load, waiting).await, Loaded::Fresh { .. }));
}

async fn check_ttl_operations(nodes: &Nodes) {
    let cache = nodes.client(0);
    let other = nodes.client(1);
    let hours = async || other.get("t").await.unwrap().ttl.map(|ttl| ttl.as_secs().div_ceil(3_600));
    assert_eq!(cache.expire("t", HOUR).await, Ok(None));
    cache.increment_with_ttl("t", 1, HOUR).await.unwrap();
    assert_eq!(cache.increment_with_ttl("t", 1, HOUR * 5).await.unwrap().number, 2);
    assert_eq!(hours().await, Some(1), "the window began with the first increment");
    cache.expire("t", HOUR * 2).await.unwrap().unwrap();
    cache.set("t", Set::new("x").keep_ttl()).await.unwrap();
    cache.touch("t").await.unwrap().unwrap();
    assert_eq!(hours().await, Some(2));
    cache.persist("t").await.unwrap().unwrap();
    assert_eq!(hours().await, None);
    assert_eq!(other.get("t").await.unwrap().as_bytes(), Some(&b"x"[..]));
}

async fn check_fenced_writes(nodes: &Nodes) {
    let cache = nodes.client(0);
    let [old, new] = [4, 5].map(|token| nodes.client(1).fenced(Token(token)));
    new.set("f", "1").await.unwrap();
    new.increment("f", 1).await.unwrap();
    cache.set("f", "3").await.unwrap();
    let stale = Err(CacheError::StaleFence { key: "f".to_owned().try_into().unwrap(), largest: 5 });
    assert_eq!(old.increment("f", 1).await.map(drop), stale);
    assert_eq!(old.delete("f").await.map(drop), stale);
    cache.delete("f").await.unwrap();
    assert_eq!(old.set("f", "4").await.map(drop), stale);
    assert_eq!((cache.clear_fence("f").await, cache.clear_fence("f").await), (Ok(true), Ok(false)));
    old.set("f", "4").await.unwrap();
}

async fn check_long_keys(nodes: &Nodes) {
    let cache = nodes.client(0);
    let other = nodes.client(1);
    let of = Selector::Prefix("url/".into());
    let long: Vec<String> = (0..250).map(|n| format!("url/{n:01020}")).collect();
    let all = long.iter().map(String::as_str).chain(["url/z"]);
    cache.set_many(all.map(|key| (key, Set::new("x")))).await.unwrap();
    assert!(other.get_many(&long).await.unwrap().iter().all(|read| read.value.is_some()));
    assert_eq!(cache.list(&of, None, 200).await.unwrap().items.len(), 200);
    assert!(cache.get(&"x".repeat(1_025)).await.is_err());
    assert_eq!(cache.invalidate_prefix("url/").await, Ok(251));
    assert!(other.get_many(&long).await.unwrap().iter().all(|read| read.value.is_none()));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn loads_ttls_fences_and_long_keys_work() {
        let nodes = Nodes::start(false, "").await;
        check_concurrent_loads_run_one_loader(&nodes).await;
        check_concurrent_change_supersedes_load(&nodes).await;
        a_loader_that_fails_or_dies_is_replaced(&nodes).await;
        check_stale_value_is_served_during_load(&nodes).await;
        check_ttl_operations(&nodes).await;
        check_fenced_writes(&nodes).await;
        check_long_keys(&nodes).await;
    }
}
