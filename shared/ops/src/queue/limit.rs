//! `queue limit`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Limits, Overflow, Rate, Settings, SettingsChange};
use dsync_core::work::{QueueReport, WARN_AFTER_MS};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{fetch_details, fetch_report, find, update_settings};
use crate::documents::Document;
use crate::parameters::word_parameters;
use crate::parse::RateLimit;
use crate::view::{Cell, Table, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, human, parse};

/// Show or set the limits of a queue
///
/// Limits that are not given stay unchanged; 0 removes a limit.
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl queue limit mails --max-jobs 10000 --overflow reject --rate 50"
)]
pub struct Limit {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// Maximum number of ready, delayed and leased jobs; 0: no limit
    #[arg(long, value_name = "N", value_parser = parse::non_negative_integer, allow_negative_numbers = true)]
    max_jobs: Option<u64>,
    /// What a push to a full queue does
    #[arg(long, value_enum, value_name = "HOW")]
    overflow: Option<OverflowArg>,
    /// Maximum number of jobs leased at the same time; 0: no limit
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..), allow_negative_numbers = true)]
    max_in_flight: Option<u32>,
    /// Maximum number of jobs of one group that run, or wait for a retry, at the same time; at first 1, and 0 is no limit
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..), allow_negative_numbers = true)]
    max_per_group: Option<u32>,
    /// Maximum deliveries, on average: 50 or 0.5 per second, 100/m or 1/10s; 0: no limit
    #[arg(long, value_name = "RATE", value_parser = parse::rate, allow_negative_numbers = true)]
    rate: Option<RateLimit>,
    /// Maximum burst of deliveries above --rate after an idle time [default: a tenth of --rate]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1_000_000), allow_negative_numbers = true)]
    burst: Option<u32>,
    /// How long the ids of acknowledged jobs are remembered, to detect duplicates
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    dedup: Option<Duration>,
    /// How long jobs may wait before the doctor warns; 0: no warnings on this queue [default: 2m, if they stand still]
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    warn_after: Option<Duration>,
    /// What happens to the dead letters when memory is full [default: keep]
    #[arg(long, value_enum, value_name = "HOW")]
    dead_letters: Option<DeadLettersArg>,
}

/// What happens to the dead letters when memory is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum DeadLettersArg {
    /// They stay, and pushes to this queue are refused
    Keep,
    /// The oldest are deleted to make room for pushes, expired jobs first
    DeleteOldest,
}

word_parameters!(DeadLettersArg);

/// What a push to a full queue does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OverflowArg {
    /// It is refused
    Reject,
    /// The oldest job of the lowest priority that is ready, or waits for its group, goes to the dead letters
    DropOldest,
}

word_parameters!(OverflowArg);

impl Limit {
    fn to_settings_change(&self) -> SettingsChange {
        SettingsChange {
            max_jobs: self.max_jobs,
            overflow: self.overflow.map(|how| match how {
                OverflowArg::Reject => Overflow::Reject,
                OverflowArg::DropOldest => Overflow::DropOldest,
            }),
            max_in_flight: self.max_in_flight,
            rate: self.rate.map(|rate| (rate.per_second(), rate.fractional_rate())),
            burst: self.burst,
            dedup_ms: self.dedup.map(human::millis),
            max_per_group: self.max_per_group,
            // Store even the default, or a later `CreateQueue` of SQS would lift the limit.
            creates: self.max_per_group.is_some(),
            // Store the default value of `warn_after` as unset, so that the doctor again adapts the
            // threshold to the queue, for example to its longest jobs.
            warn_after_ms: self
                .warn_after
                .map(|time| Some(human::millis(time)).filter(|ms| *ms != WARN_AFTER_MS)),
            deletes_dead_letters: self.dead_letters.map(|how| how == DeadLettersArg::DeleteOldest),
            ..SettingsChange::default()
        }
    }
}

impl Operation for Limit {
    const ROUTE: Route = Route::post("/v1/queue/limit/{name}");
    type Answer = QueueLimits;

    async fn run(self, backend: &dyn Backend) -> Result<QueueLimits> {
        let queue = &self.queue;
        let change = self.to_settings_change();
        let (mut limits, mut settings) = fetch_limits_and_settings(backend, queue).await?;
        if self.warn_after.is_some()
            || self.dead_letters.is_some()
            || change.creates
            || change.limits(&limits) != limits
            || change.settings(Some(settings)) != Some(settings)
        {
            update_settings(backend, queue, change).await?;
            (limits, settings) =
                fetch_limits_and_settings(backend, queue).await.map_err(Error::with_effect_done)?;
        }
        let mut answer = QueueLimits::from_limits(queue, &limits, Some(&settings));
        if let Some(report) =
            fetch_report(backend, queue, None).await.map_err(Error::with_effect_done)?
        {
            answer.limits.add_settings_from_report(&report);
        }
        Ok(answer)
    }
}

/// Fetches the limits and settings of a queue.
async fn fetch_limits_and_settings(
    backend: &dyn Backend,
    queue: &Name,
) -> Result<(Limits, Settings)> {
    let limits = find(backend, queue).await?.map_or_default(|reply| reply.found.limits);
    let details = fetch_details(backend, queue).await?;
    Ok((limits, details.and_then(|all| all.settings).unwrap_or_default()))
}

/// Returns the effective rate limit: the exact rate from the settings, or else the per-second rate
/// from the limits.
pub fn effective_rate_limit(limits: &Limits, settings: &Settings) -> RateLimit {
    let whole = Rate { jobs: limits.rate_per_s, per_ms: 1_000 };
    RateLimit(settings.rate.or((whole.jobs > 0).then_some(whole)))
}

/// The limits of a queue; 0 means no limit.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct LimitFields {
    /// Maximum number of ready, delayed and leased jobs.
    max_jobs: u64,
    /// What a push to a full queue does: `reject` or `drop-oldest`.
    overflow: &'static str,
    /// Maximum number of jobs leased at the same time.
    max_in_flight: u32,
    /// Maximum deliveries per second, on average; rounded up.
    rate_per_s: u32,
    /// Maximum burst of deliveries above that rate.
    burst: u32,
    /// How long the ids of acknowledged jobs are remembered.
    dedup_ms: u64,
    #[serde(flatten)]
    further: Option<FurtherLimits>,
    /// How long jobs may wait before the doctor warns. Returned by `limit` and `show`, if set.
    #[serde(skip_serializing_if = "Option::is_none")]
    warn_after_ms: Option<u64>,
    /// `delete-oldest` if dead letters are deleted when memory is full. Returned by `limit` and
    /// `show`, if set.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letters: Option<&'static str>,
}

/// The limits that `limit` and `show` add.
#[derive(Debug, Serialize, JsonSchema)]
struct FurtherLimits {
    /// Maximum number of jobs of one group that run, or wait for a retry, at the same time.
    max_per_group: u32,
    /// The exact rate, such as `50/s` or `1/10s`.
    rate: Option<String>,
}

impl LimitFields {
    pub(super) fn from_limits(limits: &Limits, settings: Option<&Settings>) -> Self {
        let further = settings.map(|settings| {
            let rate = effective_rate_limit(limits, settings);
            FurtherLimits {
                max_per_group: settings.max_per_group,
                rate: rate.0.map(|_| rate.to_string()),
            }
        });
        let Limits { max_jobs, overflow, max_in_flight, rate_per_s, burst, dedup_ms } = *limits;
        let overflow = match overflow {
            Overflow::Reject => "reject",
            Overflow::DropOldest => "drop-oldest",
        };
        Self {
            max_jobs,
            overflow,
            max_in_flight,
            rate_per_s,
            burst,
            dedup_ms,
            further,
            warn_after_ms: None,
            dead_letters: None,
        }
    }

    /// Copies the settings that are available only in the queue's diagnostic report.
    pub(super) fn add_settings_from_report(&mut self, report: &QueueReport) {
        self.warn_after_ms = report.warn_after_ms;
        self.dead_letters = report.memory.deletes_dead_letters.then_some("delete-oldest");
    }
}

/// Builds a table from the `limits` field of the document.
pub(super) fn limit_table(document: &Document) -> Table {
    let columns = "max jobs:limits.max_jobs,overflow:limits.overflow,\
                   max in flight:limits.max_in_flight,rate per second:limits.rate_per_s,\
                   burst:limits.burst,dedup window:limits.dedup_ms";
    let mut table = Table::from_documents(document.records(), columns);
    let field = |name| document.fields.get("limits")?.get(name);
    if let Some(rate) = field("rate").and_then(|rate| parse::rate(rate.as_str()?).ok())
        && let Some(Rate { jobs, per_ms }) = rate.fractional_rate()
    {
        let per_second = f64::from(jobs) / Duration::from_millis(per_ms).as_secs_f64();
        table = table.fill("rate per second", [Cell::text(format!("{per_second:.3} ({rate})"))]);
    }
    if field("max_per_group").is_some() {
        table = table.with_columns_from(Table::from_documents(
            document.records(),
            "max per group:limits.max_per_group",
        ));
    }
    if let Some(ms) = field("warn_after_ms").and_then(serde_json::Value::as_u64) {
        let mut own = Table::new(&["warn after"]);
        own.push_row([if ms == 0 { Cell::text("never") } else { Cell::Ms(ms) }]);
        table = table.with_columns_from(own);
    }
    if field("dead_letters").is_some() {
        table = table.with_columns_from(Table::from_documents(
            document.records(),
            "dead letters:limits.dead_letters",
        ));
    }
    for (name, cell) in table.columns.iter().zip(table.rows.iter_mut().flatten()) {
        if *cell == Cell::Number(0) && *name != "burst" {
            *cell = Cell::text("no limit");
        }
    }
    table
}

/// The limits that a queue has now.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueLimits {
    /// Name of the queue.
    queue: String,
    limits: LimitFields,
}

impl QueueLimits {
    /// Builds the answer from the limits and settings of a queue.
    pub fn from_limits(queue: &Name, limits: &Limits, settings: Option<&Settings>) -> Self {
        Self { queue: queue.to_string(), limits: LimitFields::from_limits(limits, settings) }
    }
}

impl Answer for QueueLimits {
    const KIND: &'static str = "QueueLimits";

    fn view(&self) -> View {
        let document = self.document();
        let fields = Table::from_documents(document.records(), "queue:queue")
            .with_columns_from(limit_table(&document));
        View::from(document).with_vertical_table(fields).with_name_field("queue")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters::Given;

    #[test]
    fn omitted_limits_keep_their_values() {
        let query = "max_jobs=0&overflow=drop-oldest";
        let given = Given::from_request(Limit::specs(), "q".to_owned(), query, b"").unwrap();
        let now = Limits { max_jobs: 5, rate_per_s: 7, dedup_ms: 9, ..Limits::default() };
        let wanted = Limits { max_jobs: 0, overflow: Overflow::DropOldest, ..now };
        assert_eq!(Limit::read(&given).unwrap().to_settings_change().limits(&now), wanted);
    }
}
