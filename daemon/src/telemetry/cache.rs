//! Metrics of the cache role.

use std::sync::atomic::AtomicU64;

use dsync::api::CacheStats;
use dsync_core::cache::eviction::{Policy, Usage};
use dsync_core::cache::line_events::LineState;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::labels::{CacheLookup, CacheRead, CallTo, State};

type Level = Gauge<u64, AtomicU64>;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByState {
    state: State,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByStates {
    from: State,
    to: State,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRead {
    from: CacheRead,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByResult {
    result: CacheLookup,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByTo {
    to: CallTo,
}

/// Metrics of the cache role, copied once a second from its counters.
#[derive(Debug, Default)]
pub struct CacheMetrics {
    lines: Family<ByState, Level>,
    transitions: Family<ByStates, Counter>,
    reads: Family<ByRead, Counter>,
    lookups: Family<ByResult, Counter>,
    bytes: Level,
    entries: Level,
    dirty: Level,
    directory: Level,
    epoch: Level,
    serving: Level,
    writes: Counter,
    executed: Counter,
    evictions: Counter,
    rejections: Counter,
    revoked: Counter,
    lost: Counter,
    unpinned: Counter,
    calls: Family<ByTo, Counter>,
    store: StoreMetrics,
}

/// Metrics of the backing store. All nodes report the same values.
#[derive(Debug, Default)]
struct StoreMetrics {
    keys: Level,
    bytes: Level,
    limit: Level,
    pinned: Level,
    evicts: Level,
    evictions: Counter,
}

impl StoreMetrics {
    fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("store");
        for (name, help, level) in [
            ("keys", "Keys in the backing store", &self.keys),
            ("bytes", "Bytes that count against the limit of the backing store", &self.bytes),
            ("limit_bytes", "Limit of the backing store; 0 if it has none", &self.limit),
            ("pinned_bytes", "Bytes that cannot be evicted: locks, fences, loads", &self.pinned),
            ("evicts", "1 if a full backing store evicts, 0 if it refuses writes", &self.evicts),
        ] {
            registry.register(name, help, level.clone());
        }
        registry.register(
            "evictions",
            "Keys evicted from the backing store",
            self.evictions.clone(),
        );
    }

    fn update_from_usage(&self, usage: &Usage) {
        self.keys.set(usage.size.keys);
        self.bytes.set(usage.size.bytes);
        self.limit.set(usage.size.limit);
        self.pinned.set(usage.pinned_bytes);
        self.evicts.set(u64::from(usage.policy == Policy::Evict));
        raise_counter_to(&self.evictions, usage.evicted);
    }
}

/// The counters of the cache role.
#[derive(Debug)]
pub struct CacheCounters {
    /// The statistics that are also available to operators.
    pub stats: CacheStats,
    /// Cache lines by state.
    pub states: Vec<(LineState, u64)>,
    /// State changes of cache lines.
    pub transitions: Vec<(LineState, LineState, u64)>,
    /// Epoch of the cache view.
    pub epoch: u64,
    /// True if the node can answer requests.
    pub serving: bool,
    /// The number of reads that went directly to the backing store.
    pub past: u64,
    /// The number of reads on Raft that found their key, and the number that did not.
    pub lookups: (u64, u64),
    /// Calls to the backing store.
    pub asked: u64,
    /// The estimated number of writes that stored a lock-like key without protection from eviction.
    pub unpinned: u64,
    /// Calls to other nodes, including those that have the backing store.
    pub calls: u64,
    /// How full the backing store is, if it has answered.
    pub usage: Option<Usage>,
}

impl CacheMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("cache");
        registry.register("lines", "Cache lines by state", self.lines.clone());
        registry.register("transitions", "State changes of cache lines", self.transitions.clone());
        registry.register("reads", "Reads by source", self.reads.clone());
        registry.register(
            "lookups",
            "Reads on Raft by whether the key existed",
            self.lookups.clone(),
        );
        registry.register("bytes", "Size of the local store in bytes", self.bytes.clone());
        registry.register("entries", "Entries in the local store", self.entries.clone());
        registry.register(
            "dirty",
            "Cache lines not yet written to the backing store",
            self.dirty.clone(),
        );
        registry.register(
            "directory",
            "Keys in the directory of this home",
            self.directory.clone(),
        );
        registry.register("epoch", "Epoch of the cache view", self.epoch.clone());
        registry.register("serving", "1 while this node can answer requests", self.serving.clone());
        registry.register(
            "writes",
            "Changes written through cache lines of this node",
            self.writes.clone(),
        );
        let executed = self.executed.clone();
        registry.register("executed", "Changes executed by this node as a home", executed);
        registry.register("evictions", "Evicted cache lines", self.evictions.clone());
        registry.register(
            "rejections",
            "Cache lines that the admission policy rejected",
            self.rejections.clone(),
        );
        registry.register("revoked", "Cache lines revoked by homes", self.revoked.clone());
        registry.register("lost", "Acknowledged changes that were lost", self.lost.clone());
        registry.register(
            "unpinned",
            "Lock-like keys stored without protection from eviction",
            self.unpinned.clone(),
        );
        registry.register("calls", "Calls by destination", self.calls.clone());
        self.store.register(registry);
        for state in LineState::ALL {
            drop(self.lines.get_or_create(&ByState { state: State(state) }));
        }
        let idle = ByStates { from: State(LineState::I), to: State(LineState::I) };
        drop(self.transitions.get_or_create(&idle));
        for to in CallTo::ALL {
            drop(self.calls.get_or_create(&ByTo { to: *to }));
        }
        for from in CacheRead::ALL {
            drop(self.reads.get_or_create(&ByRead { from: *from }));
        }
        for result in CacheLookup::ALL {
            drop(self.lookups.get_or_create(&ByResult { result: *result }));
        }
    }

    /// Copies the cache role's current counters into the metrics.
    pub fn update_from_counters(&self, now: &CacheCounters) {
        let stats = &now.stats;
        if let Some(usage) = &now.usage {
            self.store.update_from_usage(usage);
        }
        for (state, count) in &now.states {
            self.lines.get_or_create(&ByState { state: State(*state) }).set(*count);
        }
        for (from, to, count) in &now.transitions {
            let by = ByStates { from: State(*from), to: State(*to) };
            raise_counter_to(&self.transitions.get_or_create(&by), *count);
        }
        raise_counter_to(&self.calls.get_or_create(&ByTo { to: CallTo::Memory }), now.asked);
        raise_counter_to(&self.calls.get_or_create(&ByTo { to: CallTo::Node }), now.calls);
        raise_counter_to(&self.unpinned, now.unpinned);
        for (from, count) in [
            (CacheRead::Line, stats.hits),
            (CacheRead::Home, stats.misses),
            (CacheRead::Memory, now.past),
            (CacheRead::Stale, stats.stale),
        ] {
            raise_counter_to(&self.reads.get_or_create(&ByRead { from }), count);
        }
        let (found, missing) = now.lookups;
        for (result, count) in [(CacheLookup::Found, found), (CacheLookup::Missing, missing)] {
            raise_counter_to(&self.lookups.get_or_create(&ByResult { result }), count);
        }
        for (level, value) in [
            (&self.bytes, stats.bytes),
            (&self.entries, stats.entries),
            (&self.dirty, stats.dirty),
            (&self.directory, stats.directory),
            (&self.epoch, now.epoch),
            (&self.serving, u64::from(now.serving)),
        ] {
            level.set(value);
        }
        for (counter, value) in [
            (&self.writes, stats.writes),
            (&self.executed, stats.executed),
            (&self.evictions, stats.evictions),
            (&self.rejections, stats.rejections),
            (&self.revoked, stats.revoked),
            (&self.lost, stats.lost),
        ] {
            raise_counter_to(counter, value);
        }
    }
}

/// Increases a counter to a value that was counted elsewhere.
fn raise_counter_to(counter: &Counter, to: u64) {
    counter.inc_by(to.saturating_sub(counter.get()));
}
