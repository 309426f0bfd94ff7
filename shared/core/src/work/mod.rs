//! Why work does not get done: the [`Obstacle`]s of a queue, a job or a lock.
//!
//! A store tells the [facts](crate::queue::QueueFacts) of a queue, and nodes remember what its consumers did lately
//! (`activity`). `queues` and `locks` decide from these, and `wording` and `fixes` make the text last. The verbs, the doctor, the
//! metrics and the page all show the result.
//!
//! Most obstacles are ordinary for a moment. One becomes a *warning* when work has stood still for [`WARN_AFTER_MS`].

mod activity;
pub mod failure;
mod fixes;
mod locks;
mod queues;
pub mod refusals;
mod skipped;
#[cfg(test)]
mod tests;
mod turnover;
mod wording;

use serde::{Deserialize, Serialize};

pub use self::activity::{Activity, ActivityLog, ActivityReport, Consumer, Timing};
pub use self::locks::of_lock;
pub use self::queues::{explain, of_job, of_schedule};
pub use self::skipped::SkippedLocks;
pub use self::turnover::Turnover;
use crate::name::Name;
use crate::queue::{QueueMemory, Rate, Stats};
use crate::record::Record;

/// How long work may stand still before that is a warning, unless its queue has another time.
pub const WARN_AFTER_MS: u64 = 120_000;

/// What is in the way. Append only: these are sent, and their names are in JSON and in metrics.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// Earlier versions have not recorded by whom and when.
    Paused {
        reason: String,
        by: Option<Name>,
        for_ms: Option<u64>,
        waiting: u64,
    },
    /// Deliveries have overrun the memory of the nodes, so only retries are delivered.
    MemoryFull {
        waiting: u64,
    },
    /// Nobody has asked for at least so long. `unused_queues` have consumers, and have never had a job.
    NoConsumer {
        for_ms: u64,
        waiting: u64,
        last: Option<Name>,
        unused_queues: Vec<Name>,
    },
    /// The consumers are at work on other jobs.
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
    /// `waiting` counts the jobs of all groups.
    Group {
        group: Name,
        limit: u32,
        waiting: u64,
        holders: Vec<Holder>,
    },
    /// A job is leased to a consumer that has not been heard of for so long.
    SilentConsumer {
        for_ms: u64,
        holder: Holder,
    },
    /// `refused`: pushes of the last minutes.
    Full {
        limit: u64,
        drops_oldest: bool,
        refused: u64,
    },
    /// Of the dead letters, the last one has this cause and this error.
    JobsDie {
        dead: u64,
        last_ms_ago: u64,
        cause: String,
        error: Option<String>,
    },
    /// So many deliveries have failed since one has succeeded.
    JobsFail {
        in_a_row: u64,
        error: String,
    },
    /// `late`: acknowledgements that came after their lease.
    LeasesRunOut {
        expired: u64,
        delivered: u64,
        late: u64,
        lease_ms: u64,
    },
    /// So many pushes have added no job since one has, because their id was taken.
    Duplicates {
        in_a_row: u64,
        id: String,
    },
    /// A job waits for its time, or for a retry after so many attempts.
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
    /// Its next time was computed while the clocks were ahead.
    ScheduleAhead {
        schedule: String,
        next_in_ms: u64,
    },
    /// Requests wait for a lock. The token is a text, as some callers cannot hold 64 bits in a number.
    LockHeld {
        owner: Name,
        token: String,
        held_ms: Option<u64>,
        waiters: u64,
        first_waiter: Name,
        waited_ms: u64,
    },
    /// Dead letters are near their limit of number or age, or `dropped` of them have passed it.
    DeadLetterLimit {
        dead: u64,
        oldest_ms: u64,
        dropped: u64,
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
}

/// A job that has one of the places under a limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub id: String,
    /// `None`: it is not leased, but ready, or waits for a retry.
    pub consumer: Option<Name>,
    /// Time since its delivery.
    pub leased_for_ms: u64,
    /// Time until its lease ends, or until its retry.
    pub left_ms: u64,
}

/// An obstacle, and whether somebody should look at it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub obstacle: Obstacle,
    pub is_warning: bool,
}

/// How a queue stands.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct QueueReport {
    pub stats: Stats,
    /// Those of its delayed jobs that wait for their group.
    pub waiting_for_group: u64,
    /// Age of the oldest job that is ready, or waits for its group.
    pub oldest_ms: Option<u64>,
    /// Its own threshold; 0: it has no warnings.
    pub warn_after_ms: Option<u64>,
    /// Warnings first.
    pub findings: Vec<Finding>,
    /// Those that were seen last.
    pub consumers: Vec<Consumer>,
    #[record(tag = 1, since = 5)]
    pub memory: QueueMemory,
    /// On the wire, the findings that clients of format 4 cannot decode. Empty elsewhere.
    #[record(tag = 2, since = 5)]
    pub newer_findings: Vec<Finding>,
}

impl QueueReport {
    /// Moves findings to where older clients skip them.
    #[must_use]
    pub fn for_wire(mut self) -> Self {
        self.newer_findings.extend(self.findings.extract_if(.., |it| it.obstacle.is_newer()));
        self
    }

    /// Reverses [`for_wire`](Self::for_wire).
    #[must_use]
    pub fn received(mut self) -> Self {
        self.findings.append(&mut self.newer_findings);
        self.findings.sort_by_key(|finding| !finding.is_warning);
        self
    }
}

/// The queues that have warnings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Survey {
    pub warnings: Vec<(Name, Obstacle)>,
    /// Number of queues that were looked at.
    pub checked: u64,
    /// Number of those for which there was no time, or no room in the reply.
    pub unchecked: u64,
    /// The warnings that clients of format 4 cannot decode.
    #[record(tag = 1, since = 5)]
    pub newer_warnings: Vec<(Name, Obstacle)>,
}

impl Survey {
    /// Adds a warning.
    pub fn warn(&mut self, name: Name, obstacle: Obstacle) {
        let list = if obstacle.is_newer() { &mut self.newer_warnings } else { &mut self.warnings };
        list.push((name, obstacle));
    }
}

impl Obstacle {
    /// Whether it was added after format 4.
    const fn is_newer(&self) -> bool {
        matches!(
            self,
            Self::DeadLetterLimit { .. } | Self::DeadDuplicates { .. } | Self::LockSkipped { .. }
        )
    }

    /// Its name in JSON and in metrics, and the check of the doctor that reports it.
    pub const fn names(&self) -> (&'static str, &'static str) {
        match self {
            Self::Paused { .. } => ("paused", "DS-WORK-001"),
            Self::MemoryFull { .. } => ("memory_full", "DS-WORK-001"),
            Self::NoConsumer { .. } => ("no_consumer", "DS-WORK-001"),
            Self::Busy { .. } => ("busy", "DS-WORK-001"),
            Self::InFlightLimit { .. } => ("in_flight_limit", "DS-WORK-001"),
            Self::RateLimit { .. } => ("rate_limit", "DS-WORK-001"),
            Self::Group { .. } => ("group", "DS-WORK-001"),
            Self::NotDue { .. } => ("not_due", "DS-WORK-001"),
            Self::Full { .. } => ("full", "DS-WORK-002"),
            Self::Duplicates { .. } => ("duplicates", "DS-WORK-002"),
            Self::LeasesRunOut { .. } => ("leases_run_out", "DS-WORK-003"),
            Self::SilentConsumer { .. } => ("silent_consumer", "DS-WORK-003"),
            Self::JobsDie { .. } => ("jobs_die", "DS-WORK-004"),
            Self::DeadLetterLimit { .. } => ("dead_letter_limit", "DS-WORK-004"),
            Self::DeadDuplicates { .. } => ("dead_duplicates", "DS-WORK-004"),
            Self::JobsFail { .. } => ("jobs_fail", "DS-WORK-004"),
            Self::SchedulePaused { .. } => ("schedule_paused", "DS-WORK-005"),
            Self::ScheduleOverdue { .. } => ("schedule_overdue", "DS-WORK-005"),
            Self::ScheduleAhead { .. } => ("schedule_ahead", "DS-WORK-005"),
            Self::LockSkipped { .. } => ("lock_skipped", "DS-WORK-006"),
            Self::LockHeld { .. } => ("lock_held", "DS-WORK-006"),
        }
    }

    const fn warns_if(self, is_warning: bool) -> Finding {
        Finding { obstacle: self, is_warning }
    }
}
