//! Uses the public cache API.

use std::time::Duration;

use dsync::cache::{
    Bytes, CacheClient, CacheError, CacheStats, Changed, Deleted, IncrementResult, Inspected, Key,
    LineView, Read, Selector, Set, Size, Source, TAGS_MAX, TTL_MAX_MS, Tag, VALUE_MAX, ViewMember,
    ViewReport,
};
use dsync::cache::{
    KEY_MAX, Load, LoadError, Loaded, LongKey, LongKeyView, LongPage, Policy, Usage,
};
use dsync::lock::Token;
use dsync::{Client, Fault};

use super::any;

async fn read_and_write(client: &Client) -> Result<(), CacheError> {
    let cache = CacheClient::new(client).timeout(Duration::from_secs(5));
    let set = Set::new("ada").ttl(Duration::from_millis(TTL_MAX_MS)).tag("users")?;
    let changed: Changed = cache.set("user/17", &set).await?;
    let read: Read = cache.get("user/17").await?;
    let _: Option<&[u8]> = read.as_bytes();
    let read: Read = cache.get_stale("user/17", Duration::from_secs(1)).await?;
    cache.set("user/17", Set::new("bob").if_version(read.version)).await?;
    cache.set("user/18", Set::new(vec![0; VALUE_MAX]).if_absent()).await?;
    cache.set("user/18", Set::new("eve").if_present()).await?;
    let sum: IncrementResult = cache.clone().under(17).increment("visits", 1).await?;
    let deleted: Deleted = cache.delete_version("user/17", changed.version).await?;
    drop((sum, deleted));
    cache.delete("user/17").await.map(drop)
}

async fn batch_operations(cache: &CacheClient) -> Result<u64, CacheError> {
    let read: Vec<Read> = cache.get_many(&["a", "b"]).await?;
    let set: Vec<Result<Changed, CacheError>> = cache.set_many([("a", "1".into())]).await?;
    let gone: Vec<Result<Deleted, CacheError>> = cache.delete_many(&["a", "b"]).await?;
    drop((read, set, gone));
    Ok(cache.invalidate_prefix("user/").await? + cache.invalidate_tag("users").await?)
}

async fn inspect_cache(cache: &CacheClient) -> Result<(), CacheError> {
    let (inspected, line): (Inspected, LineView) =
        (cache.inspect("user/17").await?, cache.line("user/17").await?);
    let cache = cache.clone().at("node-cache-1");
    let (stats, view): (CacheStats, ViewReport) = (cache.stats().await?, cache.view().await?);
    drop((inspected, line, stats, view));
    Ok(())
}

async fn fences_expiry_and_loads(
    cache: &CacheClient,
    token: Token,
) -> Result<(), LoadError<std::io::Error>> {
    let minute = Duration::from_secs(60);
    cache.clone().fenced(token).set("report", Set::new("x").keep_ttl()).await?;
    let _got: [Option<Changed>; 3] =
        [cache.expire("a", minute).await?, cache.persist("a").await?, cache.touch("a").await?];
    let _got: IncrementResult = cache.increment_with_ttl("visits", 1, minute).await?;
    let _: bool = cache.clear_fence("report").await?;
    let after = LongKey::parse("key", &"x".repeat(KEY_MAX)).map_err(CacheError::from)?;
    let _got: (bool, Option<Key>) = (after.is_long(), after.as_name());
    let LongPage { items, more } = cache.list(&any::<Selector>(), Some(&after), 100).await?;
    drop::<(Vec<LongKeyView>, bool)>((items, more));
    let _: Usage = cache.set_policy(Policy::Evict).await?;
    let usage = cache.usage().await?;
    let _: (Option<u64>, u64, u64) = (usage.percent(), usage.kept_bytes(), usage.cached_bytes());
    let load = Load::new().ttl(minute).stale_while_loading(minute).wait(minute);
    let load = load.tag("t").map_err(CacheError::from)?;
    let loaded: Loaded = cache.get_or_load("k", &load, async || Ok("value")).await?;
    let _: &[u8] = loaded.as_bytes();
    Ok(())
}

fn loaded() -> ([Loaded; 2], [LoadError<Fault>; 2], [Policy; 3]) {
    let fresh =
        Loaded::Fresh { value: any::<Bytes>(), stored: any::<Result<Changed, CacheError>>() };
    (
        [Loaded::Cached(any::<Read>()), fresh],
        [LoadError::Cache(any::<CacheError>()), LoadError::Loader(any::<Fault>())],
        [Policy::Legacy, Policy::Evict, Policy::Refuse],
    )
}

fn usage() -> Usage {
    Usage {
        unused: 0,
        undeclared_databases: 0,
        policy: any::<Policy>(),
        size: any::<Size>(),
        counted_bytes: any::<u64>(),
        mark_bytes: any::<u64>(),
        data_bytes: any::<u64>(),
        evictable: any::<u64>(),
        evicted: any::<u64>(),
    }
}

fn may_try_again(error: &CacheError) -> bool {
    error.is_retryable()
}

fn tags_and_source(read: &Read) -> (bool, &'static str) {
    (read.tags.len() == TAGS_MAX, read.source.as_str())
}

fn cache_error() -> [CacheError; 12] {
    [
        CacheError::Unmet { key: any::<Key>(), version: any::<Option<u64>>() },
        CacheError::NotANumber { key: any::<Key>() },
        CacheError::Overflow { key: any::<Key>() },
        CacheError::Full { key: any::<Key>(), used: any::<u64>(), limit: any::<u64>() },
        CacheError::TooLarge(any::<Fault>()),
        CacheError::Unavailable(any::<Fault>()),
        CacheError::Unknown { request_id: any::<u128>(), fault: any::<Fault>() },
        CacheError::NotTried { key: any::<Key>() },
        CacheError::Fault(any::<Fault>()),
        CacheError::StaleFence { key: any::<Key>(), largest: any::<u64>() },
        CacheError::Superseded { key: any::<Key>() },
        CacheError::NoRoom(any::<Fault>()),
    ]
}

fn cache_stats() -> CacheStats {
    CacheStats {
        node: any::<String>(),
        entries: any::<u64>(),
        bytes: any::<u64>(),
        bytes_max: any::<u64>(),
        hits: any::<u64>(),
        misses: any::<u64>(),
        local: any::<u64>(),
        forwarded: any::<u64>(),
        stale: any::<u64>(),
        writes: any::<u64>(),
        lease_ms: any::<Option<u64>>(),
        usage: any::<Option<Usage>>(),
    }
}

fn changed() -> Changed {
    Changed { version: any::<u64>(), served_by: any::<String>() }
}

fn deleted() -> Deleted {
    Deleted { existed: any::<bool>(), served_by: any::<String>() }
}

fn inspected() -> Inspected {
    Inspected {
        memory: any::<Option<(u64, u64)>>(),
        ttl_ms: any::<Option<u64>>(),
        tags: any::<Vec<String>>(),
        lines: any::<Vec<(String, Result<LineView, String>)>>(),
    }
}

fn line_view() -> LineView {
    LineView { version: any::<Option<u64>>(), lease_ms: any::<Option<u64>>() }
}

fn read() -> Read {
    Read {
        value: any::<Option<Bytes>>(),
        tags: any::<Vec<Tag>>(),
        version: any::<u64>(),
        source: any::<Source>(),
        ttl: any::<Option<Duration>>(),
        served_by: any::<String>(),
    }
}

fn source() -> [Source; 3] {
    [Source::Shared, Source::Memory, Source::Stale(any::<u64>())]
}

fn increment_result() -> IncrementResult {
    IncrementResult { number: any::<i64>(), version: any::<u64>(), served_by: any::<String>() }
}

fn view_member() -> ViewMember {
    ViewMember {
        node: any::<String>(),
        address: any::<String>(),
        live: any::<bool>(),
        lease_ms: any::<Option<u64>>(),
    }
}

fn view_report() -> ViewReport {
    ViewReport { members: any::<Vec<ViewMember>>(), serving: any::<bool>() }
}

fn key_view() -> LongKeyView {
    LongKeyView {
        collection: None,
        key: any::<LongKey>(),
        version: any::<u64>(),
        bytes: any::<u64>(),
        ttl_ms: any::<Option<u64>>(),
        tags: any::<std::sync::Arc<[Tag]>>(),
    }
}

fn selector() -> [Selector; 2] {
    [Selector::Prefix(any::<String>()), Selector::Tag(any::<Tag>())]
}

fn size() -> Size {
    Size { keys: any::<u64>(), bytes: any::<u64>(), limit: any::<u64>() }
}

fn value_as_slice(value: &Bytes) -> &[u8] {
    value.as_slice()
}
