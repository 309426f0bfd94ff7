//! The status of a job, both while it is in its queue and after it has ended.

use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobDetails, JobEnd, JobId, JobResult, State};
use schemars::JsonSchema;
use serde::Serialize;

use crate::documents::obstacles::Obstacle;
use crate::documents::text_or_base64;
use crate::queue::peek::JobFacts;
use crate::view::{Cell, View};
use crate::{Answer, Error, Reason, human};

/// The full status of a job.
#[derive(Debug, Serialize, JsonSchema)]
// The schema needs its own name, because a push embeds this type without `apiVersion` and `kind`.
#[schemars(rename = "JobStatus")]
pub struct QueueJobStatus {
    /// Name of the queue.
    queue: String,
    /// Id of the job.
    id: String,
    /// `ready`, `delayed`, `leased`, `dead`, `done` or `cancelled`.
    pub(super) state: &'static str,
    #[serde(flatten)]
    present: Option<Present>,
    #[serde(flatten)]
    ended: Option<End>,
    /// Why the job is waiting. Only `job show` returns this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) obstacles: Option<Vec<Obstacle>>,
}

/// The fields of a job that is still in its queue.
#[derive(Debug, Serialize, JsonSchema)]
struct Present {
    #[serde(flatten)]
    facts: JobFacts,
    /// The progress reported by the current or last consumer.
    progress: Option<String>,
    /// The group of the job.
    group: Option<String>,
    /// Whether the job is delayed until another job of its group has ended.
    waits_for_group: bool,
    /// The due time in UTC, if the job is delayed until a fixed time.
    at: Option<String>,
    /// Delay before the first retry.
    backoff_ms: u64,
    /// Maximum delay before a retry.
    backoff_max_ms: u64,
    /// Remaining time to live.
    ttl_left_ms: Option<u64>,
    /// The time limit of a delivery.
    time_limit_ms: Option<u64>,
    /// How long the final state of the job is kept; null: the queue's default.
    retention_ms: Option<u64>,
    /// Whether the job was cancelled but is still leased.
    cancelling: bool,
    /// Whether another job with the same id will be added when this job ends.
    has_successor: bool,
}

/// The fields of a job that is done or cancelled.
#[derive(Debug, Serialize, JsonSchema)]
struct End {
    /// The result of the job, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<String>,
    /// The result in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    result_base64: Option<String>,
    /// Why the result could not be stored, for example because it was too large.
    #[serde(skip_serializing_if = "Option::is_none")]
    result_error: Option<String>,
    /// Time since the job ended; null if only its id is remembered.
    ended_ms_ago: Option<u64>,
    /// Remaining retention time; null if only the id of the job is remembered.
    kept_ms: Option<u64>,
    #[serde(skip)]
    bytes: Vec<u8>,
}

impl QueueJobStatus {
    /// Builds the status of a job that is still in its queue.
    pub fn from_queued_job(queue: &Name, job: &JobDetails) -> Self {
        let present = Present {
            facts: JobFacts::from_details(job),
            progress: job.progress.clone(),
            group: job.group.as_ref().map(Name::to_string),
            waits_for_group: job.waits_for_group,
            at: job.at_ms.map(human::format_utc),
            backoff_ms: job.backoff.base_ms,
            backoff_max_ms: job.backoff.max_ms,
            // The time to live does not apply to a dead letter.
            ttl_left_ms: job.ttl_left_ms.filter(|_| job.view.state != State::Dead),
            time_limit_ms: (job.timeout_ms > 0).then_some(job.timeout_ms),
            retention_ms: job.retention_ms,
            cancelling: job.is_cancelled,
            has_successor: job.has_successor,
        };
        let id = job.view.id.to_string();
        let state = job.view.state.as_str();
        Self {
            queue: queue.to_string(),
            id,
            state,
            present: Some(present),
            ended: None,
            obstacles: None,
        }
    }

    /// Builds the status of a job that is done or cancelled.
    pub fn from_ended_job(queue: &Name, id: &JobId, end: JobEnd) -> Self {
        let result_error = end.result.as_ref().and_then(JobResult::error).map(str::to_owned);
        let stored = end.result.filter(|_| result_error.is_none());
        let (result, result_base64) = match stored.as_ref().map(|all| text_or_base64(&all.0, false))
        {
            Some(Ok(text)) => (Some(text.to_owned()), None),
            Some(Err(base64)) => (None, Some(base64)),
            None => (None, None),
        };
        let bytes = stored.map_or_default(|JobResult(bytes)| bytes);
        let ended = End {
            result,
            result_base64,
            result_error,
            ended_ms_ago: end.ago_ms,
            kept_ms: end.kept_ms,
            bytes,
        };
        let state = if end.is_cancelled { "cancelled" } else { "done" };
        Self {
            queue: queue.to_string(),
            id: id.to_string(),
            state,
            present: None,
            ended: Some(ended),
            obstacles: None,
        }
    }

    /// Returns the result of the job, or an empty slice if it has none.
    pub fn result(&self) -> &[u8] {
        self.ended.as_ref().map_or(&[], |ended| &ended.bytes)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_some() || self.state == "dead"
    }

    /// Returns the error to report to a caller that waited for the job, or `None` if the job is
    /// done and no result is missing.
    pub fn why_not_done(&self) -> Option<Error> {
        let Self { queue, id, state, .. } = self;
        let error = |code, what: &str| Error::new(code, format!("{queue}: job {id} {what}"));
        Some(match (*state, &self.present) {
            ("done", _) => {
                let why = self.ended.as_ref()?.result_error.as_ref()?;
                error(Code::Conflict, &format!("is done, but has no result: {why}"))
                    .with_reason(Reason::ResultNotKept)
                    .hint("let the job store its output elsewhere, and return a reference to it")
            }
            (_, None) => error(Code::Conflict, "was cancelled").with_reason(Reason::JobCancelled),
            ("dead", Some(job)) => error(
                Code::Conflict,
                &format!("is a dead letter: {}", job.facts.cause_and_last_error()),
            )
            .with_reason(Reason::JobDead)
            .hint("`dsctl queue dlq redrive QUEUE ID` runs it again"),
            (_, Some(_)) => error(Code::Timeout, &format!("has not ended in time: it is {state}"))
                .hint("the job stays in the queue; `dsctl queue job wait QUEUE ID` waits again"),
        })
    }
}

impl Present {
    fn fields(&self) -> Vec<(&'static str, Cell)> {
        let yes = |is: bool| is.then(|| Cell::text("yes"));
        let fields = [
            ("due at", self.at.as_ref().map(Cell::text)),
            ("progress", self.progress.as_ref().map(Cell::text)),
            ("cancelling", yes(self.cancelling)),
            ("has successor", yes(self.has_successor)),
            ("group", self.group.as_ref().map(Cell::text)),
            ("waits for group", yes(self.waits_for_group)),
            ("time limit", self.time_limit_ms.map(Cell::Ms)),
            ("expires in", self.ttl_left_ms.map(Cell::Ms)),
        ];
        self.facts.fields(non_empty_fields(fields))
    }
}

impl End {
    fn fields(&self) -> Vec<(&'static str, Cell)> {
        let result = Cell::text_or_base64(self.result.as_deref(), self.result_base64.as_deref());
        non_empty_fields([
            ("ended ago", self.ended_ms_ago.map(Cell::Ms)),
            ("kept for", self.kept_ms.map(Cell::Ms)),
            ("result", Some(result)),
            ("result error", self.result_error.as_ref().map(Cell::text)),
        ])
    }
}

fn non_empty_fields<const N: usize>(
    fields: [(&'static str, Option<Cell>); N],
) -> Vec<(&'static str, Cell)> {
    fields.into_iter().filter_map(|(name, cell)| Some((name, cell?))).collect()
}

impl Answer for QueueJobStatus {
    const KIND: &'static str = "QueueJobStatus";

    fn view(&self) -> View {
        let mut fields = vec![
            ("id", Cell::text(&self.id)),
            ("queue", Cell::text(&self.queue)),
            ("state", Cell::text(self.state)),
        ];
        fields.extend(self.present.iter().flat_map(Present::fields));
        fields.extend(self.ended.iter().flat_map(End::fields));
        Obstacle::append_notes(
            View::from(self.document()).fields(fields).with_name_field("id"),
            self.obstacles.as_deref().unwrap_or_default(),
        )
    }
}
