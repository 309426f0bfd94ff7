//! `queue job cancel`, `run`, `reschedule` and `force-release`.

use clap::Args;
use dsync_core::Code;
use dsync_core::queue::{Command, JobChange, Outcome, Receipt, State};
use schemars::JsonSchema;
use serde::Serialize;

use super::NamedJob;
use super::show::fetch_job_status;
use crate::queue::job::Due;
use crate::queue::service::execute;
use crate::view::View;
use crate::{Answer, Backend, Error, Operation, Parameters, Reason, Result, Route, parse};
use dsync_core::protocol::name::Name;

/// Cancel a job: it is removed for good
///
/// A ready or delayed job is removed. The consumer of a leased one is told when it next extends
/// the lease or reports progress.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue job cancel mails order-17")]
pub struct Cancel {
    #[command(flatten)]
    job: NamedJob,
}

impl Operation for Cancel {
    const ROUTE: Route =
        Route::post("/v1/queue/job-cancel/{name}").alias("/v1/queue/job/cancel/{name}");
    type Answer = QueueJobChange;

    async fn run(self, backend: &dyn Backend) -> Result<QueueJobChange> {
        self.job.change(backend, JobChange::Cancel).await
    }
}

/// Make a delayed job ready now
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue job run mails order-17")]
pub struct Run {
    #[command(flatten)]
    job: NamedJob,
}

impl Operation for Run {
    const ROUTE: Route = Route::post("/v1/queue/job-run/{name}").alias("/v1/queue/job/run/{name}");
    type Answer = QueueJobChange;

    async fn run(self, backend: &dyn Backend) -> Result<QueueJobChange> {
        self.job.change(backend, JobChange::Reschedule { delay_ms: 0, at_ms: None }).await
    }
}

/// Change when a ready or delayed job is due
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue job reschedule mails order-17 --delay 2h")]
pub struct Reschedule {
    #[command(flatten)]
    job: NamedJob,
    #[command(flatten)]
    due: Due,
}

impl Operation for Reschedule {
    const ROUTE: Route =
        Route::post("/v1/queue/job-reschedule/{name}").alias("/v1/queue/job/reschedule/{name}");
    type Answer = QueueJobChange;

    async fn run(self, backend: &dyn Backend) -> Result<QueueJobChange> {
        let Some((delay_ms, at_ms)) = self.due.delay_and_due_time()? else {
            let delay = backend.spell("delay");
            let at = backend.spell("at");
            return Err(Error::usage(format!("give {delay} or {at}")));
        };
        // Omit a delay that was computed from an absolute time. It changes with every retry, which
        // would make the retry a different request.
        let delay_ms = if at_ms.is_some() { 0 } else { delay_ms };
        self.job.change(backend, JobChange::Reschedule { delay_ms, at_ms }).await
    }
}

/// Take a leased job away from its consumer
///
/// The job is ready again, and the delivery does not count as an attempt. The consumer is told
/// when it next uses its receipt, and may work on the job until then.
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl queue job force-release mails order-17 --reason 'host is gone'"
)]
pub struct ForceRelease {
    #[command(flatten)]
    job: NamedJob,
    /// Reason, kept with the errors of the job
    #[arg(long, value_name = "TEXT", value_parser = parse::reason, allow_hyphen_values = true)]
    reason: Name,
    /// Only this delivery, so that a later consumer keeps the job
    #[arg(long, value_parser = parse::receipt)]
    receipt: Option<Receipt>,
}

impl Operation for ForceRelease {
    const ROUTE: Route = Route::post("/v1/queue/job-force-release/{name}")
        .alias("/v1/queue/job/force-release/{name}");
    type Answer = QueueJobChange;

    async fn run(mut self, backend: &dyn Backend) -> Result<QueueJobChange> {
        self.job = self.job.resolve(backend).await?;
        if let Some(other) = self.receipt.as_ref().filter(|one| one.id != self.job.id) {
            return Err(Error::usage(format!("{other} is not a receipt of job {}", self.job.id)));
        }
        let token = self.receipt.map(|receipt| receipt.token);
        self.job
            .change(backend, JobChange::ForceRelease { reason: self.reason.into(), token })
            .await
    }
}

impl NamedJob {
    async fn change(self, backend: &dyn Backend, change: JobChange) -> Result<QueueJobChange> {
        let Self { queue, id } = self.resolve(backend).await?;
        let command = Command::ChangeJob { id: id.clone(), change: change.clone() };
        let reply = execute(backend, &queue, command).await?;
        let Outcome::JobChanged { before, is_changed } = reply.outcome else {
            return Err(reply.unexpected_outcome_error());
        };
        let Some(state) = before else {
            let state = fetch_job_status(backend, &queue, &id, false).await?.state;
            let text = format!("{queue}: job {id} was not in the queue; it is {state}");
            return Err(Error::new(Code::NotFound, text).with_field("state", state.into()));
        };
        if !is_changed {
            let text = format!(
                "{queue}: job {id} is {}: {}",
                state.as_str(),
                refusal_reason(&change, state)
            );
            let error = Error::new(Code::Conflict, text).with_reason(Reason::WrongState);
            return Err(error.with_field("state", state.as_str().into()));
        }
        let action = match change {
            JobChange::Cancel if state == State::Leased => "cancelling",
            JobChange::Cancel => "cancelled",
            JobChange::Reschedule { .. } => "rescheduled",
            JobChange::ForceRelease { .. } => "released",
        };
        Ok(QueueJobChange { queue: queue.into(), id: id.into(), action, state: state.as_str() })
    }
}

/// Returns the reason why `change` is not allowed for a job in `state`.
const fn refusal_reason(change: &JobChange, state: State) -> &'static str {
    match (change, state) {
        (JobChange::ForceRelease { .. }, State::Leased) => {
            "the current delivery has a different receipt"
        }
        (JobChange::ForceRelease { .. }, _) => "it is not leased to a consumer",
        (_, State::Dead) => "a dead letter can only be redriven or purged",
        (JobChange::Reschedule { .. }, State::Delayed) => "it waits for another job of its group",
        (JobChange::Cancel | JobChange::Reschedule { .. }, _) => "it must be ready or delayed",
    }
}

/// The result of changing a job.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueJobChange {
    /// Name of the queue.
    queue: String,
    /// Id of the job.
    id: String,
    /// `cancelled`, `cancelling` (it is still leased), `rescheduled` or `released`.
    action: &'static str,
    /// The state of the job before the change.
    state: &'static str,
}

impl Answer for QueueJobChange {
    const KIND: &'static str = "QueueJobChange";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("QUEUE:queue,ID:id,ACTION:action,WAS:state")
            .with_name_field("id")
    }
}
