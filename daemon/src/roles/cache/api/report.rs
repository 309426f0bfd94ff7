//! Diagnostic reports: the state of a key at all nodes, statistics, and the members of the cache.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::{
    CacheReply, CacheRequest, CacheStats, Inspected, KeyRequest, LineView, RequestHeader,
    ViewMember, ViewReport,
};
use dsync_core::Code;
use dsync_core::cache::command::{Query, QueryResult};
use dsync_core::cache::elements::Contents;
use dsync_core::cache::eviction::Usage;
use dsync_core::cache::op::{Key, Tag};
use dsync_core::protocol::error::CausedFault;
use tokio::time::Instant;

use super::Cache;
use crate::task::join_few;
use crate::telemetry::CacheMetrics;

/// Maximum time for one node to answer.
const NODE_TIMEOUT: Duration = Duration::from_millis(1_500);
const UNEXPECTED_REPLY: &str = "the node sent an unexpected reply";

/// What one member of the Raft group says about a key.
struct MemberLine {
    node: String,
    address: String,
    /// The member's answer, or why there is none.
    line: Result<LineView, String>,
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Cache {
    /// Returns the state of a key at all nodes.
    ///
    /// # Errors
    /// The leader does not answer, so it is unknown whether the key exists.
    pub(in crate::roles::cache) async fn inspect(
        &self,
        key: &Key,
        until: Instant,
    ) -> Result<Inspected, CausedFault> {
        let by = until.min(Instant::now() + NODE_TIMEOUT);
        let (stored, members) = tokio::join!(
            self.backing.query(Query::Get(key.clone()), by),
            self.ask_members(key, by)
        );
        let QueryResult::Item { item, ttl_ms, .. } = stored? else {
            return Err(CausedFault::new(Code::Incompatible, UNEXPECTED_REPLY));
        };
        let value = item.value.as_ref();
        let mut bytes =
            value.map(|it| u64::try_from(it.bytes.as_slice().len()).unwrap_or(u64::MAX));
        // The value of a key that holds a collection is empty.
        if bytes == Some(0)
            && let Contents::Collection(page) = self.elements(key.clone(), 0, until).await?
        {
            bytes = Some(page.bytes);
        }
        Ok(Inspected {
            memory: bytes.map(|bytes| (item.version, bytes)),
            ttl_ms,
            tags: value.iter().flat_map(|value| value.tags.iter().map(Tag::to_string)).collect(),
            lines: members.into_iter().map(|member| (member.node, member.line)).collect(),
        })
    }

    /// Returns what a key holds at the leader, with one page if that is a collection.
    pub(super) async fn elements(
        &self,
        key: Key,
        cursor: u64,
        until: Instant,
    ) -> Result<Contents, CausedFault> {
        let found = self.backing.query(Query::Elements { key, cursor }, until).await?;
        let QueryResult::Elements(contents) = found else {
            return Err(CausedFault::new(Code::Incompatible, UNEXPECTED_REPLY));
        };
        Ok(contents)
    }

    /// Asks all members for their state of a key. The result is sorted by name.
    async fn ask_members(&self, key: &Key, until: Instant) -> Vec<MemberLine> {
        let mut members = self.backing.members();
        members.sort();
        let ask = |(node, address): (String, String)| async move {
            let line = self.ask_member(&node, &address, key, until).await;
            MemberLine { node, address, line }
        };
        join_few(members.into_iter().map(ask)).await
    }

    async fn ask_member(
        &self,
        node: &str,
        address: &str,
        key: &Key,
        until: Instant,
    ) -> Result<LineView, String> {
        if node == self.node.as_str() {
            return Ok(self.cache_line_view(key));
        }
        let head = RequestHeader {
            request_id: rand::random(),
            target: Some(node.to_owned()),
            ..RequestHeader::default()
        };
        let request = CacheRequest::Key(KeyRequest::Line { key: key.clone() });
        let forwarder = self.backing.leader_client().forwarder();
        let answer = forwarder.forward_request(address, &head, request, until).await;
        match answer.map_err(|fault| fault.message)?.result {
            Ok(CacheReply::Line(line)) => Ok(line),
            Ok(_) => Err(UNEXPECTED_REPLY.to_owned()),
            Err(fault) => Err(fault.message),
        }
    }

    /// Returns the state of a key in this node's replica.
    pub(in crate::roles::cache) fn cache_line_view(&self, key: &Key) -> LineView {
        LineView {
            version: self.replica.stored_version(key),
            lease_ms: self.replica.lease_left_ms(),
        }
    }

    /// Returns the members of the Raft group, and whether each may read its replica.
    pub(in crate::roles::cache) async fn view(&self, until: Instant) -> ViewReport {
        // A lease covers all keys, so it does not matter which one the members are asked about.
        let key = Key::from(self.node.clone());
        let members = self.ask_members(&key, until.min(Instant::now() + NODE_TIMEOUT)).await;
        let member = |MemberLine { node, address, line }| ViewMember {
            node,
            address,
            live: line.is_ok(),
            lease_ms: line.ok().and_then(|line| line.lease_ms),
        };
        ViewReport {
            members: members.into_iter().map(member).collect(),
            serving: self.unavailable_reason().is_none(),
        }
    }

    /// Returns this node's statistics, and how full the cache is according to the leader.
    pub(in crate::roles::cache) async fn stats(&self, until: Instant) -> CacheStats {
        let by = until.min(Instant::now() + NODE_TIMEOUT);
        let usage = match self.backing.query(Query::Usage, by).await {
            Ok(QueryResult::Usage(usage)) => Some(usage),
            Ok(_) | Err(_) => None,
        };
        self.local_stats(usage)
    }

    /// Returns how many reads have found their key, and how many have not.
    pub(in crate::roles::cache) fn hit_and_miss_counts(&self) -> (u64, u64) {
        (load(&self.counters.found), load(&self.counters.missing))
    }

    /// Updates the metrics.
    pub(in crate::roles::cache) fn update_metrics(&self, metrics: &CacheMetrics) {
        let stats = self.local_stats(self.evictor.last_usage());
        metrics.update(&stats, self.unavailable_reason().is_none());
    }

    fn local_stats(&self, usage: Option<Usage>) -> CacheStats {
        let size = self.replica.usage().size;
        let (hits, misses) = self.hit_and_miss_counts();
        CacheStats {
            node: self.node.to_string(),
            entries: size.keys,
            bytes: size.bytes,
            bytes_max: size.limit,
            hits,
            misses,
            local: load(&self.counters.local),
            forwarded: load(&self.counters.forwarded),
            stale: load(&self.counters.stale),
            writes: load(&self.counters.writes),
            lease_ms: self.replica.lease_left_ms(),
            usage,
        }
    }
}
