//! `queue job show` and `queue job wait`.

use std::fmt;
use std::time::Duration;

use clap::Args;
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobId, JobLookup, Query, QueryResult, State};
use dsync_core::time::ExponentialBackoff;
use dsync_core::work::explain_job;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use super::{NamedJob, QueueJobStatus};
use crate::documents::obstacles::Obstacle;
use crate::parameters::{Parameter, Shape};
use crate::queue::service::{fetch_report, query};
use crate::view::View;
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, Verdict, parse};

/// The initial pause between lookups while waiting for a job. It doubles up to `LONGEST_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Show a job: its state, why it waits, its attempts, errors, consumer, progress and result
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue job show mails order-17")]
pub struct Show {
    #[command(flatten)]
    job: NamedJob,
    /// With the whole payload, not only its first 4 KiB
    #[arg(long)]
    whole: bool,
}

impl Operation for Show {
    const ROUTE: Route = Route::get("/v1/queue/job-show/{name}").alias("/v1/queue/job/show/{name}");
    type Answer = QueueJobStatus;

    async fn run(self, backend: &dyn Backend) -> Result<QueueJobStatus> {
        let NamedJob { queue, id } = &self.job.resolve(backend).await?;
        let whole = self.whole;
        let found =
            send_lookup(backend, Query::Lookup { queue: queue.clone(), id: id.clone(), whole })
                .await?;
        let mut obstacles = None;
        // Ignore errors from the queue report, so that the job is still shown without obstacles.
        if let JobLookup::Present(job) = &found
            && job.view.state != State::Dead
            && let Ok(Some(report)) = fetch_report(backend, queue, job.group.clone()).await
        {
            obstacles = Some(Obstacle::from_findings(queue, &explain_job(job, report.findings)));
        }
        let mut job = status_from_lookup(queue, id, found)?;
        job.obstacles = obstacles;
        Ok(job)
    }
}

/// Wait until a job is done, dead or cancelled, and print its result
///
/// The exit code is 82 if the job is a dead letter, 83 if it was cancelled, 75 if it has not
/// ended in time, and 65 if it is done but its result could not be stored.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue job wait reports march --wait 10m")]
#[expect(clippy::struct_field_names, reason = "it is the name of the flag")]
pub struct Wait {
    #[command(flatten)]
    job: NamedJob,
    /// Maximum time to wait
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse::wait, allow_hyphen_values = true)]
    #[param(about = "Maximum time to wait, at most 20s; the answer has the state of the job then")]
    pub wait: Duration,
    /// The generation that the push returned: wait only for that job or its replacement [default:
    /// any job with the id]
    #[arg(skip)]
    generation: Option<Generation>,
}

/// Distinguishes jobs that have used the same id. It is sent as a string, because some clients
/// cannot represent 64-bit integers.
#[derive(Debug, Clone, Copy)]
pub(in crate::queue) struct Generation(pub(in crate::queue) u64);

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{:016x}", self.0)
    }
}

impl Parameter for Generation {
    const SHAPE: Shape = String::SHAPE;

    fn schema() -> Value {
        String::schema()
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        let text = String::parse(name, value)?;
        let number = text.strip_prefix('g').and_then(|hex| u64::from_str_radix(hex, 16).ok());
        number.map(Self).ok_or_else(|| {
            Error::usage(format!("invalid {name}: pass the value that the push returned"))
        })
    }
}

impl Operation for Wait {
    const ROUTE: Route = Route::get("/v1/queue/job-wait/{name}").alias("/v1/queue/job/wait/{name}");
    type Answer = QueueJobEnd;

    async fn run(self, backend: &dyn Backend) -> Result<QueueJobEnd> {
        let NamedJob { queue, id } = self.job.resolve(backend).await?;
        let job = wait_until_ended(backend, &queue, &id, self.generation, self.wait).await?;
        Ok(QueueJobEnd { job })
    }
}

/// The status of the job when it ended, or when the wait timed out.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueJobEnd {
    /// The same fields as those of `queue job show`.
    #[serde(flatten)]
    pub job: QueueJobStatus,
}

impl Answer for QueueJobEnd {
    const KIND: &'static str = QueueJobStatus::KIND;

    fn view(&self) -> View {
        self.job.view()
    }

    fn verdict(&self) -> Verdict {
        self.job.why_not_done().map_or(Verdict::Done, Verdict::Partly)
    }

    fn schemas(generator: &mut schemars::SchemaGenerator) -> crate::Schemas {
        QueueJobStatus::schemas(generator)
    }
}

/// Fetches the status of a job. Fails if the queue has no record of it.
pub(super) async fn fetch_job_status(
    backend: &dyn Backend,
    queue: &Name,
    id: &JobId,
    whole: bool,
) -> Result<QueueJobStatus> {
    fetch_status(backend, queue, id, Query::Lookup { queue: queue.clone(), id: id.clone(), whole })
        .await
}

async fn fetch_status(
    backend: &dyn Backend,
    queue: &Name,
    id: &JobId,
    lookup: Query,
) -> Result<QueueJobStatus> {
    status_from_lookup(queue, id, send_lookup(backend, lookup).await?)
}

pub(in crate::queue) async fn send_lookup(
    backend: &dyn Backend,
    lookup: Query,
) -> Result<JobLookup> {
    let read = |result| if let QueryResult::Lookup(job) = result { Some(job) } else { None };
    Ok(query(backend, lookup, read).await?.found)
}

fn status_from_lookup(queue: &Name, id: &JobId, found: JobLookup) -> Result<QueueJobStatus> {
    match found {
        JobLookup::Present(job) => Ok(QueueJobStatus::from_queued_job(queue, &job)),
        JobLookup::Ended(end) => Ok(QueueJobStatus::from_ended_job(queue, id, end)),
        JobLookup::Unknown => Err(Error::new(Code::NotFound, format!("{queue} has no job {id}"))
            .hint("the job was never pushed, was purged, or has ended and its result is no longer kept")),
    }
}

/// Polls until the job ends or `wait` elapses, and returns its status. Retryable errors, such as
/// those during a failover, do not end the wait.
pub(in crate::queue) async fn wait_until_ended(
    backend: &dyn Backend,
    queue: &Name,
    id: &JobId,
    generation: Option<Generation>,
    wait: Duration,
) -> Result<QueueJobStatus> {
    let until = Instant::now() + wait;
    let mut backoff = ExponentialBackoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    loop {
        backend.renew_time();
        let lookup =
            Query::lookup_awaited_job(queue.clone(), id.clone(), generation.map_or(0, |one| one.0));
        let found = fetch_status(backend, queue, id, lookup).await;
        let goes_on = match &found {
            Ok(job) => !job.has_ended(),
            Err(error) => error.fault.retryable,
        };
        let left = until.saturating_duration_since(Instant::now());
        if !goes_on || left.is_zero() {
            return found;
        }
        tokio::time::sleep(backoff.advance().min(left)).await;
    }
}
