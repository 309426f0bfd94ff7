//! `cache stats`.

use std::collections::BTreeMap;

use dsync::api::{CacheReply, CacheRequest};
use dsync::cache::{CacheStats, Usage};
use schemars::JsonSchema;
use serde::Serialize;

use super::policy::CacheUsage;
use super::service::{no_cache_node_error, query_all_nodes, unreachable_nodes};
use crate::documents::round_to_tenths;
use crate::node::NodeReply;
use crate::view::{Cell, Look, Severity, Table, View};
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
}

fn extract_stats(reply: CacheReply) -> Option<CacheStats> {
    if let CacheReply::Stats(stats) = reply { Some(*stats) } else { None }
}

impl Operation for Stats {
    const ROUTE: Route = Route::get("/v1/cache/stats");
    type Answer = CacheStatsList;

    async fn run(self, backend: &dyn Backend) -> Result<CacheStatsList> {
        let replies = query_all_nodes(backend, CacheRequest::Stats, extract_stats).await?;
        Ok(CacheStatsList::from_replies(&replies, None))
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
    /// Number of keys in the node's replica.
    entries: Option<u64>,
    /// Size of the replica.
    bytes: Option<u64>,
    /// Maximum size of the replica; 0: no limit.
    bytes_max: Option<u64>,
    /// Reads that found their key.
    hits: Option<u64>,
    /// Reads that did not find their key.
    misses: Option<u64>,
    /// Share of the reads that found their key.
    hit_percent: Option<f64>,
    /// The same as `hits`.
    found: Option<u64>,
    /// The same as `misses`.
    missing: Option<u64>,
    /// The same as `hit_percent`.
    found_percent: Option<f64>,
    /// Reads that the node answered from its replica, under a lease.
    local: Option<u64>,
    /// Reads that the node sent to the leader.
    forwarded: Option<u64>,
    /// Reads that were answered with a value that may be stale.
    stale: Option<u64>,
    /// Share of the reads that are `local`.
    local_percent: Option<f64>,
    /// Changes that clients sent to this node.
    writes: Option<u64>,
    /// How much longer the node may read its replica; `null` if it may not.
    lease_ms: Option<u64>,
    #[serde(flatten)]
    #[schemars(skip)]
    rate: Option<RateFields>,
}

impl NodeStats {
    fn from_reply(one: &NodeReply<CacheStats>, rates: Option<&Rates>) -> Self {
        let stats = one.answer.as_ref().ok();
        let count = |of: fn(&CacheStats) -> u64| stats.map(of);
        let hit_percent = stats.and_then(|stats| percent(stats.hits, stats.misses));
        let rate = |rate: Option<&Rate>| RateFields {
            reads_per_s: rate.map(|rate| round_to_tenths(rate.reads)),
            writes_per_s: rate.map(|rate| round_to_tenths(rate.writes)),
        };
        Self {
            node: one.known.node.clone(),
            address: one.known.address.clone(),
            reachable: stats.is_some(),
            error: one.error(),
            entries: count(|stats| stats.entries),
            bytes: count(|stats| stats.bytes),
            bytes_max: count(|stats| stats.bytes_max),
            hits: count(|stats| stats.hits),
            misses: count(|stats| stats.misses),
            hit_percent,
            found: count(|stats| stats.hits),
            missing: count(|stats| stats.misses),
            found_percent: hit_percent,
            local: count(|stats| stats.local),
            forwarded: count(|stats| stats.forwarded),
            stale: count(|stats| stats.stale),
            local_percent: stats.and_then(|stats| {
                percent(stats.local, stats.forwarded.saturating_add(stats.stale))
            }),
            writes: count(|stats| stats.writes),
            lease_ms: stats.and_then(|stats| stats.lease_ms),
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
    /// How full the cache is; `null` if its leader does not answer.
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
            usage: reported_usage(replies).as_ref().map(CacheUsage::from_usage),
            notes: Self::notes(replies),
        }
    }

    /// Returns the lines below the table: how full the cache is, and which nodes did not answer.
    pub fn notes(replies: &[NodeReply<CacheStats>]) -> Vec<String> {
        let usage = reported_usage(replies).map(|usage| format!("the cache has {usage}"));
        let silent = unreachable_nodes(replies).map(|(node, why)| format!("{node}: {why}"));
        usage.into_iter().chain(silent).collect()
    }
}

/// Returns the usage from any node that has reached the leader.
fn reported_usage(replies: &[NodeReply<CacheStats>]) -> Option<Usage> {
    replies.iter().find_map(|one| one.answer.as_ref().ok()?.usage)
}

impl Answer for CacheStatsList {
    const KIND: &'static str = "CacheStatsList";
    const ITEM_KIND: Option<&'static str> = Some("CacheStats");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "NODE,STATE,ENTRIES:entries,BYTES:bytes,HITS:hits,MISSES:misses,\
                       HIT %:hit_percent,LOCAL %:local_percent,WRITES:writes";
        let mut table = Table::from_documents(document.records(), columns)
            .fill("NODE", self.items.iter().map(|one| Cell::text(one.label())))
            .fill("STATE", self.items.iter().map(|one| up_cell(one.reachable)));
        if self.items.iter().any(|one| one.rate.is_some()) {
            let columns = "READS/S:reads_per_s,WRITES/S:writes_per_s";
            table = table.with_columns_from(Table::from_documents(document.records(), columns));
        }
        let view = View::from(document).table(table.style_columns("MISSES,WRITES", Look::Spare));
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
