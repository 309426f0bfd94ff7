//! `queue stats` and `queue show`: the counts of one queue.

use std::collections::BTreeMap;

use clap::Args;
use dsync_core::name::Name;
use dsync_core::queue as core;
use schemars::JsonSchema;
use serde::Serialize;

use super::limit::{LimitFields, limit_table};
use super::service::{QueryReply, get};
use crate::documents::{Document, tenths};
use crate::view::{Cell, Severity, Table, View};
use crate::{Answer, Backend, Operation, Parameters, Result, Route, human, parse};

/// Count the jobs of a queue
#[derive(Debug, Parameters)]
pub struct Stats {
    /// Name of the queue
    #[param(path)]
    queue: Name,
}

impl Operation for Stats {
    const ROUTE: Route = Route::get("/v1/queue/stats/{name}");
    type Answer = QueueStats;

    async fn run(self, backend: &dyn Backend) -> Result<QueueStats> {
        Ok(QueueStats::of(&get(backend, &self.queue).await?, None))
    }
}

/// Show a queue: jobs, limits, pause, totals, and which node is in charge
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue show mails")]
pub struct Show {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
}

impl Operation for Show {
    const ROUTE: Route = Route::get("/v1/queue/show/{name}");
    type Answer = Queue;

    async fn run(self, backend: &dyn Backend) -> Result<Queue> {
        Ok(Queue { stats: QueueStats::of(&get(backend, &self.queue).await?, None) })
    }
}

/// The jobs of a queue, by state.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Counts {
    /// Name of the queue.
    queue: String,
    /// Jobs that can be delivered.
    ready: u64,
    /// Jobs that are not due yet, or wait for a retry.
    delayed: u64,
    /// Jobs that consumers work on.
    leased: u64,
    /// Dead letters.
    dead: u64,
    /// How long the oldest ready job has waited.
    oldest_ms: Option<u64>,
    /// Size of all payloads.
    bytes: u64,
    /// If the queue is paused: the reason.
    pub(super) paused: Option<String>,
}

impl Counts {
    pub(super) fn of(stats: &core::Stats) -> Self {
        let core::Stats { ready, delayed, leased, dead, oldest_ms, bytes, .. } = *stats;
        let (queue, paused) = (stats.queue.to_string(), stats.paused.clone());
        Self { queue, ready, delayed, leased, dead, oldest_ms, bytes, paused }
    }
}

/// What has happened to the jobs of a queue since it was created.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(remote = "core::Totals", rename = "QueueTotals")]
struct Totals {
    pushed: u64,
    duplicates: u64,
    refused: u64,
    delivered: u64,
    acked: u64,
    failed: u64,
    expired: u64,
    died: u64,
    redriven: u64,
    purged: u64,
}

/// Jobs per second since the previous sample.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rate {
    /// Jobs that were pushed.
    pub pushed: f64,
    /// Jobs that were acknowledged.
    pub acked: f64,
}

/// The rates of the queues that were in the previous sample.
pub type Rates = BTreeMap<Name, Rate>;

/// The fields that `--watch` adds.
#[derive(Debug, Serialize)]
pub(super) struct RateFields {
    pushed_per_s: Option<f64>,
    acked_per_s: Option<f64>,
}

impl RateFields {
    pub(super) fn of(stats: &core::Stats, rates: Option<&Rates>) -> Option<Self> {
        let rate = rates?.get(&stats.queue);
        Some(Self {
            pushed_per_s: rate.map(|rate| tenths(rate.pushed)),
            acked_per_s: rate.map(|rate| tenths(rate.acked)),
        })
    }
}

/// Adds the columns of the rates, if there are any.
pub(super) fn with_rates(table: Table, document: &Document, has_rates: bool) -> Table {
    let columns = "PUSHED/S:pushed_per_s,ACKED/S:acked_per_s";
    if has_rates { table.beside(Table::of(document.records(), columns)) } else { table }
}

/// Whether a queue is open, or why it is paused.
pub fn state_cell(paused: Option<&str>) -> Cell {
    match paused {
        Some("") => Cell::State("paused".to_owned(), Severity::Bad),
        Some(reason) => Cell::State(format!("paused: {reason}"), Severity::Bad),
        None => Cell::State("open".to_owned(), Severity::Good),
    }
}

/// A queue with its counts, limits and totals.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueStats {
    #[serde(flatten)]
    counts: Counts,
    /// The node in charge of the queue.
    owner: Option<String>,
    /// `raft` or `redis`.
    store: String,
    limits: LimitFields,
    #[serde(serialize_with = "Totals::serialize")]
    #[schemars(with = "Totals")]
    totals: core::Totals,
    #[serde(flatten)]
    #[schemars(skip)]
    rate: Option<RateFields>,
}

impl QueueStats {
    /// The document of a queue; with rates if it is printed repeatedly.
    pub fn of(reply: &QueryReply<core::Stats>, rates: Option<&Rates>) -> Self {
        let QueryReply { found: stats, owner, store } = reply;
        Self {
            counts: Counts::of(stats),
            owner: owner.clone(),
            store: store.clone(),
            limits: LimitFields::of(&stats.limits),
            totals: stats.totals,
            rate: RateFields::of(stats, rates),
        }
    }
}

impl Answer for QueueStats {
    const KIND: &'static str = "QueueStats";

    fn view(&self) -> View {
        let document = self.document();
        let columns = "QUEUE:queue,READY:ready,DELAYED:delayed,LEASED:leased,DEAD:dead,\
                       OLDEST:oldest_ms,STATE,OWNER:owner,STORE:store";
        let table = Table::of(document.records(), columns)
            .fill("STATE", [state_cell(self.counts.paused.as_deref())]);
        let table = with_rates(table, &document, self.rate.is_some());
        View::from(document).table(table).named("queue")
    }
}

/// A queue with its counts, limits and totals.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Queue {
    /// The same fields as those of `queue stats`.
    #[serde(flatten)]
    pub stats: QueueStats,
}

impl Answer for Queue {
    const KIND: &'static str = "Queue";

    fn view(&self) -> View {
        let (document, counts) = (self.document(), &self.stats.counts);
        let columns = "queue:queue,state,ready:ready,delayed:delayed,leased:leased,dead:dead,\
                       oldest ready:oldest_ms,payloads,owner:owner,store:store";
        let totals = "pushed:totals.pushed,duplicates:totals.duplicates,refused:totals.refused,\
                      delivered:totals.delivered,acked:totals.acked,failed:totals.failed,\
                      expired:totals.expired,died:totals.died,redriven:totals.redriven,\
                      purged:totals.purged";
        let fields = Table::of(document.records(), columns)
            .fill("state", [state_cell(counts.paused.as_deref())])
            .fill("payloads", [Cell::text(human::bytes(counts.bytes))])
            .beside(limit_table(&document))
            .beside(Table::of(document.records(), totals));
        View::from(document).upright(fields).named("queue")
    }
}
