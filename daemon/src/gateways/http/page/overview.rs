//! The overview of all queues, and their history. The counts come from the [`super::Sampler`].

use std::cmp::Reverse;
use std::time::Duration;

use clap::ValueEnum;
use dsync_core::protocol::name::Name;
use dsync_core::queue::Stats;
use dsync_core::queue::history::{Point, Selection};
use dsync_ops::queue::Counts;
use dsync_ops::view::View;
use dsync_ops::{Answer, Error, Parameters, Result, Route, human, word_parameters};
use schemars::JsonSchema;
use serde::Serialize;

use super::sampler::Samples;
use crate::gateways::http::context::Context;
use crate::gateways::http::reply::Reply;
use crate::gateways::http::route::Endpoint;
use crate::gateways::node::redaction;
use crate::gateways::node::scope::NameScope;

/// Maximum number of queues in an answer.
const LISTED_MAX: u32 = 100;
/// Timeout for fetching the memory usage of the listed queues.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(1);
/// How far back the trend of a queue goes.
const TREND_MS: u64 = 300_000;

/// Sum up all queues, and list them with the worst first; the counts are a few seconds old
#[derive(Parameters)]
struct Overview {
    /// Only queues whose name contains this text, ignoring case
    contains: Option<String>,
    /// Which queues come first
    #[param(default = "name")]
    sort: Order,
    /// Number of queues to leave out at the beginning
    #[param(default = "0")]
    skip: u32,
    /// Maximum number of queues, up to 100
    #[param(default = "50")]
    limit: u32,
}

#[derive(Clone, Copy, ValueEnum)]
enum Order {
    Name,
    Ready,
    Leased,
    Delayed,
    Dead,
    Oldest,
}

word_parameters!(Order);

/// The queues that the caller may see and has asked for.
#[derive(Serialize, JsonSchema)]
struct QueueOverview {
    /// Time since the queues were counted; `null` until the first count finishes, so retry.
    age_ms: Option<u64>,
    /// Number of matching queues.
    queues: usize,
    /// Total number of ready jobs.
    ready: u64,
    /// Total number of leased jobs.
    leased: u64,
    /// Total number of delayed jobs.
    delayed: u64,
    /// Total number of dead letters.
    dead: u64,
    items: Vec<QueueTrend>,
}

#[derive(Serialize, JsonSchema)]
struct QueueTrend {
    #[serde(flatten)]
    counts: Counts,
    /// The number of ready jobs in each sample of the last five minutes, oldest first.
    trend: Vec<u64>,
}

impl Answer for QueueOverview {
    const KIND: &'static str = "QueueOverview";

    fn view(&self) -> View {
        self.document().into()
    }
}

pub(super) fn endpoint() -> Endpoint {
    Endpoint::new::<Overview>(
        Route::get("/v1/queue/overview"),
        |to| to.add_document::<QueueOverview>(200),
        |context| Box::pin(overview(context)),
    )
}

async fn overview(context: Context) -> Result<Reply> {
    let (wanted, node): (Overview, _) = (context.parameters()?, &context.backend.node);
    let read = |found: &Samples, now_ms| wanted.build_overview(found, node.prefixes(), now_ms);
    let mut overview = context.sampler.read(node, read).await?;
    let listed = overview.items.iter_mut().map(|item| &mut item.counts).collect();
    // The sampled counts are worth showing even if the store does not answer now.
    drop(
        tokio::time::timeout(
            MEMORY_TIMEOUT,
            dsync_ops::queue::fill_in_memory_usage(&context.backend, listed),
        )
        .await,
    );
    Ok(context.reply(&overview))
}

impl Overview {
    fn build_overview(
        &self,
        Samples { history, fault }: &Samples,
        prefixes: Option<&[String]>,
        now_ms: u64,
    ) -> Result<QueueOverview> {
        if let Some(fault) = fault.clone() {
            // The error comes from the sampler, whose requests have no prefix limit, so it is not
            // redacted yet.
            let fault = if prefixes.is_some() { redaction::redact_fault(fault) } else { fault };
            return Err(Error::from(fault));
        }
        let mut queues =
            Selection::Within(prefixes).select_from(&history.queues, |stats| &stats.queue);
        if let Some(text) = self.contains.as_deref().map(str::to_lowercase) {
            queues.retain(|stats| stats.queue.as_str().to_lowercase().contains(&text));
        }
        queues.sort_by_key(|stats| Reverse(self.sort.sort_key(stats)));
        let item = |stats: &&Stats| {
            let points = history.points(Selection::One(&stats.queue), now_ms, TREND_MS);
            let trend = points.iter().map(|point| point.ready).collect();
            QueueTrend { counts: Counts::from_stats(stats), trend }
        };
        let sum = |of: Order| queues.iter().map(|stats| of.sort_key(stats)).sum();
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        let listed = queues.iter().skip(count(self.skip)).take(count(self.limit.min(LISTED_MAX)));
        Ok(QueueOverview {
            age_ms: history.at_ms.map(|at_ms| now_ms.saturating_sub(at_ms)),
            queues: queues.len(),
            ready: sum(Order::Ready),
            leased: sum(Order::Leased),
            delayed: sum(Order::Delayed),
            dead: sum(Order::Dead),
            items: listed.map(item).collect(),
        })
    }
}

impl Order {
    fn sort_key(self, stats: &Stats) -> u64 {
        match self {
            Self::Name => 0,
            Self::Ready => stats.ready,
            Self::Leased => stats.leased,
            Self::Delayed => stats.delayed,
            Self::Dead => stats.dead,
            Self::Oldest => stats.oldest_ms.unwrap_or_default(),
        }
    }
}

/// Show how many jobs were pushed, done and ready, step by step since this node was first asked
#[derive(Parameters)]
struct Past {
    /// Name of the queue [default: the sum of all]
    queue: Option<Name>,
    /// How far back; an hour is kept
    #[param(default = "1h")]
    span: Duration,
}

/// Steps of a few seconds, the earliest first. Those in which the queues did not answer are missing.
#[derive(Serialize, JsonSchema)]
struct QueueHistory {
    items: Vec<QueueHistoryStep>,
}

/// What happened to jobs between two counts.
#[derive(Serialize, JsonSchema)]
struct QueueHistoryStep {
    /// Time since the step ended.
    ago_ms: u64,
    /// Duration of the step.
    length_ms: u64,
    /// Jobs that were pushed during the step.
    pushed: u64,
    /// Jobs that were acknowledged during the step.
    done: u64,
    /// Deliveries that failed during the step.
    failed: u64,
    /// Jobs that were ready at the end of the step.
    ready: u64,
    /// Mean time from the push to the first delivery, of the jobs that began during the step.
    waited_ms: Option<u64>,
    /// Mean run time of the deliveries that ended during the step.
    ran_ms: Option<u64>,
}

impl From<Point> for QueueHistoryStep {
    fn from(Point { ago_ms, length_ms, pushed, done, failed, ready, timings }: Point) -> Self {
        let (waited_ms, ran_ms) = (timings.waited.mean(), timings.ran.mean());
        Self { ago_ms, length_ms, pushed, done, failed, ready, waited_ms, ran_ms }
    }
}

impl Answer for QueueHistory {
    const KIND: &'static str = "QueueHistory";

    fn view(&self) -> View {
        self.document().into()
    }
}

pub(super) fn history_endpoint() -> Endpoint {
    Endpoint::new::<Past>(
        Route::get("/v1/queue/history"),
        |to| to.add_document::<QueueHistory>(200),
        |context| Box::pin(history(context)),
    )
}

async fn history(context: Context) -> Result<Reply> {
    let Past { queue, span } = context.parameters()?;
    let node = &context.backend.node;
    let names = NameScope::Names(queue.iter().map(Name::as_str).collect());
    context.backend.node.check_name_scope(&names)?;
    let of = queue.as_ref().map_or(Selection::Within(node.prefixes()), Selection::One);
    let read = |found: &Samples, now_ms| found.history.points(of, now_ms, human::millis(span));
    let items = context.sampler.read(node, read).await.into_iter().map(Into::into).collect();
    Ok(context.reply(&QueueHistory { items }))
}
