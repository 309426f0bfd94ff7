//! The JSON and table representations of schedules.

use dsync_core::protocol::name::Name;
use dsync_core::queue::JobId;
use dsync_core::schedule::{NO_OVERLAP_HEADER, ScheduleStatus, ScheduleView, Timing};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::queue::{Payload, headers_to_json};
use crate::view::{Cell, Table, View};
use crate::{Answer, human};

/// The definition and the state of a schedule.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct ScheduleFields {
    /// The cron expression; null if the schedule has an interval.
    expression: Option<String>,
    /// The time zone of the expression.
    tz: Option<String>,
    /// The interval; null if the schedule has a cron expression.
    every_ms: Option<u64>,
    /// Which missed times get a job: `run-once`, `skip` or `all`.
    missed: &'static str,
    /// Whether a run is skipped while the job of the previous run is unfinished.
    no_overlap: bool,
    /// Whether the schedule is paused.
    paused: bool,
    /// The next three scheduled times that have no job yet, in UTC; empty while paused.
    next: Vec<String>,
    /// The last scheduled time for which a job was pushed.
    last: Option<String>,
    /// Why the next job is overdue.
    problem: Option<String>,
    #[serde(flatten)]
    pub(super) payload: Payload,
    /// The priority of the schedule's jobs.
    priority: u8,
    /// Maximum number of deliveries; null: the queue's default.
    max_attempts: Option<u32>,
    /// Delay before the first retry; null: the queue's default.
    backoff_ms: Option<u64>,
    /// Time to live of a job.
    ttl_ms: Option<u64>,
    /// Time limit of a delivery.
    time_limit_ms: Option<u64>,
    /// How long the final state of a job is kept; null: the queue's default.
    retention_ms: Option<u64>,
    /// The group of its jobs.
    group: Option<String>,
    /// Headers for the consumer.
    headers: Map<String, Value>,
}

/// Formats a time as it appears in the ids of scheduled jobs: in UTC, omitting zero milliseconds.
fn format_schedule_time(ms: u64) -> String {
    human::format_utc(ms).replace(".000Z", "Z")
}

impl ScheduleFields {
    pub(super) fn from_view(view: &ScheduleView) -> Self {
        let (expression, tz, every_ms) = match view.schedule.timing.clone() {
            Timing::Cron { expression, zone } => (Some(expression), Some(zone), None),
            Timing::Every { interval_ms } => (None, None, Some(interval_ms)),
        };
        let job = &view.schedule.job;
        let mut headers = headers_to_json(&job.headers);
        headers.shift_remove(NO_OVERLAP_HEADER);
        Self {
            expression,
            tz,
            every_ms,
            missed: view.schedule.missed.as_str(),
            no_overlap: view.schedule.forbids_overlap(),
            paused: view.is_paused,
            next: view.next_ms.iter().copied().map(format_schedule_time).collect(),
            last: view.last_ms.map(format_schedule_time),
            problem: view.problem.clone(),
            payload: Payload::from_bytes(&job.payload, false),
            priority: job.priority,
            max_attempts: (!job.default_attempts).then_some(job.max_attempts),
            backoff_ms: (!job.default_backoff).then_some(job.backoff.base_ms),
            ttl_ms: (job.ttl_ms > 0).then_some(job.ttl_ms),
            time_limit_ms: (job.timeout_ms > 0).then_some(job.timeout_ms),
            retention_ms: job.retention_ms,
            group: job.group.as_ref().map(Name::to_string),
            headers,
        }
    }

    pub(super) fn timing_cell(&self) -> Cell {
        let cron = self.expression.as_ref().zip(self.tz.as_ref());
        let cron = cron.map(|(expression, zone)| format!("{expression} {zone}"));
        Cell::from_option(
            cron.or(self.every_ms.map(|ms| format!("every {}", human::ms(ms)))),
            Cell::text,
        )
    }

    pub(super) fn next_time_cell(&self) -> Cell {
        Cell::from_option(self.next.first(), Cell::text)
    }

    pub(super) fn overlap_cell(&self) -> Cell {
        Cell::from_option(self.no_overlap.then_some("never"), Cell::text)
    }

    pub(super) fn state_cell(&self) -> Cell {
        match &self.problem {
            Some(problem) => Cell::text(format!("overdue: {problem}")),
            None => Cell::text(if self.paused { "paused" } else { "active" }),
        }
    }
}

/// A schedule after a change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueScheduleChange {
    /// Name of the queue.
    queue: String,
    /// Name of the schedule.
    schedule: String,
    /// `created`, `replaced`, `unchanged`, `paused`, `resumed`, `deleted` or `pushed`.
    status: &'static str,
    /// Id of the job that was pushed.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(flatten)]
    fields: Option<ScheduleFields>,
}

impl QueueScheduleChange {
    pub(super) fn new(
        queue: &Name,
        name: &JobId,
        status: &ScheduleStatus,
        view: Option<&ScheduleView>,
    ) -> Self {
        Self {
            queue: queue.to_string(),
            schedule: name.to_string(),
            status: status.as_str(),
            id: if let ScheduleStatus::Pushed(id) = status { Some(id.to_string()) } else { None },
            fields: view.map(ScheduleFields::from_view),
        }
    }
}

impl Answer for QueueScheduleChange {
    const KIND: &'static str = "QueueScheduleChange";

    fn view(&self) -> View {
        let document = self.document();
        if self.id.is_some() {
            let columns = "QUEUE:queue,SCHEDULE:schedule,STATUS:status,ID:id";
            return View::from(document).with_column_table(columns).with_name_field("id");
        }
        let table = Table::from_documents(
            document.records(),
            "QUEUE:queue,SCHEDULE:schedule,STATUS:status,NEXT",
        )
        .fill("NEXT", self.fields.iter().map(ScheduleFields::next_time_cell));
        let view = View::from(document).table(table).with_name_field("schedule");
        if self.fields.is_none() && self.status == ScheduleStatus::Unchanged.as_str() {
            return view.note(format!("there is no schedule {}", self.schedule));
        }
        view
    }
}
