//! `queue purge` and `queue delete`.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::Command;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{execute, find, no_queue_error};
use crate::view::View;
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, Verdict, parse};

/// Remove all jobs of a queue for good, except the dead letters
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue purge mails --confirm mails")]
pub struct Purge {
    #[command(flatten)]
    of: Confirmed,
}

impl Operation for Purge {
    const ROUTE: Route = Route::post("/v1/queue/purge/{name}").without_idempotency_key();
    type Answer = QueueChange;

    async fn run(self, backend: &dyn Backend) -> Result<QueueChange> {
        self.of.remove(backend, Command::Purge, "purged").await
    }
}

/// Remove a queue for good, with its jobs, dead letters, schedules, settings and counters
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue delete mails --confirm mails")]
pub struct Delete {
    #[command(flatten)]
    of: Confirmed,
}

impl Operation for Delete {
    const ROUTE: Route = Route::post("/v1/queue/delete/{name}").without_idempotency_key();
    type Answer = QueueChange;

    async fn run(self, backend: &dyn Backend) -> Result<QueueChange> {
        self.of.remove(backend, Command::Delete, "deleted").await
    }
}

/// A queue that is named twice.
#[derive(Debug, Args, Parameters)]
struct Confirmed {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    queue: Name,
    /// Repeat the name of the queue: removed jobs cannot be restored
    #[arg(long, value_name = "QUEUE")]
    confirm: String,
}

impl Confirmed {
    async fn remove(
        self,
        backend: &dyn Backend,
        command: Command,
        action: &'static str,
    ) -> Result<QueueChange> {
        let Self { queue, confirm } = self;
        if confirm != queue.as_str() {
            let text = format!(
                "{} {confirm:?} does not match the queue name {queue}",
                backend.spell("confirm")
            );
            return Err(Error::usage(text).hint("nothing was removed; repeat the queue's name"));
        }
        let exists = find(backend, &queue).await?.is_some();
        // If the caller chose the request id, an earlier run may have deleted the queue. Send the
        // command anyway to get the stored outcome.
        if !exists && !backend.has_chosen_id() {
            return Err(no_queue_error(&queue));
        }
        match execute(backend, &queue, command).await?.moved_count()? {
            0 if !exists => Err(no_queue_error(&queue)),
            jobs => Ok(QueueChange::new(&queue, action, jobs)),
        }
    }
}

/// How many jobs a request moved or removed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueChange {
    /// Name of the queue.
    queue: String,
    /// What was done with the jobs, such as `purged` or `redriven`.
    action: &'static str,
    /// Number of jobs.
    jobs: u64,
    /// If jobs were asked for by id: how many of them were not found.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failed: Option<u64>,
    /// For a redrive without ids: how many dead letters were skipped because a newer job has taken their id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) skipped: Option<u64>,
    /// With `kind` or `error`, if dead letters remain to be examined: the `skip` for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<u32>,
    /// Names the jobs that were asked for and not found.
    #[serde(skip)]
    pub(super) missing: Option<Error>,
}

impl QueueChange {
    /// Builds the answer for an action that affected `jobs` jobs.
    pub fn new(queue: &Name, action: &'static str, jobs: u64) -> Self {
        let queue = queue.to_string();
        Self { queue, action, jobs, failed: None, skipped: None, next: None, missing: None }
    }
}

impl Answer for QueueChange {
    const KIND: &'static str = "QueueChange";

    fn view(&self) -> View {
        let view = View::from(self.document())
            .with_column_table("QUEUE:queue,ACTION:action,JOBS:jobs")
            .with_name_field("queue");
        let Some(skipped) = self.skipped else { return view };
        let letters = if skipped == 1 { "dead letter" } else { "dead letters" };
        view.note(format!(
            "Skipped {skipped} {letters} whose id a newer job has taken. To run one anyway, \
             redrive it by the id that `dsctl queue dlq list {}` shows: ID~dead-NUMBER.",
            self.queue
        ))
    }

    fn verdict(&self) -> Verdict {
        self.missing.clone().map_or(Verdict::Done, Verdict::Failed)
    }

    fn batch_error(&self) -> Option<Error> {
        let error = self.missing.clone().filter(|_| self.jobs == 0)?;
        Some(error.with_field("failed", self.failed.into()))
    }
}
