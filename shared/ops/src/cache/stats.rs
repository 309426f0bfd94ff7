//! `cache stats`.

use std::collections::BTreeMap;

use dsync::api::{CacheReply, CacheRequest, KeyRequest};
use dsync::cache::{CacheStats, Usage};
use dsync_core::cache::command::Size;
use dsync_core::config::Store;
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::policy::{CacheUsage, extract_usage};
use super::service::{
    no_cache_node_error, query_all_nodes, send_request_to_node, unreachable_nodes,
};
use crate::documents::round_to_tenths;
use crate::node::NodeReply;
use crate::view::{Cell, Look, Section, Severity, Table, View};
use crate::{Answer, Backend, Operation, Parameters, Result, Route, Verdict};

/// Show the statistics of every cache node
#[derive(Debug, Parameters)]
pub struct Stats;

impl Stats {
    /// Fetches the statistics of every cache node. Fails if there is no cache node.
    pub async fn fetch(backend: &dyn Backend) -> Result<Vec<NodeReply<CacheStats>>> {
        let replies = query_all_nodes(backend, CacheRequest::Stats, extract_stats).await?;
        if replies.is_empty() { Err(no_cache_node_error()) } else { Ok(replies) }
    }

    /// Fetches the usage of the backing store from a node that has just reached the store. Returns
    /// `None` if that fails.
    pub async fn fetch_usage(
        backend: &dyn Backend,
        replies: &[NodeReply<CacheStats>],
    ) -> Option<Usage> {
        let reaches = |one: &&NodeReply<CacheStats>| {
            one.answer.as_ref().is_ok_and(|stats| stats.memory.is_some())
        };
        let node = &replies.iter().find(reaches)?.known;
        send_request_to_node(backend, node, CacheRequest::Usage, extract_usage).await.ok()
    }

    /// Fetches from each reachable node how many reads found their key and how many did not. Nodes
    /// that use the directory do not have these counters.
    pub async fn fetch_lookup_counts(
        backend: &dyn Backend,
        replies: &[NodeReply<CacheStats>],
    ) -> Lookups {
        let read = |reply| if let CacheReply::Lookups(counts) = reply { counts } else { None };
        let on_raft = |one: &&NodeReply<CacheStats>| {
            one.answer.as_ref().is_ok_and(|stats| stats.store == Store::Raft.as_str())
        };
        let asked = replies.iter().filter(on_raft).map(|one| async move {
            let counts =
                send_request_to_node(backend, &one.known, KeyRequest::Lookups.into(), read).await;
            Some((one.known.label().to_owned(), counts.ok()?))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

fn extract_stats(reply: CacheReply) -> Option<CacheStats> {
    if let CacheReply::Stats(stats) = reply { Some(*stats) } else { None }
}

impl Operation for Stats {
    const ROUTE: Route = Route::get("/v1/cache/stats");
    type Answer = CacheStatsList;

    async fn run(self, backend: &dyn Backend) -> Result<CacheStatsList> {
        let replies = query_all_nodes(backend, CacheRequest::Stats, extract_stats).await?;
        let usage = Self::fetch_usage(backend, &replies).await;
        let lookups = Self::fetch_lookup_counts(backend, &replies).await;
        Ok(CacheStatsList::from_replies(&replies, None).with_usage(usage).with_lookups(&lookups))
    }
}

/// Requests per second since the previous sample.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rate {
    /// Reads per second.
    pub reads: f64,
    /// Writes per second.
    pub writes: f64,
}

/// The rates of the nodes that answered in the previous sample, by NODE_ID.
pub type Rates = BTreeMap<String, Rate>;

/// For each node, the number of reads that found their key and the number that did not.
pub type Lookups = BTreeMap<String, (u64, u64)>;

/// The per-second rates that `--watch` adds to the statistics of a node.
#[derive(Debug, Serialize)]
struct RateFields {
    reads_per_s: Option<f64>,
    writes_per_s: Option<f64>,
}

/// The statistics of one node since its start. If it does not answer, they are `null`.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "CacheStats")]
struct NodeStats {
    node: Option<String>,
    address: String,
    reachable: bool,
    /// Why the node did not answer.
    error: Option<String>,
    /// Number of copies in each state.
    #[schemars(with = "Option<BTreeMap<String, u64>>")]
    states: Option<Map<String, Value>>,
    /// Number of cached keys.
    entries: Option<u64>,
    /// Maximum number of cached keys.
    entries_max: Option<u64>,
    /// Size of the cached values.
    bytes: Option<u64>,
    /// Maximum size of the cached values.
    bytes_max: Option<u64>,
    /// Reads that the node's own replica or copy answered.
    hits: Option<u64>,
    /// Reads that the node had to send to another node or to the backing store.
    misses: Option<u64>,
    /// Reads that were answered with a stale copy.
    stale: Option<u64>,
    /// Changes that clients sent to this node.
    writes: Option<u64>,
    /// Changes that the node executed as the home of their keys.
    executed: Option<u64>,
    /// Copies that were evicted to free capacity.
    evictions: Option<u64>,
    /// Values that were not admitted.
    rejections: Option<u64>,
    /// Copies that were revoked.
    revoked: Option<u64>,
    /// Number of keys in the node's directory.
    directory: Option<u64>,
    /// Number of partitions whose home is this node.
    partitions: Option<u64>,
    /// Changes that are not in the backing store yet.
    dirty: Option<u64>,
    /// Changes that never reached the backing store.
    lost: Option<u64>,
    /// Share of the reads that the node answered by itself.
    hit_percent: Option<f64>,
    /// Reads whose key existed. Null with Redis or write-back.
    found: Option<u64>,
    /// Reads whose key did not exist. Null with Redis or write-back.
    missing: Option<u64>,
    /// Share of the reads whose key existed. Null with Redis or write-back.
    found_percent: Option<f64>,
    /// The eviction policy of the node.
    policy: Option<String>,
    /// `raft` or `redis`.
    store: Option<String>,
    memory: Option<StoreUsage>,
    #[serde(flatten)]
    #[schemars(skip)]
    rate: Option<RateFields>,
}

/// What the backing store holds.
#[derive(Debug, Serialize, JsonSchema)]
struct StoreUsage {
    keys: u64,
    bytes: u64,
    /// The size limit in bytes; 0: no limit.
    bytes_max: u64,
}

impl NodeStats {
    fn from_reply(one: &NodeReply<CacheStats>, rates: Option<&Rates>) -> Self {
        let stats = one.answer.as_ref().ok();
        let count = |of: fn(&CacheStats) -> u64| stats.map(of);
        let state = |(state, copies): &(String, u64)| (state.clone(), Value::from(*copies));
        let usage = |Size { keys, bytes, limit }| StoreUsage { keys, bytes, bytes_max: limit };
        let rate = |rate: Option<&Rate>| RateFields {
            reads_per_s: rate.map(|rate| round_to_tenths(rate.reads)),
            writes_per_s: rate.map(|rate| round_to_tenths(rate.writes)),
        };
        Self {
            node: one.known.node.clone(),
            address: one.known.address.clone(),
            reachable: stats.is_some(),
            error: one.error(),
            states: stats.map(|stats| stats.states.iter().map(state).collect()),
            entries: count(|stats| stats.entries),
            entries_max: count(|stats| stats.entries_max),
            bytes: count(|stats| stats.bytes),
            bytes_max: count(|stats| stats.bytes_max),
            hits: count(|stats| stats.hits),
            misses: count(|stats| stats.misses),
            stale: count(|stats| stats.stale),
            writes: count(|stats| stats.writes),
            executed: count(|stats| stats.executed),
            evictions: count(|stats| stats.evictions),
            rejections: count(|stats| stats.rejections),
            revoked: count(|stats| stats.revoked),
            directory: count(|stats| stats.directory),
            partitions: count(|stats| stats.partitions.into()),
            dirty: count(|stats| stats.dirty),
            lost: count(|stats| stats.lost),
            hit_percent: stats
                .and_then(|stats| percent(stats.hits, stats.misses.saturating_add(stats.stale))),
            found: None,
            missing: None,
            found_percent: None,
            policy: stats.map(|stats| stats.policy.clone()),
            store: stats.map(|stats| stats.store.clone()),
            memory: stats.and_then(|stats| stats.memory).map(usage),
            rate: rates.map(|rates| rate(rates.get(one.known.label()))),
        }
    }

    fn label(&self) -> String {
        self.node.as_ref().unwrap_or(&self.address).clone()
    }
}

/// Returns `part` as a percentage of `part` plus `rest`, or `None` if both are 0.
fn percent(part: u64, rest: u64) -> Option<f64> {
    let permille = (u128::from(part) * 1_000).checked_div(u128::from(part) + u128::from(rest))?;
    u16::try_from(permille).ok().map(|permille| f64::from(permille) / 10.0)
}

/// Returns a table cell that shows a node as `up` or `down`.
pub fn up_cell(is_up: bool) -> Cell {
    let (state, severity) = if is_up { ("up", Severity::Good) } else { ("down", Severity::Bad) };
    Cell::State(state.to_owned(), severity)
}

/// The statistics of every cache node, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CacheStatsList {
    items: Vec<NodeStats>,
    /// The backing store; `null` if it does not answer.
    usage: Option<CacheUsage>,
    #[serde(skip)]
    notes: Vec<String>,
}

impl CacheStatsList {
    /// Builds the answer from the replies of the nodes. `rates` is given when the statistics are
    /// printed repeatedly.
    pub fn from_replies(replies: &[NodeReply<CacheStats>], rates: Option<&Rates>) -> Self {
        Self {
            items: replies.iter().map(|one| NodeStats::from_reply(one, rates)).collect(),
            usage: None,
            notes: unreachable_nodes(replies).map(|(node, why)| format!("{node}: {why}")).collect(),
        }
    }

    /// Adds the usage of the backing store to the answer.
    #[must_use]
    pub fn with_usage(mut self, usage: Option<Usage>) -> Self {
        self.notes.extend(usage.map(|usage| format!("backing store: {usage}")));
        Self { usage: usage.as_ref().map(CacheUsage::from_usage), ..self }
    }

    /// Adds each node's counts of found and missing keys to the answer.
    #[must_use]
    pub fn with_lookups(mut self, lookups: &Lookups) -> Self {
        for item in &mut self.items {
            if let Some(&(found, missing)) = lookups.get(&item.label()) {
                (item.found, item.missing) = (Some(found), Some(missing));
                item.found_percent = percent(found, missing);
            }
        }
        self
    }
}

impl Answer for CacheStatsList {
    const KIND: &'static str = "CacheStatsList";
    const ITEM_KIND: Option<&'static str> = Some("CacheStats");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "NODE,STATE,ENTRIES:entries,BYTES:bytes,HITS:hits,MISSES:misses,\
                       HIT %:hit_percent,WRITES:writes,EVICTED:evictions,REJECTED:rejections,\
                       REVOKED:revoked,HOME OF:partitions,UNSAVED:dirty,LOST:lost,STORE:store";
        let mut table = Table::from_documents(document.records(), columns)
            .fill("NODE", self.items.iter().map(|one| Cell::text(one.label())))
            .fill("STATE", self.items.iter().map(|one| up_cell(one.reachable)));
        if self.items.iter().any(|one| one.rate.is_some()) {
            let columns = "READS/S:reads_per_s,WRITES/S:writes_per_s";
            table = table.with_columns_from(Table::from_documents(document.records(), columns));
        }
        let table = table
            .style_columns("STORE,HOME OF,REVOKED,REJECTED,MISSES,UNSAVED,WRITES", Look::Spare);
        let columns = "FOUND:found,MISSING:missing,FOUND %:found_percent";
        let lookups = Table::from_documents(document.records(), columns);
        let mut view = View::from(document).table(table.clone());
        if self.items.iter().any(|one| one.found.is_some()) {
            let table = style_for_replicas(table.with_columns_from(lookups));
            view = view.with_terminal_sections(vec![Section::Table(table)]);
        }
        let view = self.notes.iter().fold(view, View::note);
        view.names(self.items.iter().map(NodeStats::label))
    }

    fn verdict(&self) -> Verdict {
        if self.items.is_empty() {
            return Verdict::Failed(no_cache_node_error());
        }
        if self.items.iter().any(|one| one.reachable) { Verdict::Done } else { Verdict::Incomplete }
    }
}

/// Adapts the table on a terminal to nodes that read from replicas: it shows how many keys were
/// found, and hides the columns about cached copies.
fn style_for_replicas(table: Table) -> Table {
    table
        .style_columns("HITS,MISSES,EVICTED,REJECTED,REVOKED,HOME OF", Look::Hidden)
        .style_columns("UNSAVED,LOST", Look::IfAny)
        .style_columns("HIT %", Look::Headed("LOCAL %"))
        .style_columns("FOUND", Look::Headed("HITS"))
        .style_columns("MISSING", Look::Headed("MISSES"))
        .style_columns("FOUND %", Look::Headed("HIT %"))
}
