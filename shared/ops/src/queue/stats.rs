//! `queue stats` and `queue show`: the counts of one queue.

use std::collections::BTreeMap;

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue as core;
use dsync_core::work::{Consumer, QueueReport};
use schemars::JsonSchema;
use serde::Serialize;

use super::defaults::{DefaultFields, default_table};
use super::limit::{LimitFields, limit_table};
use super::memory::{QueueMemory, fill_in_memory_usage, with_memory_columns};
use super::service::{QueryReply, fetch_details, fetch_report, get};
use crate::documents::obstacles::Obstacle;
use crate::documents::{Document, round_to_tenths};
use crate::view::{Cell, Look, Section, Severity, Table, View};
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, human, parse};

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
        QueueStats::from_reply(&get(backend, &self.queue).await?, None)
            .with_memory_usage(backend)
            .await
    }
}

/// Show a queue: why its jobs wait, its consumers, limits, defaults, fences and totals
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
        let stats = get(backend, &self.queue).await?;
        let details = fetch_details(backend, &self.queue).await?;
        let mut queue = Queue::from_reply(&stats, &details.unwrap_or_default());
        if let Some(report) = fetch_report(backend, &self.queue, None).await? {
            queue.stats.limits.add_settings_from_report(&report);
            queue.stats.counts.memory =
                (report.memory != core::QueueMemory::default()).then(|| report.memory.into());
            queue.diagnostics = Some(Diagnostics::from_report(report));
        }
        Ok(queue)
    }
}

/// The jobs of a queue, by state.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Counts {
    /// Name of the queue.
    pub(super) queue: String,
    /// Jobs that can be delivered.
    ready: u64,
    /// Jobs that are not due yet, or wait for a retry or for their group.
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
    /// The memory usage of the queue. Omitted by `queue list`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) memory: Option<QueueMemory>,
}

impl Counts {
    /// Extracts the job counts from the statistics of a queue.
    pub fn from_stats(stats: &core::Stats) -> Self {
        let core::Stats { ready, delayed, leased, dead, oldest_ms, bytes, .. } = *stats;
        let queue = stats.queue.to_string();
        let paused = stats.paused.clone();
        Self { queue, ready, delayed, leased, dead, oldest_ms, bytes, paused, memory: None }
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
    /// Jobs pushed per second.
    pub pushed: f64,
    /// Jobs acknowledged per second.
    pub acked: f64,
}

/// The rates of the queues that were in the previous sample.
pub type Rates = BTreeMap<Name, Rate>;

/// The per-second rates that `--watch` adds to the statistics of a queue.
#[derive(Debug, Serialize)]
pub(super) struct RateFields {
    pushed_per_s: Option<f64>,
    acked_per_s: Option<f64>,
}

impl RateFields {
    pub(super) fn from_rates(stats: &core::Stats, rates: Option<&Rates>) -> Option<Self> {
        let rate = rates?.get(&stats.queue);
        Some(Self {
            pushed_per_s: rate.map(|rate| round_to_tenths(rate.pushed)),
            acked_per_s: rate.map(|rate| round_to_tenths(rate.acked)),
        })
    }
}

/// Appends the push and acknowledgement rate columns to `table` if `has_rates` is set.
pub(super) fn with_rate_columns(table: Table, document: &Document, has_rates: bool) -> Table {
    let columns = "PUSHED/S:pushed_per_s,ACKED/S:acked_per_s";
    if has_rates {
        table.with_columns_from(Table::from_documents(document.records(), columns))
    } else {
        table
    }
}

/// Returns a table cell that shows whether a queue is open or paused, and the reason for a pause.
pub fn state_cell(paused: Option<&str>) -> Cell {
    match paused {
        Some("") => Cell::State("paused".to_owned(), Severity::Bad),
        Some(reason) => Cell::State(format!("paused: {reason}"), Severity::Bad),
        None => Cell::State("open".to_owned(), Severity::Good),
    }
}

/// Replacements that hide the default pause reasons, so that tables show only "paused".
pub(super) const DEFAULT_PAUSE_LABELS: &[(&str, &str)] =
    &[("paused: paused by dsctl", "paused"), ("paused: paused", "paused")];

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
    /// Fetches the memory usage of the queue and adds it to the answer.
    pub async fn with_memory_usage(mut self, backend: &dyn Backend) -> Result<Self> {
        fill_in_memory_usage(backend, vec![&mut self.counts]).await?;
        Ok(self)
    }

    /// Builds the answer from the statistics of a queue. `rates` is given when the statistics are
    /// printed repeatedly.
    pub fn from_reply(reply: &QueryReply<core::Stats>, rates: Option<&Rates>) -> Self {
        let QueryReply { found: stats, owner, store } = reply;
        Self {
            counts: Counts::from_stats(stats),
            owner: owner.clone(),
            store: store.clone(),
            limits: LimitFields::from_limits(&stats.limits, None),
            totals: stats.totals,
            rate: RateFields::from_rates(stats, rates),
        }
    }
}

impl Answer for QueueStats {
    const KIND: &'static str = "QueueStats";

    fn view(&self) -> View {
        let document = self.document();
        let columns = "QUEUE:queue,READY:ready,DELAYED:delayed,LEASED:leased,DEAD:dead,\
                       OLDEST:oldest_ms,STATE,OWNER:owner,STORE:store";
        let table = Table::from_documents(document.records(), columns)
            .fill("STATE", [state_cell(self.counts.paused.as_deref())]);
        let table = with_rate_columns(table, &document, self.rate.is_some())
            .style_columns("STATE", Look::Worded(DEFAULT_PAUSE_LABELS));
        let wider = with_memory_columns(
            table.clone().style_columns("STORE,OWNER", Look::Spare),
            [&self.counts],
        );
        View::from(document).table(table).with_terminal_sections(wider).with_name_field("queue")
    }
}

/// A queue with its counts, limits and totals.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Queue {
    /// The same fields as those of `queue stats`.
    #[serde(flatten)]
    stats: QueueStats,
    #[serde(flatten)]
    details: Details,
    #[serde(flatten)]
    diagnostics: Option<Diagnostics>,
}

/// Diagnostic information about a queue.
#[derive(Debug, Serialize, JsonSchema)]
struct Diagnostics {
    /// Why jobs are waiting, failing or not arriving. Warnings are listed first.
    obstacles: Vec<Obstacle>,
    /// The consumers, most recently seen first. A node remembers up to 100, until it restarts.
    consumers: Vec<QueueConsumer>,
    /// Age of the oldest job that is ready, or waits for its group.
    oldest_due_ms: Option<u64>,
    /// Present if jobs have groups although the queue has no `max_per_group`, so that they overlap.
    #[serde(skip_serializing_if = "Option::is_none")]
    groups_overlap: Option<bool>,
    /// Mean time from the push to the first delivery, in the last 5 to 10 minutes.
    waited_ms: Option<u64>,
    /// Mean run time of the deliveries in that time.
    ran_ms: Option<u64>,
    #[serde(skip)]
    queue: Name,
}

#[derive(Debug, Serialize, JsonSchema)]
struct QueueConsumer {
    name: String,
    /// Time since the consumer last requested a job or reported on one.
    seen_ms_ago: u64,
    /// Whether the consumer is currently waiting for a job.
    waiting: bool,
    /// The number of jobs that it has leased. This and the next three fields are null if the report has no figures for it.
    running: Option<u64>,
    /// Time since the oldest of its jobs was delivered; null if it has none.
    oldest_lease_ms: Option<u64>,
    /// The jobs that it has finished in the last 5 to 10 minutes.
    done: Option<u64>,
    /// Its deliveries that failed or expired in that time.
    failed: Option<u64>,
}

impl QueueConsumer {
    fn describe_work(&self) -> Option<String> {
        let name = &self.name;
        let running = self.running?;
        let done = self.done?;
        let failed = self.failed?;
        let oldest = self.oldest_lease_ms.map(|ms| format!(" (the oldest for {})", human::ms(ms)));
        let oldest = oldest.unwrap_or_default();
        (running + done + failed > 0).then(|| {
            format!(
                "worker {name}: {running} running{oldest}; recently {done} done, {failed} failed"
            )
        })
    }
}

impl Diagnostics {
    /// Maximum number of consumers listed in human-readable output.
    const CONSUMERS_SHOWN: usize = 5;

    fn from_report(report: QueueReport) -> Self {
        let consumer = |Consumer { name, seen_ms_ago, is_waiting }| {
            let worker = report.workers.iter().find(|worker| worker.name == name);
            QueueConsumer {
                name: name.into(),
                seen_ms_ago,
                waiting: is_waiting,
                running: worker.map(|worker| worker.running),
                oldest_lease_ms: worker.and_then(|worker| worker.oldest_lease_ms),
                done: worker.map(|worker| worker.done),
                failed: worker.map(|worker| worker.failed),
            }
        };
        Self {
            obstacles: Obstacle::from_findings(&report.stats.queue, &report.findings),
            consumers: report.consumers.into_iter().map(consumer).collect(),
            oldest_due_ms: report.oldest_ms,
            groups_overlap: report.has_unlimited_groups.then_some(true),
            waited_ms: report.timings.waited.mean(),
            ran_ms: report.timings.ran.mean(),
            queue: report.stats.queue,
        }
    }

    /// Returns five lines that say whether the queue is well, and why not.
    fn headline(&self, counts: &Counts) -> [String; 5] {
        let Counts { queue, ready, delayed, leased, dead, .. } = counts;
        let warning = self.obstacles.iter().find(|one| one.is_warning());
        let active: Vec<_> = self.consumers.iter().filter(|it| it.seen_ms_ago < 60_000).collect();
        let sum = |of: fn(&QueueConsumer) -> Option<u64>| {
            self.consumers.iter().filter_map(of).sum::<u64>()
        };
        let (done, failed) = (sum(|it| it.done), sum(|it| it.failed));
        let time = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), human::ms);
        let idle = active.iter().filter(|it| it.waiting).count();
        [
            match (warning, self.obstacles.first()) {
                (Some(warning), _) => format!("{queue} needs attention: {}", warning.summary()),
                (None, Some(note)) => format!("{queue} has no warning; {}", note.summary()),
                (None, None) if *leased > 0 && active.is_empty() => {
                    format!("{queue} has no warning, but its running jobs have no active worker")
                }
                (None, None) => format!("{queue} is well"),
            },
            format!("jobs:     {ready} ready, {leased} running, {delayed} delayed, {dead} dead"),
            format!("workers:  {} seen in the last minute, {idle} waiting for a job", active.len()),
            format!("recently: {done} done, {failed} failed"),
            format!(
                "times:    mean wait {}, mean run {}, oldest waiting {}",
                time(self.waited_ms),
                time(self.ran_ms),
                time(self.oldest_due_ms)
            ),
        ]
    }

    fn append_notes(&self, view: View) -> View {
        let one = |QueueConsumer { name, seen_ms_ago, waiting, .. }: &QueueConsumer| {
            if *waiting {
                format!("{name} (waiting)")
            } else {
                format!("{name} (seen {} ago)", human::ms(*seen_ms_ago))
            }
        };
        let mut names: Vec<String> =
            self.consumers.iter().take(Self::CONSUMERS_SHOWN).map(one).collect();
        let more = self.consumers.len() - names.len();
        names.extend((more > 0).then(|| format!("and {more} more")));
        let names = if names.is_empty() { "none seen".to_owned() } else { names.join(", ") };
        let mut view = view.note("").note(format!("consumers: {names}"));
        let mut workers: Vec<_> = self.consumers.iter().collect();
        workers.sort_by_key(|one| std::cmp::Reverse((one.failed, one.oldest_lease_ms)));
        let lines = workers.into_iter().filter_map(QueueConsumer::describe_work);
        view = lines.take(Self::CONSUMERS_SHOWN).fold(view, View::note);
        if self.groups_overlap.is_some() {
            let limit = dsync_core::text::dsctl_command(
                "queue limit",
                &[self.queue.as_str()],
                "--max-per-group 1",
            );
            view = view.note(format!(
                "note: jobs of one group can run at the same time, because the queue has no limit per \
                 group; {limit} runs them one after another"
            ));
        }
        Obstacle::append_notes(view, &self.obstacles)
    }
}

/// Further details of a queue.
#[derive(Debug, Serialize, JsonSchema)]
struct Details {
    defaults: DefaultFields,
    /// Number of delayed jobs that wait for another job of their group.
    waiting_for_group: u64,
    /// Number of its schedules.
    schedules: u64,
    /// The largest fencing token of each name.
    fences: Vec<SeenFence>,
}

/// The largest fencing token that a queue has seen under a name.
#[derive(Debug, Serialize, JsonSchema)]
struct SeenFence {
    name: Option<String>,
    token: Long,
}

impl Queue {
    /// Builds the answer from the statistics and details of a queue.
    pub fn from_reply(reply: &QueryReply<core::Stats>, details: &core::QueueDetails) -> Self {
        let settings = details.settings.unwrap_or_default();
        let limits = LimitFields::from_limits(&reply.found.limits, Some(&settings));
        let fence = |fence: &core::Fence| SeenFence {
            name: fence.name.as_ref().map(Name::to_string),
            token: Long(fence.token),
        };
        let details = Details {
            defaults: DefaultFields::from_settings(&settings),
            waiting_for_group: details.waiting_for_group,
            schedules: details.schedules,
            fences: details.fences.iter().map(fence).collect(),
        };
        Self {
            stats: QueueStats { limits, ..QueueStats::from_reply(reply, None) },
            details,
            diagnostics: None,
        }
    }
}

impl Details {
    fn table(&self, document: &Document) -> Table {
        let fence = |SeenFence { name, token: Long(token) }: &SeenFence| {
            Cell::text(
                name.as_ref().map_or_else(|| token.to_string(), |name| format!("{token} ({name})")),
            )
        };
        let mut fences = Table::new(&vec!["fence"; self.fences.len()]);
        fences.push_row(self.fences.iter().map(fence));
        let counts = "wait for group:waiting_for_group,schedules:schedules";
        default_table(document)
            .with_columns_from(Table::from_documents(document.records(), counts))
            .with_columns_from(fences)
    }
}

impl Answer for Queue {
    const KIND: &'static str = "Queue";

    fn view(&self) -> View {
        let document = self.document();
        let counts = &self.stats.counts;
        let columns = "queue:queue,state,ready:ready,delayed:delayed,leased:leased,dead:dead,\
                       oldest ready:oldest_ms,payloads,owner:owner,store:store";
        let totals = "pushed:totals.pushed,duplicates:totals.duplicates,refused:totals.refused,\
                      delivered:totals.delivered,acked:totals.acked,failed:totals.failed,\
                      expired:totals.expired,died:totals.died,redriven:totals.redriven,\
                      purged:totals.purged";
        let fields = Table::from_documents(document.records(), columns)
            .fill("state", [state_cell(counts.paused.as_deref())])
            .fill("payloads", [Cell::text(human::bytes(counts.bytes))])
            .with_columns_from(limit_table(&document))
            .with_columns_from(Table::from_documents(document.records(), totals))
            .with_columns_from(self.details.table(&document));
        let view = View::from(document).with_vertical_table(fields).with_name_field("queue");
        let view =
            counts.memory.iter().fold(view, |view, memory| view.note("").note(memory.summary()));
        let Some(diagnostics) = &self.diagnostics else { return view };
        let view = diagnostics.append_notes(view);
        let headline = diagnostics.headline(counts).into_iter().chain([String::new()]);
        let sections = headline.map(Section::Note).chain(view.sections.iter().cloned()).collect();
        view.with_terminal_sections(sections)
    }
}
