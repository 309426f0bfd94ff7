//! The cache.

use std::time::Duration;

use dsync::cache::{
    Bytes, CacheClient, CacheError, CacheStats, Changed, Deleted, IncrementResult, Inspected, Key,
    KeyView, LineView, LostKey, Page, Read, Selector, Set, Size, Source, TAGS_MAX, TTL_MAX_MS, Tag,
    VALUE_MAX, ViewMember, ViewReport,
};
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

async fn many(cache: &CacheClient) -> Result<u64, CacheError> {
    let read: Vec<Read> = cache.get_many(&["a", "b"]).await?;
    let set: Vec<Result<Changed, CacheError>> = cache.set_many([("a", "1".into())]).await?;
    let gone: Vec<Result<Deleted, CacheError>> = cache.delete_many(&["a", "b"]).await?;
    drop((read, set, gone));
    Ok(cache.invalidate_prefix("user/").await? + cache.invalidate_tag("users").await?)
}

async fn look(cache: &CacheClient) -> Result<(), CacheError> {
    let (inspected, line): (Inspected, LineView) =
        (cache.inspect("user/17").await?, cache.line("user/17").await?);
    let page: Page = cache.keys(&Selector::Prefix("user/".to_owned()), None, 100).await?;
    let cache = cache.clone().at("node-cache-1");
    let (stats, view): (CacheStats, ViewReport) = (cache.stats().await?, cache.view().await?);
    let lost: Vec<LostKey> = cache.lost().await?;
    drop((inspected, line, page, stats, view, lost));
    Ok(())
}

fn may_try_again(error: &CacheError) -> bool {
    error.is_retryable()
}

fn tags(read: &Read) -> (bool, &'static str) {
    (read.tags.len() == TAGS_MAX, read.source.as_str())
}

fn cache_error() -> [CacheError; 9] {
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
    ]
}

fn cache_stats() -> CacheStats {
    CacheStats {
        node: any::<String>(),
        states: any::<Vec<(String, u64)>>(),
        entries: any::<u64>(),
        bytes: any::<u64>(),
        bytes_max: any::<u64>(),
        entries_max: any::<u64>(),
        policy: any::<String>(),
        hits: any::<u64>(),
        misses: any::<u64>(),
        stale: any::<u64>(),
        writes: any::<u64>(),
        executed: any::<u64>(),
        evictions: any::<u64>(),
        rejections: any::<u64>(),
        revoked: any::<u64>(),
        directory: any::<u64>(),
        partitions: any::<u32>(),
        dirty: any::<u64>(),
        lost: any::<u64>(),
        memory: any::<Option<Size>>(),
        store: any::<String>(),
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
        partition: any::<u16>(),
        epoch: any::<u64>(),
        home: any::<Option<String>>(),
        directory: any::<String>(),
        holders: any::<Vec<String>>(),
        waiting: any::<u32>(),
        memory: any::<Option<(u64, u64)>>(),
        ttl_ms: any::<Option<u64>>(),
        tags: any::<Vec<String>>(),
        lines: any::<Vec<(String, Result<LineView, String>)>>(),
    }
}

fn line_view() -> LineView {
    LineView {
        state: any::<String>(),
        version: any::<Option<u64>>(),
        lease_ms: any::<Option<u64>>(),
        lapsed: any::<bool>(),
    }
}

fn page() -> Page {
    Page { items: any::<Vec<KeyView>>(), more: any::<bool>() }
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

fn source() -> [Source; 6] {
    [
        Source::Shared,
        Source::Exclusive,
        Source::Modified,
        Source::Fetched,
        Source::Memory,
        Source::Stale(any::<u64>()),
    ]
}

fn sum() -> IncrementResult {
    IncrementResult { number: any::<i64>(), version: any::<u64>(), served_by: any::<String>() }
}

fn view_member() -> ViewMember {
    ViewMember {
        node: any::<String>(),
        address: any::<String>(),
        incarnation: any::<u64>(),
        partitions: any::<u32>(),
        live: any::<bool>(),
    }
}

fn view_report() -> ViewReport {
    ViewReport {
        epoch: any::<u64>(),
        members: any::<Vec<ViewMember>>(),
        silent: any::<Vec<String>>(),
        store: any::<String>(),
        serving: any::<bool>(),
        lease_ms: any::<Option<u64>>(),
    }
}
