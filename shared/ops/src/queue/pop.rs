//! `queue pop`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{BATCH_MAX, Command, Delivery, Outcome, Popped, Receipt};
use futures::future::join;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::job::{Payload, headers_to_json};
use super::repetition;
use super::service::execute_with_options;
use super::settle::{JobWithResult, QueueReceipt, acknowledge};
use crate::parameters::Object;
use crate::view::{Table, View};
use crate::{Answer, Backend, Call, Error, Operation, Parameters, Result, Route, human, parse};

/// Maximum number of job results in one pop request. The limit is low because each result is sent
/// as a separate command.
const RESULTS_MAX: usize = 16;

/// Pop jobs on a lease
///
/// Each job comes with a receipt, ID:TOKEN. Use it with ack, nack, reject or release before the
/// lease ends, or the job is delivered again. Exit code 66 if there is no job. `queue work`
/// does all of this for you.
#[derive(Debug, Clone, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue pop mails --wait 10s --lease 1m")]
pub struct Pop {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// Maximum number of jobs
    #[arg(short = 'n', long = "max", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000), allow_negative_numbers = true)]
    pub max: u32,
    /// Maximum time to wait for a job
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = parse::wait, allow_hyphen_values = true)]
    #[param(about = "Maximum time to wait for a job, at most 20s")]
    pub wait: Duration,
    /// Lease: time to acknowledge the jobs, 100ms to 24h [default: the queue's, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse::lease, allow_hyphen_values = true)]
    pub lease: Option<Duration>,
    /// Acknowledge immediately: a job is lost if this command or its reader fails
    #[arg(long, conflicts_with = "lease")]
    #[param(about = "Acknowledge immediately: a job is lost if the response does not arrive")]
    pub ack: bool,
    /// Name of this consumer, shown to others [default: the caller's token and address]
    #[arg(skip)]
    pub owner: Option<Name>,
    /// Receipts of finished jobs, at most 1000; they are acknowledged even if the pop fails
    #[arg(skip)]
    pub done: Vec<Receipt>,
    /// Finished jobs with their results, at most 16; they are acknowledged even if the pop fails
    #[arg(skip)]
    pub results: Vec<Object<JobWithResult>>,
}

impl Operation for Pop {
    const ROUTE: Route = Route::post("/v1/queue/pop/{name}");
    type Answer = QueueJobList;

    /// Sends a single pop request, so `wait` is limited to what a node allows per request.
    async fn run(self, backend: &dyn Backend) -> Result<QueueJobList> {
        // Reject a lease of 0, because a node would interpret it as the default lease.
        if self.lease.is_some_and(|lease| human::millis(lease) == 0) {
            return Err(Error::usage("a lease cannot be 0 ms long").hint("use 100 ms to 24 h"));
        }
        let call = Call { id: backend.request_id(), wait: self.wait };
        let command = Command::Pop {
            request: call.id,
            max: self.max,
            lease_ms: self.lease.map_or(0, human::millis),
            ack: self.ack,
            consumer: self.owner.map_or_else(|| backend.default_owner(), Ok)?,
        };
        if self.done.len() > BATCH_MAX {
            return Err(Error::usage(format!("done has more than {BATCH_MAX} receipts")));
        }
        if self.results.len() > RESULTS_MAX {
            return Err(Error::usage(format!("results has more than {RESULTS_MAX} jobs")));
        }
        let acks = acknowledge(backend, &self.queue, self.done, self.results);
        let (done, reply) =
            join(acks, execute_with_options(backend, &self.queue, command, call, None)).await;
        let reply = reply?;
        let Outcome::Popped(popped) = &reply.outcome else {
            return Err(reply.unexpected_outcome_error());
        };
        repetition::check_pop(&self.queue, self.max, self.ack, popped)?;
        Ok(QueueJobList { done, ..QueueJobList::from_popped(&self.queue, popped) })
    }
}

/// The jobs that were popped; empty if no job became available during the wait.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueJobList {
    items: Vec<QueueJob>,
    /// Name of the queue.
    queue: String,
    /// If there is no job: time until the next one may be available.
    pub next_ms: Option<u64>,
    /// If the queue is paused: the reason.
    pub paused: Option<String>,
    /// The result for each receipt in `done` and `results`. If this field is missing, the
    /// acknowledgements were not confirmed and should be sent again.
    #[serde(skip_serializing_if = "Option::is_none")]
    done: Option<Vec<QueueReceipt>>,
    /// The receipts of the jobs.
    #[serde(skip)]
    pub receipts: Vec<Receipt>,
}

/// One delivery of a job.
#[derive(Debug, Serialize, JsonSchema)]
struct QueueJob {
    /// Id of the job.
    id: String,
    /// Names this delivery, for ack, nack, reject, release and extend.
    receipt: String,
    #[serde(flatten)]
    payload: Payload,
    /// The priority of the job, from 0 to 9.
    priority: u8,
    /// Number of this delivery, from 1.
    attempt: u32,
    /// Maximum number of deliveries; 0: no limit.
    max_attempts: u32,
    /// Time to acknowledge the job.
    lease_ms: u64,
    /// Time since the job was pushed.
    age_ms: u64,
    #[schemars(with = "BTreeMap<String, String>")]
    headers: Map<String, Value>,
    /// Why the previous delivery failed.
    last_error: Option<String>,
}

impl QueueJobList {
    /// Builds the answer from the outcome of a pop.
    pub fn from_popped(queue: &Name, popped: &Popped) -> Self {
        let item = |job: &Delivery| QueueJob {
            id: job.receipt.id.to_string(),
            receipt: job.receipt.to_string(),
            payload: Payload::from_bytes(&job.payload, false),
            priority: job.priority,
            attempt: job.attempt,
            max_attempts: job.max_attempts,
            lease_ms: job.lease_ms,
            age_ms: job.age_ms,
            headers: headers_to_json(&job.headers),
            last_error: job.last_error.clone(),
        };
        Self {
            items: popped.jobs.iter().map(item).collect(),
            queue: queue.to_string(),
            next_ms: popped.next_ms,
            paused: popped.paused.clone(),
            done: None,
            receipts: popped.jobs.iter().map(|job| job.receipt.clone()).collect(),
        }
    }
}

impl Answer for QueueJobList {
    const KIND: &'static str = "QueueJobList";
    const IS_FREQUENT: bool = true;
    const ITEM_KIND: Option<&'static str> = Some("QueueJob");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "RECEIPT:receipt,PRIORITY:priority,ATTEMPT:attempt,LEASE:lease_ms,PAYLOAD";
        let table = Table::from_documents(document.records(), columns)
            .fill("PAYLOAD", self.items.iter().map(|job| job.payload.cell()));
        View::from(document).table(table).with_name_field("receipt")
    }
}
