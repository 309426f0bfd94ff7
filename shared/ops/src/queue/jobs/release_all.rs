//! `queue job force-release-all`.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, JobChange, Outcome, Query, QueryResult, Receipt, State};
use schemars::JsonSchema;
use serde::Serialize;

use crate::queue::service::{execute_with_options, get, query};
use crate::view::View;
use crate::{Answer, Backend, Call, Operation, Parameters, Result, Route, parse};

/// Take all leased jobs of a queue away from one consumer
///
/// Each job is released as by `force-release`. A job that was delivered again in the meantime stays
/// with its new consumer.
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl queue job force-release-all mails web-3 --reason 'host is gone'"
)]
pub struct ForceReleaseAll {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    queue: Name,
    /// Name of the consumer, as `queue show` lists it
    #[arg(value_parser = parse::name)]
    consumer: Name,
    /// Reason, kept with the errors of each job
    #[arg(long, value_name = "TEXT", value_parser = parse::reason, allow_hyphen_values = true)]
    reason: Name,
}

impl Operation for ForceReleaseAll {
    const ROUTE: Route =
        Route::post("/v1/queue/job-force-release-all/{name}").without_idempotency_key();
    type Answer = QueueJobsReleased;

    async fn run(self, backend: &dyn Backend) -> Result<QueueJobsReleased> {
        get(backend, &self.queue).await?;
        let mut ids = Vec::new();
        for (Receipt { id, token }, number) in
            self.find_deliveries(backend).await?.into_iter().zip(1..)
        {
            backend.renew_time();
            let change =
                JobChange::ForceRelease { reason: self.reason.to_string(), token: Some(token) };
            let command = Command::ChangeJob { id: id.clone(), change };
            let call = Call::with_id(backend.request_id() ^ (number << 96));
            let reply = execute_with_options(backend, &self.queue, command, call, None).await?;
            if matches!(reply.outcome, Outcome::JobChanged { is_changed: true, .. }) {
                ids.push(id.into());
            }
        }
        let released = ids.len();
        Ok(QueueJobsReleased {
            queue: self.queue.into(),
            consumer: self.consumer.into(),
            released,
            ids,
        })
    }
}

impl ForceReleaseAll {
    /// Returns the receipts of the consumer's jobs.
    async fn find_deliveries(&self, backend: &dyn Backend) -> Result<Vec<Receipt>> {
        let read = |result| {
            if let QueryResult::Scan { items, next } = result { Some((items, next)) } else { None }
        };
        let (mut receipts, mut next) = (Vec::new(), Some(Vec::new()));
        while let Some(cursor) = next {
            backend.renew_time();
            let queue = self.queue.clone();
            let scan = Query::Scan { queue, state: State::Leased, cursor, whole: false };
            let page;
            (page, next) = query(backend, scan, read).await?.found;
            let held =
                page.into_iter().filter(|job| job.view.consumer.as_ref() == Some(&self.consumer));
            receipts.extend(
                held.filter_map(|job| Some(Receipt { token: job.token?, id: job.view.id })),
            );
        }
        Ok(receipts)
    }
}

/// The jobs that were taken from a consumer.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueJobsReleased {
    /// Name of the queue.
    queue: String,
    /// Name of the consumer.
    consumer: String,
    /// Number of jobs that are ready again.
    released: usize,
    /// Their ids.
    ids: Vec<String>,
}

impl Answer for QueueJobsReleased {
    const KIND: &'static str = "QueueJobsReleased";

    fn view(&self) -> View {
        View::from(self.document())
            .with_column_table("QUEUE:queue,CONSUMER:consumer,RELEASED:released")
            .names(self.ids.iter().cloned())
    }
}
