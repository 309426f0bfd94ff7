//! Explains why a queue, a job or a lock is stuck, as a list of [`Obstacle`]s.
//!
//! The store reports the [facts](crate::queue::QueueFacts) of a queue, and nodes track recent
//! consumer activity (`activity`). `queues` and `locks` derive the obstacles, and `summary` and
//! `fixes` turn them into text. `dsctl` commands, the doctor, the metrics and the web page all show
//! the result.
//!
//! Most obstacles are normal if they are brief. An obstacle typically becomes a *warning* when work
//! has been stalled for [`WARN_AFTER_MS`].

mod activity;
pub mod failure;
mod fixes;
mod locks;
mod misspelled;
mod queues;
pub mod refusals;
mod returns;
mod skipped;
mod summary;
#[cfg(test)]
mod tests;
mod turnover;
pub mod usage;
mod workers;

use serde::{Deserialize, Serialize};

pub use self::activity::{
    Activity, ActivityLog, ActivityReport, Consumer, QueueSummary, Timing, Timings,
};
pub use self::locks::explain_lock;
pub(crate) use self::queues::is_stalled_in_retries;
pub use self::queues::{explain_job, explain_queue, explain_schedule};
pub use self::returns::{Returns, explain_returns};
pub use self::skipped::SkippedLocks;
pub use self::turnover::Turnover;
pub use self::workers::Worker;
use crate::compat::record::Record;
use crate::problem::CheckId;
use crate::protocol::name::Name;
use crate::queue::{QueueMemory, Rate, Stats};

/// How long work may be stalled before a warning is raised, unless the queue overrides this.
pub const WARN_AFTER_MS: u64 = 120_000;

/// A reason why a queue, a job or a lock is not making progress.
///
/// Only append variants: this enum is sent over the wire, and the variant names appear in JSON and
/// in metrics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The queue is paused. `by` and `for_ms` are `None` if an earlier version stored the pause.
    Paused {
        reason: String,
        by: Option<Name>,
        for_ms: Option<u64>,
        waiting: u64,
    },
    /// No consumer has polled for at least `for_ms`. `unused_queues` lists queues that have
    /// consumers but have never had a job.
    NoConsumer {
        for_ms: u64,
        waiting: u64,
        last: Option<Name>,
        unused_queues: Vec<Name>,
    },
    /// The consumers are busy with other jobs.
    Busy {
        waiting: u64,
        oldest_ms: u64,
        is_growing: bool,
        holders: Vec<Holder>,
    },
    InFlightLimit {
        limit: u32,
        waiting: u64,
        holders: Vec<Holder>,
    },
    RateLimit {
        rate: Rate,
        waiting: u64,
        oldest_ms: u64,
    },
    /// A group has reached the per-group limit. `waiting` counts the waiting jobs of all groups.
    Group {
        group: Name,
        limit: u32,
        waiting: u64,
        holders: Vec<Holder>,
    },
    /// A job is leased to a consumer that has been inactive for `for_ms`, and holds `jobs` in all.
    SilentConsumer {
        for_ms: u64,
        holder: Holder,
        jobs: u64,
    },
    /// The queue is at or near its job limit. `refused` counts the pushes refused in the last few
    /// minutes.
    Full {
        limit: u64,
        drops_oldest: bool,
        refused: u64,
    },
    /// The queue has dead letters. `cause` and `error` describe the most recent one.
    JobsDie {
        dead: u64,
        last_ms_ago: u64,
        cause: String,
        error: Option<String>,
    },
    /// `in_a_row` deliveries have failed since the last success.
    JobsFail {
        in_a_row: u64,
        error: String,
    },
    /// Jobs are redelivered because their leases expire. `late` counts the acknowledgements that
    /// arrived after the lease had ended.
    LeasesRunOut {
        expired: u64,
        delivered: u64,
        late: u64,
        lease_ms: u64,
    },
    /// `in_a_row` consecutive pushes added no job, because their ids were already in use.
    Duplicates {
        in_a_row: u64,
        id: String,
    },
    /// A job is not due yet: it is delayed, or is waiting for a retry after `attempts` attempts.
    NotDue {
        id: String,
        due_ms: u64,
        attempts: u32,
    },
    SchedulePaused {
        schedule: String,
    },
    ScheduleOverdue {
        schedule: String,
        for_ms: u64,
        problem: Option<String>,
    },
    /// The schedule's next run time was computed while the clocks were ahead.
    ScheduleAhead {
        schedule: String,
        next_in_ms: u64,
    },
    /// Requests are waiting for a lock. The token is a string because some clients cannot represent
    /// 64-bit integers.
    LockHeld {
        owner: Name,
        token: String,
        held_ms: Option<u64>,
        waiters: u64,
        first_waiter: Name,
        waited_ms: u64,
    },
    /// `count` pushes have added no job, because a dead letter has their id.
    DeadDuplicates {
        count: u64,
        id: String,
    },
    /// Requests keep finding a lock held by the same grant, and give up.
    LockSkipped {
        owner: Name,
        token: String,
        held_ms: u64,
        tries: u64,
        last_ms_ago: u64,
    },
    /// One consumer has failed `in_a_row` different jobs, while the others finished `others_done`.
    WorkerFails {
        consumer: Name,
        in_a_row: u64,
        others_done: u64,
        error: String,
    },
    /// A job has run far longer than `longest_ms`, the longest run time of the queue's other jobs.
    LongJob {
        holder: Holder,
        longest_ms: u64,
    },
    /// Jobs wait while the last `deliveries` have all ended without finishing their job.
    NoProgress {
        waiting: u64,
        deliveries: u64,
        for_ms: u64,
    },
    /// `returns` deliveries of one job have ended without finishing it, `expired` of them because
    /// the lease expired.
    JobReturns {
        id: String,
        returns: u64,
        expired: u64,
        age_ms: u64,
        is_dead: bool,
        error: Option<String>,
    },
    /// The oldest job has waited for `oldest_ms`, while jobs of a higher priority wait only about
    /// `others_ms`.
    PassedOver {
        waiting: u64,
        oldest_ms: u64,
        others_ms: u64,
    },
}

/// A job that occupies a slot under a concurrency limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub id: String,
    /// The consumer that holds the lease, or `None` if the job is ready or waiting for a retry.
    pub consumer: Option<Name>,
    /// Time since the job was delivered, or 0 if it is not leased or the time is unknown.
    pub leased_for_ms: u64,
    /// Time until the job's lease expires, or until the job is retried.
    pub left_ms: u64,
}

/// An obstacle, and whether it needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub obstacle: Obstacle,
    pub is_warning: bool,
}

/// The statistics, obstacles and consumers of one queue.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct QueueReport {
    pub stats: Stats,
    /// The number of delayed jobs that are waiting for a slot in their group.
    pub waiting_for_group: u64,
    /// Age of the oldest job that is ready, or waits for its group.
    pub oldest_ms: Option<u64>,
    /// The queue's own warning threshold, if set. Zero disables warnings.
    pub warn_after_ms: Option<u64>,
    /// The queue's findings, with warnings first.
    pub findings: Vec<Finding>,
    /// The most recently seen consumers.
    pub consumers: Vec<Consumer>,
    /// The memory that the queue uses.
    pub memory: QueueMemory,
    /// Whether jobs have groups although the queue has no limit per group, so that they overlap.
    pub has_unlimited_groups: bool,
    /// The running and finished jobs of each consumer, sorted by name.
    pub workers: Vec<Worker>,
    /// How long the jobs of the last minutes have waited and run.
    pub timings: Timings,
}

/// The result of checking many queues or locks for warnings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Survey {
    pub warnings: Vec<(Name, Obstacle)>,
    /// The number of queues or locks that were checked.
    pub checked: u64,
    /// The number of queues or locks omitted because time ran out or the reply was full.
    pub unchecked: u64,
    /// A few obstacles that an operator would want to know of, although they are no warnings.
    #[record(tag = 1, since = 7)]
    pub notes: Vec<(Name, Obstacle)>,
    /// The memory that the checked queues use.
    #[record(tag = 2, since = 7)]
    pub memory_bytes: u64,
}

impl Obstacle {
    /// Returns the obstacle's name in JSON and metrics, and the id of the doctor check that reports
    /// it.
    pub const fn name_and_check_id(&self) -> (&'static str, CheckId) {
        match self {
            Self::Paused { .. } => ("paused", CheckId::JobsDelivered),
            Self::NoConsumer { .. } => ("no_consumer", CheckId::JobsDelivered),
            Self::Busy { .. } => ("busy", CheckId::JobsDelivered),
            Self::InFlightLimit { .. } => ("in_flight_limit", CheckId::JobsDelivered),
            Self::RateLimit { .. } => ("rate_limit", CheckId::JobsDelivered),
            Self::Group { .. } => ("group", CheckId::JobsDelivered),
            Self::NotDue { .. } => ("not_due", CheckId::JobsDelivered),
            Self::NoProgress { .. } => ("no_progress", CheckId::JobsDelivered),
            Self::PassedOver { .. } => ("passed_over", CheckId::JobsDelivered),
            Self::JobReturns { expired: 0, .. } => ("job_returns", CheckId::JobsSucceed),
            Self::JobReturns { .. } => ("job_returns", CheckId::JobLeases),
            Self::LongJob { .. } => ("long_job", CheckId::JobLeases),
            Self::WorkerFails { .. } => ("worker_fails", CheckId::JobsSucceed),
            Self::Full { .. } => ("full", CheckId::QueueFull),
            Self::Duplicates { .. } => ("duplicates", CheckId::QueueFull),
            Self::LeasesRunOut { .. } => ("leases_run_out", CheckId::JobLeases),
            Self::SilentConsumer { .. } => ("silent_consumer", CheckId::JobLeases),
            Self::JobsDie { .. } => ("jobs_die", CheckId::JobsSucceed),
            Self::DeadDuplicates { .. } => ("dead_duplicates", CheckId::JobsSucceed),
            Self::JobsFail { .. } => ("jobs_fail", CheckId::JobsSucceed),
            Self::SchedulePaused { .. } => ("schedule_paused", CheckId::Schedules),
            Self::ScheduleOverdue { .. } => ("schedule_overdue", CheckId::Schedules),
            Self::ScheduleAhead { .. } => ("schedule_ahead", CheckId::Schedules),
            Self::LockSkipped { .. } => ("lock_skipped", CheckId::LocksReleased),
            Self::LockHeld { .. } => ("lock_held", CheckId::LocksReleased),
        }
    }

    /// Returns whether the doctor mentions the obstacle even if it is no warning.
    pub const fn is_noteworthy(&self) -> bool {
        matches!(
            self,
            Self::Paused { .. }
                | Self::JobsDie { .. }
                | Self::Duplicates { in_a_row: 10.., .. }
                | Self::JobReturns { .. }
                | Self::SilentConsumer { .. }
                | Self::LongJob { .. }
        )
    }

    const fn into_finding(self, is_warning: bool) -> Finding {
        Finding { obstacle: self, is_warning }
    }
}
