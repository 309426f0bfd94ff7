//! `queue job force-release-all`.

use std::collections::BTreeSet;

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, JobChange, JobId, Outcome, Query, QueryResult, Receipt, State};
use schemars::JsonSchema;
use serde::Serialize;

use crate::queue::service::{execute_with_options, get, query};
use crate::view::View;
use crate::{Answer, Backend, Call, Operation, Parameters, Result, Route, parse};

/// Maximum number of other consumers that the answer names.
const OTHERS_MAX: usize = 10;

/// Take all leased jobs of a queue away from one consumer
///
/// Each job is released as by `force-release`. A job that was delivered again in the meantime stays
/// with its new consumer. Workers that share a name are one consumer, as those of `dsctl` on one host
/// are by default, so all of them lose their jobs.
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
        let (mut receipts, others) = self.find_deliveries(backend).await?;
        if receipts.is_empty() {
            // Only the node knows the caller's role, and it refuses the command for any id.
            let id = JobId::parse(&format!("unused-{:032x}", backend.request_id()))?;
            receipts.push(Receipt { id, token: 1 });
        }
        let mut ids = Vec::new();
        for (Receipt { id, token }, number) in receipts.into_iter().zip(1..) {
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
            others: others.into_iter().take(OTHERS_MAX).map(String::from).collect(),
        })
    }
}

impl ForceReleaseAll {
    /// Returns the receipts of the consumer's jobs, and the other consumers that hold jobs.
    async fn find_deliveries(
        &self,
        backend: &dyn Backend,
    ) -> Result<(Vec<Receipt>, BTreeSet<Name>)> {
        let read = |result| {
            if let QueryResult::Scan { items, next } = result { Some((items, next)) } else { None }
        };
        let (mut receipts, mut next) = (Vec::new(), Some(Vec::new()));
        let mut others = BTreeSet::new();
        while let Some(cursor) = next {
            backend.renew_time();
            let queue = self.queue.clone();
            let scan = Query::Scan { queue, state: State::Leased, cursor, whole: false };
            let page;
            (page, next) = query(backend, scan, read).await?.found;
            others.extend(page.iter().filter_map(|job| job.view.consumer.clone()));
            let held =
                page.into_iter().filter(|job| job.view.consumer.as_ref() == Some(&self.consumer));
            receipts.extend(
                held.filter_map(|job| Some(Receipt { token: job.token?, id: job.view.id })),
            );
        }
        others.remove(&self.consumer);
        Ok((receipts, others))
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
    /// Other consumers that hold jobs, in case the name was mistyped.
    #[serde(skip)]
    others: Vec<String>,
}

impl Answer for QueueJobsReleased {
    const KIND: &'static str = "QueueJobsReleased";

    fn view(&self) -> View {
        let view = View::from(self.document())
            .with_column_table("QUEUE:queue,CONSUMER:consumer,RELEASED:released")
            .names(self.ids.iter().cloned());
        if self.released > 0 || self.others.is_empty() {
            return view;
        }
        view.note(format!("{} holds no job; these do: {}", self.consumer, self.others.join(", ")))
    }
}
