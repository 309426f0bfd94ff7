//! `queue ack`, `nack`, `reject`, `release`, `extend` and `progress`: the verbs that take receipts.

use std::time::Duration;

use clap::Args;
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    BATCH_MAX, Command, DEFAULT_LEASE_MS, ERROR_MAX, JobResult, Outcome, Receipt, Settled,
};
use dsync_core::text::abridged;
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{execute, fetch_details};
use crate::parameters::{Base64, Object};
use crate::view::{Cell, Severity, Table, View};
use crate::{
    Answer, Backend, Error, Operation, Parameters, Reason, Result, Route, Verdict, batch, human,
    parse,
};

/// Maximum number of stale receipts that a message names.
const NAMED_RECEIPTS_MAX: usize = 20;

/// Acknowledge jobs as done
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue ack mails order-17:4711")]
pub struct Ack {
    /// The deliveries.
    #[command(flatten)]
    of: Receipts,
    /// Result for the producer, who gets an error instead if it exceeds 512 KiB; only with one
    /// receipt
    #[arg(long, value_name = "TEXT", allow_negative_numbers = true)]
    result: Option<String>,
    /// The result, in base64
    #[arg(skip)]
    result_base64: Option<Base64>,
    /// Instead of a result: why it cannot be stored. The job is done, and its readers get this error
    #[arg(skip)]
    result_error: Option<String>,
}

impl Operation for Ack {
    const ROUTE: Route = Route::post("/v1/queue/ack/{name}");
    type Answer = QueueReceiptList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueReceiptList> {
        let has_result = self.result.is_some() || self.result_base64.is_some();
        let result = match (has_result, self.result_error) {
            (false, None) => return self.of.settle(backend, "ack", &Command::ack).await,
            (false, Some(reason)) => JobResult::not_kept(&reason),
            (true, None) => JobResult::within_limit(Base64::decode_or_use_text(
                self.result_base64,
                self.result,
                "result",
            )?),
            (true, Some(_)) => {
                return Err(Error::usage("a result and result_error are both given: use one"));
            }
        };
        let [receipt] = self.of.receipts.as_slice() else {
            return Err(Error::usage("a result belongs to one job: give one receipt"));
        };
        let command = |_| Command::ack_with_result(receipt.clone(), result.clone());
        self.of.settle(backend, "ack", &command).await
    }
}

/// Report how far a job is; its lease is not extended
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue progress mails order-17:4711 40%")]
pub struct Progress {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    queue: Name,
    /// Receipt of the job
    #[arg(value_parser = parse::receipt)]
    receipt: Receipt,
    /// Any text of at most 1 KiB, shown with the job
    #[arg(allow_negative_numbers = true)]
    text: String,
}

impl Operation for Progress {
    const ROUTE: Route = Route::post("/v1/queue/progress/{name}");
    type Answer = QueueReceiptList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueReceiptList> {
        let Self { queue, receipt, text } = self;
        let command = |_| Command::Progress { receipt: receipt.clone(), text: text.clone() };
        let of = Receipts { queue, receipts: vec![receipt.clone()] };
        of.settle(backend, "progress", &command).await
    }
}

/// Report jobs as failed: they are retried later, or move to the dead letters
#[derive(Debug, Args, Parameters)]
#[command(
    before_help = "Example:\n  dsctl queue nack mails order-17:4711 --delay 1m --error timeout"
)]
pub struct Nack {
    /// The deliveries.
    #[command(flatten)]
    of: Receipts,
    /// Delay before the next delivery [default: the job's backoff]
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    delay: Option<Duration>,
    /// Error message, kept with the job
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = parse::error_text, allow_hyphen_values = true)]
    error: String,
}

impl Operation for Nack {
    const ROUTE: Route = Route::post("/v1/queue/nack/{name}");
    type Answer = QueueReceiptList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueReceiptList> {
        let delay_ms = self.delay.map(human::millis);
        let command = |receipts| Command::Nack {
            receipts,
            delay_ms,
            error: abridged(&self.error, ERROR_MAX),
        };
        self.of.settle(backend, "nack", &command).await
    }
}

/// Move jobs to the dead letters without further retries
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue reject mails order-17:4711 --error malformed")]
pub struct Reject {
    /// The deliveries.
    #[command(flatten)]
    of: Receipts,
    /// Error message, kept with the job
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = parse::error_text, allow_hyphen_values = true)]
    error: String,
}

impl Operation for Reject {
    const ROUTE: Route = Route::post("/v1/queue/reject/{name}");
    type Answer = QueueReceiptList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueReceiptList> {
        let command =
            |receipts| Command::Reject { receipts, error: abridged(&self.error, ERROR_MAX) };
        self.of.settle(backend, "reject", &command).await
    }
}

/// Return jobs to the queue without counting the delivery
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue release mails order-17:4711")]
pub struct Release {
    /// The deliveries.
    #[command(flatten)]
    of: Receipts,
    /// Delay before the next delivery, at most 30d [default: none]
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    delay: Option<Duration>,
    /// Reason for the release; stored with the job's errors, and the next consumer's `last_error`
    #[arg(skip)]
    reason: Option<String>,
}

impl Operation for Release {
    const ROUTE: Route = Route::post("/v1/queue/release/{name}");
    type Answer = QueueReceiptList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueReceiptList> {
        let delay_ms = self.delay.map_or(0, human::millis);
        let command = |receipts| match &self.reason {
            Some(reason) => Command::release_with_reason(receipts, delay_ms, reason),
            None => Command::release(receipts, delay_ms),
        };
        self.of.settle(backend, "release", &command).await
    }
}

/// Extend the lease of jobs
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue extend mails order-17:4711 --lease 5m")]
pub struct Extend {
    /// The deliveries.
    #[command(flatten)]
    of: Receipts,
    /// Length of the lease, counted from now: 100ms to 24h [default: the queue's, or 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse::lease, allow_hyphen_values = true)]
    lease: Option<Duration>,
}

impl Operation for Extend {
    const ROUTE: Route = Route::post("/v1/queue/extend/{name}");
    type Answer = QueueReceiptList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueReceiptList> {
        let lease_ms = if let Some(lease) = self.lease {
            human::millis(lease)
        } else {
            let details = fetch_details(backend, &self.of.queue).await?;
            details.and_then(|details| details.settings?.lease_ms).unwrap_or(DEFAULT_LEASE_MS)
        };
        let command = |receipts| Command::Extend { receipts, lease_ms };
        self.of.settle(backend, "extend", &command).await
    }
}

/// Deliveries of one queue.
#[derive(Debug, Args, Parameters)]
struct Receipts {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    queue: Name,
    /// Receipts as `queue pop` printed them
    #[arg(required = true, value_name = "RECEIPT", value_parser = parse::receipt)]
    #[param(name = "receipt", about = "Receipts of jobs that were popped, at most 1000")]
    receipts: Vec<Receipt>,
}

impl Receipts {
    /// Sends the command for all receipts. A stale receipt does not affect the others.
    async fn settle(
        &self,
        backend: &dyn Backend,
        verb: &'static str,
        command: &(dyn Fn(Vec<Receipt>) -> Command + Sync),
    ) -> Result<QueueReceiptList> {
        let size = if backend.is_paged() { usize::MAX } else { BATCH_MAX };
        let mut batches = Vec::new();
        // Returned jobs go to the head of the queue, so send the batches in reverse to keep their
        // order.
        for batch in self.receipts.chunks(size).rev() {
            let reply = execute(backend, &self.queue, command(batch.to_vec())).await?;
            let Outcome::Settled(results) = &reply.outcome else {
                return Err(reply.unexpected_outcome_error());
            };
            if results.len() != batch.len() {
                return Err(reply.unexpected_outcome_error());
            }
            batches.push(batch.iter().zip(results.clone()));
        }
        let results: Vec<_> = batches.into_iter().rev().flatten().collect();
        Ok(QueueReceiptList::from_results(&self.queue, verb, &results))
    }
}

/// A job that is done, and its result
#[derive(Debug, Clone, Parameters)]
pub struct JobWithResult {
    /// Receipt of the job
    receipt: Receipt,
    /// The result, at most 512 KiB, in base64
    result_base64: Base64,
}

/// Sends the acknowledgements that are piggybacked on a pop. Returns `None` if there are none, or
/// if any of the requests fails.
pub(super) async fn acknowledge(
    backend: &dyn Backend,
    queue: &Name,
    receipts: Vec<Receipt>,
    results: Vec<Object<JobWithResult>>,
) -> Option<Vec<QueueReceipt>> {
    let ack = |receipts, result_base64| {
        let of = Receipts { queue: queue.clone(), receipts };
        Ack { of, result: None, result_base64, result_error: None }.run(backend)
    };
    let plain = (!receipts.is_empty()).then(|| ack(receipts, None));
    let others =
        results.into_iter().map(|Object(one)| ack(vec![one.receipt], Some(one.result_base64)));
    let mut items = Vec::new();
    for answer in join_all(plain.into_iter().chain(others)).await {
        items.extend(answer.ok()?.items);
    }
    (!items.is_empty()).then_some(items)
}

/// The result for each receipt, in request order.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueReceiptList {
    items: Vec<QueueReceipt>,
    /// Name of the queue.
    queue: String,
    /// `ack`, `nack`, `reject`, `release`, `extend` or `progress`.
    verb: &'static str,
    /// Number of stale receipts.
    failed: usize,
}

/// The result for one receipt.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueReceipt {
    /// Id of the job.
    id: String,
    receipt: String,
    /// `done`; `dead`: the job moved to the dead letters; `stale`: the lease was lost, or the
    /// receipt was never valid.
    result: &'static str,
}

impl QueueReceiptList {
    /// Builds the answer from the result for each receipt.
    pub fn from_results(queue: &Name, verb: &'static str, results: &[(&Receipt, Settled)]) -> Self {
        let item = |(receipt, settled): &(&Receipt, Settled)| {
            let result = match settled {
                Settled::Done => "done",
                Settled::Dead => "dead",
                Settled::Stale => "stale",
            };
            QueueReceipt { id: receipt.id.to_string(), receipt: receipt.to_string(), result }
        };
        let failed = results.iter().filter(|(_, settled)| *settled == Settled::Stale).count();
        Self { items: results.iter().map(item).collect(), queue: queue.to_string(), verb, failed }
    }

    /// Returns an error that lists the stale receipts, if there are any.
    fn stale_receipts_error(&self) -> Option<Error> {
        let Self { items, queue, verb, .. } = self;
        let stale: Vec<_> = items.iter().filter(|one| one.result == "stale").collect();
        let mut names: Vec<_> =
            stale.iter().take(NAMED_RECEIPTS_MAX).map(|one| one.receipt.clone()).collect();
        if let Some(more @ 1..) = stale.len().checked_sub(NAMED_RECEIPTS_MAX) {
            names.push(format!("{more} more"));
        }
        let names = names.join(", ");
        let done = items.len() - stale.len();
        let others = match done {
            0 => String::new(),
            1 => format!("; {verb} of the other one succeeded"),
            some => format!("; {verb} of the other {some} succeeded"),
        };
        let message = match stale.len() {
            0 => return None,
            1 => format!("{queue}: the receipt {names} is stale{others}"),
            several => format!("{queue}: {several} receipts are stale: {names}{others}"),
        };
        let hint = if matches!(*verb, "extend" | "progress") {
            "the lease expired, the job was cancelled, or its time limit has passed"
        } else {
            "the lease expired and the job went to another consumer, or the job no longer exists"
        };
        let error =
            Error::new(Code::Conflict, message).with_reason(Reason::StaleReceipt).hint(hint);
        Some(if done > 0 { error.with_effect_done() } else { error })
    }
}

impl Answer for QueueReceiptList {
    const KIND: &'static str = "QueueReceiptList";
    const IS_FREQUENT: bool = true;
    const ITEM_KIND: Option<&'static str> = Some("QueueReceipt");

    fn view(&self) -> View {
        let result = |one: &QueueReceipt| {
            let severity = if one.result == "done" { Severity::Good } else { Severity::Bad };
            Cell::State(one.result.to_owned(), severity)
        };
        let document = self.document();
        let table = Table::from_documents(document.records(), "RECEIPT:receipt,VERB,RESULT")
            .fill("VERB", std::iter::repeat(Cell::text(self.verb)))
            .fill("RESULT", self.items.iter().map(result));
        View::from(document).table(table).with_name_field("receipt")
    }

    fn verdict(&self) -> Verdict {
        self.stale_receipts_error().map_or(Verdict::Done, Verdict::Failed)
    }

    fn batch_error(&self) -> Option<Error> {
        let error = self.stale_receipts_error().filter(|_| self.failed == self.items.len())?;
        Some(batch::with_items(error, self.failed, &self.items))
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::Effect;

    use super::*;

    #[test]
    fn stale_receipt_error_lists_stale_receipts_and_counts_successes() {
        let queue = Name::parse("queue", "mails").unwrap();
        let receipts: Vec<_> =
            (0..31).map(|at| Receipt::parse(&format!("job-{at}:{at}")).unwrap()).collect();
        let fault = |verb, stale: usize, done: usize| {
            let result = |at| if at < stale { Settled::Stale } else { Settled::Done };
            let results: Vec<_> = receipts.iter().zip((0..stale + done).map(result)).collect();
            QueueReceiptList::from_results(&queue, verb, &results)
                .stale_receipts_error()
                .map(Error::into_fault)
        };
        assert_eq!(fault("ack", 0, 2), None);
        let one = fault("ack", 1, 0).unwrap();
        assert_eq!(one.message, "mails: the receipt job-0:0 is stale");
        assert_eq!((one.code, one.effect), (Code::Conflict, Effect::None));
        let two = fault("nack", 2, 3).unwrap();
        assert_eq!(
            two.message,
            "mails: 2 receipts are stale: job-0:0, job-1:1; nack of the other 3 succeeded"
        );
        assert_eq!(two.effect, Effect::Done);
        let many = fault("ack", 30, 1).unwrap().message;
        assert!(many.contains("job-19:19, 10 more; ack of the other one succeeded"), "{many}");
    }
}
