//! Queries, and their results.

use serde::{Deserialize, Serialize};

use super::{JobDetails, JobLookup, QueueDetails, ScheduleFilter, StoredSchedule, Submission};
use crate::access::Right;
use crate::format::{Format, Rule};
use crate::name::Name;
use crate::queue::export::{CensusPage, Fetched, JobKey};
use crate::queue::{JobId, QueueFacts, QueueMemory, State, Stats};
use crate::spec::{Idempotency, RequestKind, Spec};

/// A query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Counts of the queues whose names begin with `prefix`, sorted by name.
    Queues {
        /// Prefix of the names.
        prefix: String,
        /// Names after this one.
        after: Option<Name>,
        /// Maximum number (up to 1 000).
        limit: u32,
    },
    /// One queue.
    Stats {
        /// Its name.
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
        /// Maximum number (up to 100).
        limit: u32,
    },
    /// One job.
    Job {
        /// The queue.
        queue: Name,
        /// Its id.
        id: JobId,
    },
    /// Checks that the counts match the jobs.
    Audit {
        /// The queue.
        queue: Name,
    },
    /// All about one job, also after it has ended.
    Lookup {
        /// The queue.
        queue: Name,
        /// Its id.
        id: JobId,
        /// With the whole payload, not only its start.
        whole: bool,
    },
    /// All about the jobs in one state, page by page, in the order of `Peek`. A page costs the
    /// same wherever it is. If the queue changes meanwhile, jobs may be missed or seen twice.
    Scan {
        /// The queue.
        queue: Name,
        /// The state.
        state: State,
        /// Where the page begins: empty, or the `next` of the page before.
        cursor: Vec<u8>,
        /// With the whole payloads, not only their starts.
        whole: bool,
    },
    /// The job that follows when the one with this id has ended.
    Successor {
        /// The queue.
        queue: Name,
        /// The id of both.
        id: JobId,
    },
    /// What a queue has besides the jobs and the limits.
    Details {
        /// Its name.
        queue: Name,
    },
    /// One page of the records of schedules.
    Schedules {
        /// The queue.
        queue: Name,
        /// Which ones.
        filter: ScheduleFilter,
    },
    /// A `Lookup` that finds only the job or the end of one generation.
    #[doc(hidden)]
    Awaited { queue: Name, id: JobId, generation: u64 },
    /// One page of the list of all jobs, for an export. It has every job that is there from its first page to its last.
    #[doc(hidden)]
    Census { queue: Name, cursor: Vec<u8>, with_dead: bool },
    /// The first of these jobs, whole: as many as fit into an answer.
    #[doc(hidden)]
    Fetch { queue: Name, keys: Vec<JobKey> },
    /// What explains a queue, with the places of one group, and the deaths of so long.
    #[doc(hidden)]
    Facts {
        queue: Name,
        #[doc(hidden)]
        group: Option<Name>,
        #[doc(hidden)]
        lately_ms: u64,
    },
    /// The memory of the first 1 000 of these queues. One that does not exist takes none.
    #[doc(hidden)]
    Memory(Vec<Name>),
}

impl Query {
    /// The description of the query.
    #[inline]
    #[doc(hidden)]
    pub const fn spec(&self) -> Spec {
        const fn read(name: &'static str, since: Format) -> Spec {
            Spec::new(name, Right::Reader, RequestKind::Look, Idempotency::ReadOnly, since)
        }
        match self {
            Self::Queues { .. } => read("queue list", Format::FIRST),
            Self::Stats { .. } => read("queue stats", Format::FIRST),
            Self::Peek { .. } => read("queue peek", Format::FIRST),
            Self::Job { .. } => read("queue job", Format::FIRST),
            // It looks at every job.
            Self::Audit { .. } => read("queue audit", Format::FIRST).slow(),
            Self::Lookup { .. } => read("queue job show", Rule::JobQueries.since()),
            Self::Scan { .. } => read("queue scan", Rule::JobQueries.since()),
            Self::Successor { .. } => read("queue job successor", Rule::JobQueries.since()),
            Self::Details { .. } => read("queue details", Rule::QueueSettings.since()),
            Self::Schedules { .. } => read("queue schedules", Rule::Schedules.since()),
            Self::Facts { .. } => read("queue details", Rule::QueueObstacles.since()),
            Self::Memory(_) => read("queue stats", Rule::TrimHistory.since()),
            Self::Awaited { .. } => read("queue job show", Rule::Generations.since()),
            Self::Census { .. } | Self::Fetch { .. } => {
                read("queue scan", Rule::CompleteExports.since())
            }
        }
    }

    /// The queue that the query is about, if it is only one.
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

    /// What a caller asks who waits for a job; generation 0: for whichever has the id.
    #[doc(hidden)]
    pub fn awaited(queue: Name, id: JobId, generation: u64) -> Self {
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
        /// One page.
        items: Vec<Stats>,
        /// More follow.
        more: bool,
    },
    /// Result of `Stats`; `None`: the queue does not exist.
    Stats(Option<Stats>),
    /// Result of `Jobs`.
    Jobs {
        /// One page.
        items: Vec<JobView>,
        /// More follow.
        more: bool,
    },
    /// Result of `Job`; `None`: the job does not exist.
    Job(Option<JobView>),
    /// Result of `Audit`: the differences as text; empty if there are none.
    Audit(Vec<String>),
    /// Result of `Lookup`.
    Lookup(JobLookup),
    /// Result of `Scan`.
    Scan {
        /// One page. It may be empty though more follow.
        items: Vec<JobDetails>,
        /// The cursor of the next page; `None`: this is the last one.
        next: Option<Vec<u8>>,
    },
    /// Result of `Successor`; `None`: there is none.
    Successor(Option<Box<Submission>>),
    /// Result of `Details`; `None`: the queue does not exist.
    Details(Option<QueueDetails>),
    /// Result of `Schedules`.
    Schedules {
        /// One page, with their names.
        items: Vec<(JobId, StoredSchedule)>,
        /// More follow.
        more: bool,
    },
    /// Result of `Census`.
    #[doc(hidden)]
    Census(CensusPage),
    /// Result of `Fetch`.
    #[doc(hidden)]
    Fetched(Fetched),
    /// Result of `Facts`; `None`: the queue does not exist.
    #[doc(hidden)]
    Facts(Option<Box<QueueFacts>>),
    /// Result of `Memory`, in the order of its queues.
    #[doc(hidden)]
    Memory(Vec<QueueMemory>),
}

/// The public view of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobView {
    /// Its id.
    pub id: JobId,
    /// Its state.
    pub state: State,
    /// Its priority.
    pub priority: u8,
    /// Number of deliveries so far.
    pub attempts: u32,
    /// Maximum number of deliveries; 0: no limit.
    pub max_attempts: u32,
    /// Time since the push.
    pub age_ms: u64,
    /// Delayed: time until it is due, 0 if it waits for its group; leased: time until the lease
    /// ends; dead: time since it moved to the dead letters.
    pub time_ms: u64,
    /// The current or last consumer.
    pub consumer: Option<Name>,
    /// The last error messages, oldest first.
    pub errors: Vec<String>,
    /// Why it is in the dead letters.
    pub cause: Option<String>,
    /// Its headers.
    pub headers: Vec<(String, String)>,
    /// The start of its payload, at most [`PEEK_BYTES`](crate::queue::PEEK_BYTES) bytes.
    #[serde(with = "crate::queue::bytes")]
    pub payload: Vec<u8>,
    /// Size of the whole payload.
    pub payload_bytes: u32,
}
