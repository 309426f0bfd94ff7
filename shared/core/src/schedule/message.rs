//! Requests about schedules, and their replies.
//!
//! Append only: the position of a variant is its number on the wire (golden-byte tests).

use serde::{Deserialize, Serialize};

use super::{Schedule, check_name};
use crate::access::Right::{Admin, Reader, Writer};
use crate::protocol::fault::{Code, Fault};
use crate::protocol::spec::{Idempotency, RequestKind, Spec};
use crate::queue::{INSTANT_MAX_MS, JobId};

/// How long a change may be retried. This is an estimate, because a record remembers a fixed number
/// of changes rather than those of a fixed period.
const RETRY_WINDOW: Idempotency = Idempotency::for_ms(8_000);

/// A request about the schedules of one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleRequest {
    /// Changes one schedule.
    Change {
        /// The schedule's name, at most 64 bytes.
        name: JobId,
        /// The change.
        change: ScheduleChange,
    },
    /// One page of the schedules, sorted by name.
    List {
        /// If set, only names that sort after this one are returned.
        after: Option<JobId>,
    },
}

/// A change of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleChange {
    /// Adds the schedule, or replaces its definition.
    Put(Box<NewSchedule>),
    /// Pauses the schedule until it is resumed.
    Pause,
    /// Resumes the schedule, starting with its next run after now.
    Resume,
    /// Pushes an extra job now, even if the schedule is paused.
    Run,
    /// Deletes the schedule. Jobs that it has already pushed are kept.
    Delete,
}

/// A schedule definition, with optional state from an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSchedule {
    /// The definition.
    pub schedule: Schedule,
    /// Whether the schedule is paused. `None` keeps the current state; a new schedule is active.
    pub is_paused: Option<bool>,
    /// The earliest time of the next run, in milliseconds since 1970. `None` keeps the pending run
    /// of an existing schedule with the same timing, and otherwise starts from now.
    pub next_ms: Option<u64>,
    /// The scheduled time of the last run that pushed a job.
    pub last_ms: Option<u64>,
}

impl From<Schedule> for NewSchedule {
    fn from(schedule: Schedule) -> Self {
        Self { schedule, is_paused: None, next_ms: None, last_ms: None }
    }
}

/// The reply to a [`ScheduleRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleReply {
    /// Reply to `Change`.
    Changed {
        /// The effect of the change.
        status: ScheduleStatus,
        /// The schedule after the change, if it exists.
        schedule: Option<Box<ScheduleView>>,
    },
    /// Reply to `List`.
    Page {
        /// The schedules.
        items: Vec<ScheduleView>,
        /// Whether more pages follow.
        more: bool,
    },
}

/// The effect of a change to a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleStatus {
    /// The schedule was added.
    Created,
    /// The schedule's definition was replaced.
    Replaced,
    /// The schedule was already in the requested state.
    Unchanged,
    /// The schedule was paused.
    Paused,
    /// The schedule was resumed.
    Resumed,
    /// The schedule was deleted.
    Deleted,
    /// The job with this id was pushed.
    Pushed(JobId),
}

impl ScheduleStatus {
    /// Returns the status's name in JSON and tables.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Replaced => "replaced",
            Self::Unchanged => "unchanged",
            Self::Paused => "paused",
            Self::Resumed => "resumed",
            Self::Deleted => "deleted",
            Self::Pushed(_) => "pushed",
        }
    }
}

/// The public view of a schedule. Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleView {
    /// The schedule's name.
    pub name: JobId,
    /// The schedule's definition.
    pub schedule: Schedule,
    /// Whether the schedule is paused.
    pub is_paused: bool,
    /// The next three run times that have not pushed a job yet. Empty while paused.
    pub next_ms: Vec<u64>,
    /// The scheduled time of the last run that pushed a job.
    pub last_ms: Option<u64>,
    /// The reason why the next run is overdue, if any.
    pub problem: Option<String>,
}

impl ScheduleRequest {
    /// Returns the request's name, required right and retry rule.
    #[doc(hidden)]
    pub fn spec(&self) -> Spec {
        let Self::Change { change, .. } = self else {
            return Spec::new("queue cron list", Reader, RequestKind::Look, Idempotency::ReadOnly);
        };
        let (name, right, adds_data) = match change {
            ScheduleChange::Put(new) if new.schedule.forbids_overlap() => {
                ("queue cron add --no-overlap", Admin, true)
            }
            ScheduleChange::Put(_) => ("queue cron add", Admin, true),
            ScheduleChange::Pause => ("queue cron pause", Admin, false),
            ScheduleChange::Resume => ("queue cron resume", Admin, false),
            ScheduleChange::Run => ("queue cron run", Writer, true),
            ScheduleChange::Delete => ("queue cron delete", Admin, false),
        };
        let spec = Spec::new(name, right, RequestKind::Manage, RETRY_WINDOW);
        if adds_data { spec.adds_data() } else { spec }
    }

    /// Checks the limits that need neither the schedule nor a calendar.
    ///
    /// # Errors
    /// `InvalidArgument`, or `LimitReached` if the job is too large.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), Fault> {
        let Self::Change { name, change } = self else { return Ok(()) };
        check_name(name)?;
        let ScheduleChange::Put(new) = change else { return Ok(()) };
        if new.next_ms.max(new.last_ms).is_some_and(|at| at > INSTANT_MAX_MS) {
            let text = "the schedule's next or last run is after the year 9999";
            return Err(Fault::new(Code::InvalidArgument, text)
                .hint("specify the time in milliseconds since 1970"));
        }
        new.schedule.check(name)
    }
}
