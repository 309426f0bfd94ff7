//! `queue limit`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync_core::name::Name;
use dsync_core::queue::{Command, Limits, Overflow};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{execute, find};
use crate::documents::Document;
use crate::parameters::word_parameters;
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
    #[arg(long, value_name = "N", value_parser = parse::whole, allow_negative_numbers = true)]
    max_jobs: Option<u64>,
    /// What a push to a full queue does
    #[arg(long, value_enum, value_name = "HOW")]
    overflow: Option<OverflowArg>,
    /// Maximum number of jobs leased at the same time; 0: no limit
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..), allow_negative_numbers = true)]
    max_in_flight: Option<u32>,
    /// Maximum deliveries per second, on average; 0: no limit
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1_000_000), allow_negative_numbers = true)]
    rate: Option<u32>,
    /// Maximum burst of deliveries above --rate after an idle time [default: a tenth of --rate]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1_000_000), allow_negative_numbers = true)]
    burst: Option<u32>,
    /// How long the ids of acknowledged jobs are remembered, to detect duplicates
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    dedup: Option<Duration>,
}

/// What a push to a full queue does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OverflowArg {
    /// It is refused
    Reject,
    /// The oldest ready job of the lowest priority goes to the dead letters
    DropOldest,
}

word_parameters!(OverflowArg);

impl Limit {
    /// The limits that are given, and the current ones for the others.
    fn merged(&self, now: &Limits) -> Limits {
        let overflow = match self.overflow {
            Some(OverflowArg::Reject) => Overflow::Reject,
            Some(OverflowArg::DropOldest) => Overflow::DropOldest,
            None => now.overflow,
        };
        Limits {
            max_jobs: self.max_jobs.unwrap_or(now.max_jobs),
            overflow,
            max_in_flight: self.max_in_flight.unwrap_or(now.max_in_flight),
            rate_per_s: self.rate.unwrap_or(now.rate_per_s),
            burst: self.burst.unwrap_or_else(|| now.burst_with(self.rate)),
            dedup_ms: self.dedup.map_or(now.dedup_ms, human::millis),
        }
    }
}

impl Operation for Limit {
    const ROUTE: Route = Route::post("/v1/queue/limit/{name}");
    type Answer = QueueLimits;

    async fn run(self, backend: &dyn Backend) -> Result<QueueLimits> {
        let now = current(backend, &self.queue).await?;
        let mut limits = self.merged(&now);
        if limits != now {
            let command = Command::Limit { limits: limits.clone() };
            execute(backend, &self.queue, command).await?.set()?;
            if backend.has_chosen_id() {
                // A queue that knows the request id has changed nothing.
                limits = current(backend, &self.queue).await.map_err(Error::done)?;
            }
        }
        Ok(QueueLimits::of(&self.queue, &limits))
    }
}

async fn current(backend: &dyn Backend, queue: &Name) -> Result<Limits> {
    Ok(find(backend, queue).await?.map(|reply| reply.found.limits).unwrap_or_default())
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
    /// Maximum deliveries per second, on average.
    rate_per_s: u32,
    /// Maximum burst of deliveries above that rate.
    burst: u32,
    /// How long the ids of acknowledged jobs are remembered.
    dedup_ms: u64,
}

impl LimitFields {
    pub(super) const fn of(limits: &Limits) -> Self {
        let Limits { max_jobs, overflow, max_in_flight, rate_per_s, burst, dedup_ms } = *limits;
        let overflow = match overflow {
            Overflow::Reject => "reject",
            Overflow::DropOldest => "drop-oldest",
        };
        Self { max_jobs, overflow, max_in_flight, rate_per_s, burst, dedup_ms }
    }
}

/// The columns of the field `limits`.
pub(super) fn limit_table(document: &Document) -> Table {
    let columns = "max jobs:limits.max_jobs,overflow:limits.overflow,\
                   max in flight:limits.max_in_flight,rate per second:limits.rate_per_s,\
                   burst:limits.burst,dedup window:limits.dedup_ms";
    let mut table = Table::of(document.records(), columns);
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
    /// The document of these limits.
    pub fn of(queue: &Name, limits: &Limits) -> Self {
        Self { queue: queue.to_string(), limits: LimitFields::of(limits) }
    }
}

impl Answer for QueueLimits {
    const KIND: &'static str = "QueueLimits";

    fn view(&self) -> View {
        let document = self.document();
        let fields = Table::of(document.records(), "queue:queue").beside(limit_table(&document));
        View::from(document).upright(fields).named("queue")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters::Given;

    #[test]
    fn what_is_not_given_stays() {
        let query = "max_jobs=0&overflow=drop-oldest";
        let given = Given::of_request(Limit::specs(), "q".to_owned(), query, b"").unwrap();
        let now = Limits { max_jobs: 5, rate_per_s: 7, dedup_ms: 9, ..Limits::default() };
        let wanted = Limits { max_jobs: 0, overflow: Overflow::DropOldest, ..now };
        assert_eq!(Limit::read(&given).unwrap().merged(&now), wanted);
    }
}
