//! Metrics of the cache role.

use std::sync::atomic::AtomicU64;

use dsync::api::CacheStats;
use dsync_core::cache::eviction::{Policy, Usage};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::labels::{CacheLookup, CacheRead};

type Level = Gauge<u64, AtomicU64>;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRead {
    from: CacheRead,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByResult {
    result: CacheLookup,
}

/// Metrics of the cache role, copied once a second from its counters.
#[derive(Debug, Default)]
pub struct CacheMetrics {
    reads: Family<ByRead, Counter>,
    lookups: Family<ByResult, Counter>,
    bytes: Level,
    entries: Level,
    serving: Level,
    writes: Counter,
    store: StoreMetrics,
}

/// How full the cache is. All nodes report the same values.
#[derive(Debug, Default)]
struct StoreMetrics {
    keys: Level,
    bytes: Level,
    limit: Level,
    data: Level,
    evicts: Level,
    evictions: Counter,
}

impl StoreMetrics {
    fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("store");
        for (name, help, level) in [
            ("keys", "Keys in the cache", &self.keys),
            ("bytes", "Bytes that count against the limit of the cache", &self.bytes),
            ("limit_bytes", "Limit of the cache; 0 if it has none", &self.limit),
            ("data_bytes", "Bytes that are never evicted", &self.data),
            ("evicts", "1 if a full cache evicts, 0 if it refuses writes", &self.evicts),
        ] {
            registry.register(name, help, level.clone());
        }
        registry.register("evictions", "Keys evicted from the cache", self.evictions.clone());
    }

    fn update_from_usage(&self, usage: &Usage) {
        self.keys.set(usage.size.keys);
        self.bytes.set(usage.size.bytes);
        self.limit.set(usage.size.limit);
        self.data.set(usage.kept_bytes());
        self.evicts.set(u64::from(usage.policy == Policy::Evict));
        raise_counter_to(&self.evictions, usage.evicted);
    }
}

impl CacheMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("cache");
        registry.register("reads", "Reads by source", self.reads.clone());
        registry.register("lookups", "Reads by whether the key existed", self.lookups.clone());
        registry.register("bytes", "Size of this node's replica in bytes", self.bytes.clone());
        registry.register("entries", "Keys in this node's replica", self.entries.clone());
        registry.register("serving", "1 while this node can answer requests", self.serving.clone());
        registry.register("writes", "Changes requested at this node", self.writes.clone());
        self.store.register(registry);
        for from in CacheRead::ALL {
            drop(self.reads.get_or_create(&ByRead { from: *from }));
        }
        for result in CacheLookup::ALL {
            drop(self.lookups.get_or_create(&ByResult { result: *result }));
        }
    }

    /// Copies a node's statistics into the metrics.
    pub fn update(&self, stats: &CacheStats, is_serving: bool) {
        if let Some(usage) = &stats.usage {
            self.store.update_from_usage(usage);
        }
        for (from, count) in [
            (CacheRead::Line, stats.local),
            (CacheRead::Memory, stats.forwarded),
            (CacheRead::Stale, stats.stale),
        ] {
            raise_counter_to(&self.reads.get_or_create(&ByRead { from }), count);
        }
        for (result, count) in
            [(CacheLookup::Found, stats.hits), (CacheLookup::Missing, stats.misses)]
        {
            raise_counter_to(&self.lookups.get_or_create(&ByResult { result }), count);
        }
        self.bytes.set(stats.bytes);
        self.entries.set(stats.entries);
        self.serving.set(u64::from(is_serving));
        raise_counter_to(&self.writes, stats.writes);
    }
}

/// Increases a counter to a value that was counted elsewhere.
fn raise_counter_to(counter: &Counter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}
