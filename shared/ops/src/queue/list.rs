//! `queue list`.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Query, QueryResult, Stats};
use schemars::JsonSchema;
use serde::Serialize;

use super::memory::{fill_in_memory_usage, with_memory_columns};
use super::service::{QueryReply, query};
use super::stats::{
    Counts, DEFAULT_PAUSE_LABELS, RateFields, Rates, state_cell, with_rate_columns,
};
use crate::view::{Look, Table, View};
use crate::{Answer, Backend, Operation, Parameters, Result, Route};

/// Page size for listing all queues.
const PAGE: u32 = 1_000;

/// List the queues
#[derive(Debug, Default, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue list --prefix mail")]
pub struct List {
    /// Only names that begin with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Only names after this one: the last name of the previous page
    #[arg(skip)]
    after: Option<Name>,
    /// Maximum number of queues
    #[arg(skip)]
    #[param(default = "100")]
    limit: Option<u32>,
}

impl List {
    /// Fetches one page of queues, sorted by name, and returns whether more follow.
    pub async fn fetch_page(
        &self,
        backend: &dyn Backend,
    ) -> Result<QueryReply<(Vec<Stats>, bool)>> {
        let prefix = self.prefix.clone();
        let after = self.after.clone();
        let page = Query::Queues { prefix, after, limit: self.limit.unwrap_or(PAGE) };
        let read = |result| {
            if let QueryResult::Queues { items, more } = result {
                Some((items, more))
            } else {
                None
            }
        };
        query(backend, page, read).await
    }

    /// Fetches all matching queues, or only one page over HTTP. Also returns whether more follow.
    pub async fn fetch(mut self, backend: &dyn Backend) -> Result<(Vec<Stats>, bool)> {
        let mut all = Vec::new();
        loop {
            let (items, more) = self.fetch_page(backend).await?.found;
            self.after = items.last().map(|stats| stats.queue.clone());
            all.extend(items);
            if !more || self.after.is_none() || backend.is_paged() {
                return Ok((all, more));
            }
        }
    }
}

impl Operation for List {
    const ROUTE: Route = Route::get("/v1/queue/list");
    type Answer = QueueList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueList> {
        let (queues, more) = self.fetch(backend).await?;
        Ok(QueueList::from_stats(&queues, more, None))
    }
}

/// Queues with their counts, sorted by name.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueList {
    items: Vec<QueueSummary>,
    /// More queues follow: ask again with `after`.
    more: bool,
    #[serde(skip)]
    has_rates: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct QueueSummary {
    #[serde(flatten)]
    counts: Counts,
    #[serde(flatten)]
    #[schemars(skip)]
    rate: Option<RateFields>,
}

impl QueueList {
    /// Fetches the memory usage of the queues and adds it to the answer.
    pub async fn with_memory_usage(mut self, backend: &dyn Backend) -> Result<Self> {
        fill_in_memory_usage(backend, self.items.iter_mut().map(|item| &mut item.counts).collect())
            .await?;
        Ok(self)
    }

    /// Builds the answer from the statistics of the queues. `rates` is given when the list is
    /// printed repeatedly.
    pub fn from_stats(queues: &[Stats], more: bool, rates: Option<&Rates>) -> Self {
        let item = |stats| QueueSummary {
            counts: Counts::from_stats(stats),
            rate: RateFields::from_rates(stats, rates),
        };
        Self { items: queues.iter().map(item).collect(), more, has_rates: rates.is_some() }
    }
}

impl Answer for QueueList {
    const KIND: &'static str = "QueueList";
    const ITEM_KIND: Option<&'static str> = Some("QueueStats");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "QUEUE:queue,READY:ready,DELAYED:delayed,LEASED:leased,DEAD:dead,\
                       OLDEST:oldest_ms,BYTES:bytes,STATE";
        let states = self.items.iter().map(|one| state_cell(one.counts.paused.as_deref()));
        let table = Table::from_documents(document.records(), columns).fill("STATE", states);
        let table = with_rate_columns(table, &document, self.has_rates)
            .style_columns("STATE", Look::Worded(DEFAULT_PAUSE_LABELS))
            .style_columns("BYTES", Look::Spare);
        let wider = with_memory_columns(table.clone(), self.items.iter().map(|item| &item.counts));
        View::from(document).table(table).with_terminal_sections(wider).with_name_field("queue")
    }
}
