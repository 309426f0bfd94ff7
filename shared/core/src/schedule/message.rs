//! Requests about schedules, and their replies.
//!
//! Append only: the position of a variant is its number on the wire (golden-byte tests).

use serde::{Deserialize, Serialize};

use super::{Schedule, check_name};
use crate::access::Right::{Admin, Reader, Writer};
use crate::fault::{Code, Fault};
use crate::format::Rule;
use crate::queue::{INSTANT_MAX_MS, JobId};
use crate::spec::{Idempotency, RequestKind, Spec};

/// How long a change may be repeated. A record knows its last changes, not those of some time.
const KNOWN: Idempotency = Idempotency::for_ms(8_000);

/// A request about the schedules of one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleRequest {
    /// Changes one schedule.
    Change {
        /// Its name, of at most 64 bytes.
        name: JobId,
        /// The change.
        change: ScheduleChange,
    },
    /// One page of the schedules, sorted by name.
    List {
        /// Names after this one.
        after: Option<JobId>,
    },
}

/// A change of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleChange {
    /// Adds it, or replaces its definition.
    Put(Box<NewSchedule>),
    /// Stops it until it is resumed.
    Pause,
    /// Lets it go on with its next time from now.
    Resume,
    /// Pushes one more job now, even if it is paused.
    Run,
    /// Removes it. Its jobs stay.
    Delete,
}

/// A definition, with the state that the schedule had where it was exported.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSchedule {
    /// The definition.
    pub schedule: Schedule,
    /// Whether it is paused; `None`: as before, and a new one is not.
    pub is_paused: Option<bool>,
    /// Its times count from this one, in milliseconds since 1970; `None`: from now.
    pub next_ms: Option<u64>,
    /// The last time that has got its job.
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
        /// What it did.
        status: ScheduleStatus,
        /// The schedule after it, if there is one.
        schedule: Option<Box<ScheduleView>>,
    },
    /// Reply to `List`.
    Page {
        /// The schedules.
        items: Vec<ScheduleView>,
        /// More follow.
        more: bool,
    },
}

/// What a change did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleStatus {
    /// The schedule was added.
    Created,
    /// It has another definition.
    Replaced,
    /// It was like that already.
    Unchanged,
    /// It was paused.
    Paused,
    /// It was resumed.
    Resumed,
    /// It was removed.
    Deleted,
    /// The job with this id was pushed.
    Pushed(JobId),
}

impl ScheduleStatus {
    /// The name in JSON and tables.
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
    /// Its name.
    pub name: JobId,
    /// Its definition.
    pub schedule: Schedule,
    /// It pushes no jobs.
    pub is_paused: bool,
    /// The first three times that have no job yet; none while it is paused.
    pub next_ms: Vec<u64>,
    /// The last time that has got its job.
    pub last_ms: Option<u64>,
    /// Why its next time is overdue.
    pub problem: Option<String>,
}

impl ScheduleRequest {
    /// The description of the request.
    #[doc(hidden)]
    pub fn spec(&self) -> Spec {
        let Self::Change { change, .. } = self else {
            let (kind, read) = (RequestKind::Look, Idempotency::ReadOnly);
            return Spec::new("queue cron list", Reader, kind, read, Rule::Schedules.since());
        };
        let (name, right, adds_data) = match change {
            ScheduleChange::Put(_) => ("queue cron add", Admin, true),
            ScheduleChange::Pause => ("queue cron pause", Admin, false),
            ScheduleChange::Resume => ("queue cron resume", Admin, false),
            ScheduleChange::Run => ("queue cron run", Writer, true),
            ScheduleChange::Delete => ("queue cron delete", Admin, false),
        };
        let (name, rule) = if matches!(change, ScheduleChange::Put(new) if new.schedule.forbids_overlap())
        {
            ("queue cron add --no-overlap", Rule::NoOverlap)
        } else {
            (name, Rule::Schedules)
        };
        let spec = Spec::new(name, right, RequestKind::Manage, KNOWN, rule.since());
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
            let text = "a time of the schedule is after the year 9999";
            return Err(Fault::new(Code::InvalidArgument, text).hint("check the unit"));
        }
        new.schedule.check(name)
    }
}
