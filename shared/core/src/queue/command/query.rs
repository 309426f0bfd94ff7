//! Queries, and their results.

use serde::{Deserialize, Serialize};

use super::{JobDetails, JobLookup, NewJob, QueueDetails, ScheduleFilter, StoredSchedule};
use crate::access::Right;
use crate::protocol::name::Name;
use crate::protocol::spec::{Idempotency, RequestKind, Spec};
use crate::queue::export::{CensusPage, Fetched, JobKey};
use crate::queue::{JobId, QueueFacts, QueueMemory, State, Stats};

/// A read-only request about queues or their jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Counts of the queues whose names begin with `prefix`, sorted by name.
    Queues {
        /// Prefix of the names.
        prefix: String,
        /// If set, only names that sort after this one are returned.
        after: Option<Name>,
        /// Maximum number of queues to return (up to 1 000).
        limit: u32,
    },
    /// Returns the statistics of one queue.
    Stats {
        /// Name of the queue.
        queue: Name,
    },
    /// Jobs in one state, sorted by when they are due.
    Peek {
        /// The queue.
        queue: Name,
        /// The state.
        state: State,
        /// Number of jobs to skip.
        skip: u32,
        /// Maximum number of jobs to return (up to 100).
        limit: u32,
    },
    /// Returns one job by id.
    Job {
        /// The queue.
        queue: Name,
        /// Id of the job.
        id: JobId,
    },
    /// Checks that the counts match the jobs.
    Audit {
        /// The queue.
        queue: Name,
    },
    /// Returns the details of one job, or its final state if it has ended.
    Lookup {
        /// The queue.
        queue: Name,
        /// Id of the job.
        id: JobId,
        /// Whether to return the full payload instead of a prefix.
        whole: bool,
    },
    /// Returns one page of details for the jobs in a state, in the same order as `Peek`. If the
    /// queue changes between pages, jobs may be missed or returned twice.
    Scan {
        /// The queue.
        queue: Name,
        /// The state.
        state: State,
        /// Empty for the first page; otherwise the `next` value of the previous page.
        cursor: Vec<u8>,
        /// Whether to return full payloads instead of prefixes.
        whole: bool,
    },
    /// Returns the job that will be added when the current job with this id ends.
    Successor {
        /// The queue.
        queue: Name,
        /// The id that the job and its successor share.
        id: JobId,
        /// The backup for which Redis may keep that job.
        backup: Option<u64>,
    },
    /// Returns a queue's settings, fences, and counts of schedules and waiting jobs.
    Details {
        /// Name of the queue.
        queue: Name,
    },
    /// Returns one page of stored schedules.
    Schedules {
        /// The queue.
        queue: Name,
        /// Selects the schedules to return.
        filter: ScheduleFilter,
    },
    /// Like `Lookup`, but matches only the job with this `generation`, a number that distinguishes
    /// jobs that reuse an id.
    #[doc(hidden)]
    Awaited { queue: Name, id: JobId, generation: u64 },
    /// Returns one page of the job list for an export. The list includes every job that stays in
    /// the queue from the first page to the last. With `backup`, Redis lists the jobs that existed
    /// when that backup began.
    #[doc(hidden)]
    Census { queue: Name, cursor: Vec<u8>, with_dead: bool, backup: Option<u64> },
    /// Returns the jobs for `keys` with full payloads, stopping when the reply is full.
    #[doc(hidden)]
    Fetch { queue: Name, keys: Vec<JobKey>, backup: Option<u64> },
    /// Returns the data needed to diagnose a queue, including a sample of the jobs that occupy the
    /// slots of `group`, and the number of dead letters that are at most `lately_ms` old.
    #[doc(hidden)]
    Facts {
        queue: Name,
        #[doc(hidden)]
        group: Option<Name>,
        #[doc(hidden)]
        lately_ms: u64,
    },
    /// Returns the memory usage of up to 1 000 queues. A queue that does not exist reports zero.
    #[doc(hidden)]
    Memory(Vec<Name>),
}

impl Query {
    /// Returns the query's name, required right and retry rule.
    #[inline]
    #[doc(hidden)]
    pub const fn spec(&self) -> Spec {
        const fn read(name: &'static str) -> Spec {
            Spec::new(name, Right::Reader, RequestKind::Look, Idempotency::ReadOnly)
        }
        match self {
            Self::Queues { .. } => read("queue list"),
            Self::Stats { .. } | Self::Memory(_) => read("queue stats"),
            Self::Peek { .. } => read("queue peek"),
            Self::Job { .. } => read("queue job"),
            // An audit is slow because it checks every job.
            Self::Audit { .. } => read("queue audit").slow(),
            Self::Lookup { .. } | Self::Awaited { .. } => read("queue job show"),
            Self::Successor { .. } => read("queue job successor"),
            Self::Details { .. } | Self::Facts { .. } => read("queue details"),
            Self::Schedules { .. } => read("queue schedules"),
            Self::Scan { .. } | Self::Census { .. } | Self::Fetch { .. } => read("queue scan"),
        }
    }

    /// Returns the queue that this query reads, or `None` if it covers several queues.
    pub const fn queue(&self) -> Option<&Name> {
        match self {
            Self::Queues { .. } | Self::Memory(_) => None,
            Self::Stats { queue }
            | Self::Peek { queue, .. }
            | Self::Job { queue, .. }
            | Self::Audit { queue }
            | Self::Lookup { queue, .. }
            | Self::Scan { queue, .. }
            | Self::Successor { queue, .. }
            | Self::Details { queue }
            | Self::Schedules { queue, .. }
            | Self::Awaited { queue, .. }
            | Self::Census { queue, .. }
            | Self::Facts { queue, .. }
            | Self::Fetch { queue, .. } => Some(queue),
        }
    }

    /// Builds the query with which a caller polls for a job to finish. `generation` distinguishes
    /// jobs that reuse an id, and 0 matches any of them.
    #[doc(hidden)]
    pub fn lookup_awaited_job(queue: Name, id: JobId, generation: u64) -> Self {
        if generation == 0 {
            Self::Lookup { queue, id, whole: false }
        } else {
            Self::Awaited { queue, id, generation }
        }
    }
}

/// The result of a query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryResult {
    /// Result of `Queues`.
    Queues {
        /// One page of queues.
        items: Vec<Stats>,
        /// Whether more pages follow.
        more: bool,
    },
    /// Result of `Stats`, or `None` if the queue does not exist.
    Stats(Option<Stats>),
    /// Result of `Peek`.
    Jobs {
        /// One page of jobs.
        items: Vec<JobView>,
        /// Whether more pages follow.
        more: bool,
    },
    /// Result of `Job`, or `None` if the job does not exist.
    Job(Option<JobView>),
    /// Result of `Audit`: a description of each inconsistency that was found.
    Audit(Vec<String>),
    /// Result of `Lookup`.
    Lookup(JobLookup),
    /// Result of `Scan`.
    Scan {
        /// One page of jobs. It may be empty even if more pages follow.
        items: Vec<JobDetails>,
        /// The cursor of the next page, or `None` on the last page.
        next: Option<Vec<u8>>,
    },
    /// Result of `Successor`, or `None` if the job has no successor.
    Successor(Option<Box<NewJob>>),
    /// Result of `Details`, or `None` if the queue does not exist.
    Details(Option<QueueDetails>),
    /// Result of `Schedules`.
    Schedules {
        /// One page of schedules, each with its name.
        items: Vec<(JobId, StoredSchedule)>,
        /// Whether more pages follow.
        more: bool,
    },
    /// Result of `Census`.
    #[doc(hidden)]
    Census(CensusPage),
    /// Result of `Fetch`.
    #[doc(hidden)]
    Fetched(Fetched),
    /// Result of `Facts`, or `None` if the queue does not exist.
    #[doc(hidden)]
    Facts(Option<Box<QueueFacts>>),
    /// Result of `Memory`, in the order in which the queues were requested.
    #[doc(hidden)]
    Memory(Vec<QueueMemory>),
}

/// The public view of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobView {
    /// The job's id.
    pub id: JobId,
    /// The job's current state.
    pub state: State,
    /// The job's priority.
    pub priority: u8,
    /// Number of deliveries so far.
    pub attempts: u32,
    /// Maximum number of deliveries, or 0 for no limit.
    pub max_attempts: u32,
    /// Time since the push.
    pub age_ms: u64,
    /// For a delayed job, the time until it is due (0 if it waits for its group). For a leased job,
    /// the time until the lease ends. For a dead letter, the time since it became one.
    pub time_ms: u64,
    /// The current or last consumer.
    pub consumer: Option<Name>,
    /// The last error messages, oldest first.
    pub errors: Vec<String>,
    /// Why the job became a dead letter, if it is one.
    pub cause: Option<String>,
    /// The job's headers.
    pub headers: Vec<(String, String)>,
    /// The start of the job's payload, at most [`PEEK_BYTES`](crate::queue::PEEK_BYTES) bytes.
    #[serde(with = "crate::queue::bytes")]
    pub payload: Vec<u8>,
    /// Size of the whole payload.
    pub payload_bytes: u32,
}
