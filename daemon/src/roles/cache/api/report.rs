//! Diagnostic reports: the state of a key at all nodes, statistics, and the cache view.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::{
    CacheReply, CacheRequest, CacheStats, Inspected, KeyRequest, LineView, RequestHeader,
    ViewMember, ViewReport,
};
use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::command::{Query, QueryResult, Size, StoreReply, StoreRequest};
use dsync_core::cache::line_events::LineState;
use dsync_core::cache::op::{Key, Tag};
use dsync_core::cache::store::Policy;
use dsync_core::cache::view::{Member, partition_of};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use tokio::time::Instant;

use crate::roles::cache::CacheRole;
use crate::roles::cache::directory::local::table::TableStats;
use crate::task::join_few;
use crate::telemetry::{CacheCounters as Now, CacheMetrics};

/// Maximum time for one node to answer.
const NODE_TIMEOUT: Duration = Duration::from_millis(1_500);

impl CacheRole {
    /// Returns the state of a key at all nodes.
    ///
    /// # Errors
    /// The backing store does not answer, so it is unknown whether the key exists.
    pub(crate) async fn inspect(
        &self,
        key: &Key,
        until: Instant,
    ) -> Result<Inspected, CausedFault> {
        let shared = &*self.cache.shared;
        let (home, epoch, members) = {
            let active = shared.active.read();
            let home = active.home(key).map(|(_, member)| member.clone());
            (home, active.view.epoch, active.view.members.clone())
        };
        let by = until.min(Instant::now() + NODE_TIMEOUT);
        let lines = members.iter().map(|member| self.fetch_cache_line(member, key, by));
        let (directory, backing, lines) = tokio::join!(
            self.fetch_directory_entry(home.as_ref(), key, by),
            self.cache.read_store(key, by),
            join_few(lines)
        );
        let (directory, holders, waiting) = directory;
        let (item, ttl_ms, _) = backing?;
        let held = item.value.map(|value| (item.version, value));
        let bytes = |len: usize| u64::try_from(len).unwrap_or(u64::MAX);
        Ok(Inspected {
            partition: partition_of(key),
            epoch,
            home: home.map(|member| member.node.to_string()),
            directory,
            holders: holders.iter().map(Name::to_string).collect(),
            waiting,
            memory: held.as_ref().map(|(version, v)| (*version, bytes(v.bytes.as_slice().len()))),
            ttl_ms,
            tags: held.iter().flat_map(|(_, v)| v.tags.iter().map(Tag::to_string)).collect(),
            lines,
        })
    }

    async fn fetch_directory_entry(
        &self,
        home: Option<&Member>,
        key: &Key,
        until: Instant,
    ) -> (String, Vec<Name>, u32) {
        let shared = &*self.cache.shared;
        let unknown = || ("unknown".to_owned(), Vec::new(), 0);
        let Some(home) = home else { return unknown() };
        if *home == shared.me {
            return shared.home.inspect(key);
        }
        let call = CacheCall::Directory { key: key.clone() };
        match shared.peers.call(&home.address, home.incarnation, call, until).await {
            Ok(CacheAnswer::Directory(words, holders, waiting)) => (words, holders, waiting),
            Ok(_) | Err(_) => unknown(),
        }
    }

    async fn fetch_cache_line(
        &self,
        member: &Member,
        key: &Key,
        until: Instant,
    ) -> (String, Result<LineView, String>) {
        let node = member.node.to_string();
        if *member == self.cache.shared.me {
            return (node, Ok(self.cache_line_view(key)));
        }
        let head = RequestHeader {
            request_id: rand::random(),
            target: Some(node.clone()),
            ..RequestHeader::default()
        };
        let request = CacheRequest::Key(KeyRequest::Line { key: key.clone() });
        let line =
            match self.forwarder.forward_request(&member.address, &head, request, until).await {
                Ok(answer) => match answer.result {
                    Ok(CacheReply::Line(line)) => Ok(line),
                    Ok(_) => Err("the node sent an unexpected reply".to_owned()),
                    Err(fault) => Err(fault.message),
                },
                Err(fault) => Err(fault.message),
            };
        (node, line)
    }

    /// Returns the cache line of a key at this node.
    pub(crate) fn cache_line_view(&self, key: &Key) -> LineView {
        if let Some(replica) = self.cache.replica_if_ordered() {
            let lease_ms = replica.lease_left_ms();
            let state = if lease_ms.is_some() { LineState::S } else { LineState::I };
            let version = lease_ms.and_then(|_| replica.stored_version(key));
            return LineView { state: state.as_str().to_owned(), version, lease_ms, lapsed: false };
        }
        let shared = &*self.cache.shared;
        let (state, version) = shared.table.inspect(key);
        let lease_ms = shared.active.read().session_remaining_ms(key, self.cache.now());
        let held = shared.table.local_copy(key);
        let now = self.cache.now();
        let session = shared.active.read().session(key, now);
        let lapsed = held.is_some_and(|(_, of, until)| {
            session != Some(of) || until.is_some_and(|until| now >= until)
        });
        let lease_ms = lease_ms.filter(|_| version.is_some() && !lapsed);
        LineView { state: state.as_str().to_owned(), version, lease_ms, lapsed }
    }

    /// Returns the current view: the nodes that form the cache.
    pub(crate) fn view(&self) -> ViewReport {
        let shared = &*self.cache.shared;
        let now = self.cache.now();
        // All tasks take these two locks in this order, which avoids a deadlock.
        let standing = self.members.standing.lock();
        let active = shared.active.read();
        let member = |(number, member): (usize, &Member)| ViewMember {
            node: member.node.to_string(),
            address: member.address.clone(),
            incarnation: member.incarnation,
            partitions: u32::try_from(active.homes.partition_count(number)).unwrap_or(0),
            live: standing.is_live(&member.node, now),
        };
        ViewReport {
            epoch: active.view.epoch,
            members: active.view.members.iter().enumerate().map(member).collect(),
            silent: active.view.excluded_members().map(|member| member.node.to_string()).collect(),
            store: shared.backing.store_kind().as_str().to_owned(),
            serving: active.serving && now < active.until,
            lease_ms: (now < active.until).then(|| active.until - now),
        }
    }

    /// Returns this node's statistics and the size of the backing store.
    pub(crate) async fn stats(&self, until: Instant) -> CacheStats {
        let mut stats = self.local_stats(&self.cache.shared.table.stats());
        stats.misses += self.cache.shared.counters.forwarded.load(Ordering::Relaxed);
        let by = until.min(Instant::now() + NODE_TIMEOUT);
        let size = self.cache.send_store_request(&StoreRequest::Look(Query::Size), by).await;
        stats.memory = match size {
            Ok(StoreReply::Found(QueryResult::Size(size))) => Some(size),
            Ok(_) | Err(_) => None::<Size>,
        };
        stats
    }

    /// Returns how many reads have found their key and how many have not, unless the cache uses the
    /// directory, which does not count that.
    pub(crate) fn hit_and_miss_counts(&self) -> Option<(u64, u64)> {
        let counters = &self.cache.shared.counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        self.cache.replica_if_ordered().map(|_| (read(&counters.found), read(&counters.missing)))
    }

    /// Updates the metrics.
    pub fn update_metrics(&self, metrics: &CacheMetrics) {
        let shared = &*self.cache.shared;
        let figures = shared.table.stats();
        let states: Vec<_> = LineState::ALL.into_iter().zip(figures.states).collect();
        let transitions: Vec<_> = LineState::ALL
            .into_iter()
            .zip(figures.transitions)
            .flat_map(|(from, row)| {
                LineState::ALL.into_iter().zip(row).map(move |(to, n)| (from, to, n))
            })
            .filter(|(_, _, count)| *count > 0)
            .collect();
        let (epoch, serving) = {
            let active = shared.active.read();
            let now = self.cache.now();
            let serving = if self.cache.replica_if_ordered().is_some() {
                active.unavailable_reason(now).is_none()
            } else {
                active.serving && now < active.until
            };
            (active.view.epoch, serving)
        };
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        metrics.update_from_counters(&Now {
            stats: self.local_stats(&figures),
            states,
            transitions,
            epoch,
            serving,
            past: read(&shared.counters.past) + read(&shared.counters.forwarded),
            lookups: (read(&shared.counters.found), read(&shared.counters.missing)),
            asked: read(&shared.counters.asked),
            unpinned: read(&shared.counters.unpinned),
            calls: shared.peers.call_count(),
            usage: self.cache.last_usage(),
        });
    }

    /// Returns this node's statistics, without querying the backing store.
    fn local_stats(&self, figures: &TableStats) -> CacheStats {
        let shared = &*self.cache.shared;
        let copies =
            Size { keys: figures.entries, bytes: figures.bytes, limit: shared.config.bytes };
        let held = self.cache.replica_if_ordered().map_or(copies, |replica| replica.usage().size);
        let active = shared.active.read();
        let me = active.view.members.iter().position(|member| *member == shared.me);
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &shared.counters;
        let states = LineState::ALL.into_iter().zip(figures.states);
        let partitions = me.map_or(0, |number| active.homes.partition_count(number));
        CacheStats {
            node: shared.me.node.to_string(),
            states: states.map(|(s, n)| (s.as_str().to_owned(), n)).collect(),
            entries: held.keys,
            bytes: held.bytes,
            bytes_max: held.limit,
            entries_max: shared.config.entries,
            policy: match shared.config.policy {
                Policy::Lru => "lru".to_owned(),
                Policy::TinyLfu => "tinylfu".to_owned(),
            },
            hits: figures.counters.hits + read(&counters.local),
            misses: figures.counters.misses,
            stale: read(&counters.stale),
            writes: read(&counters.writes),
            executed: read(&counters.executed),
            evictions: figures.counters.evictions,
            rejections: figures.counters.rejections,
            revoked: read(&counters.revoked),
            directory: u64::try_from(shared.home.entries()).unwrap_or(0),
            partitions: u32::try_from(partitions).unwrap_or(0),
            dirty: figures.dirty,
            lost: read(&counters.lost),
            memory: None,
            store: shared.backing.store_kind().as_str().to_owned(),
        }
    }
}
