//! Results of the queries for the details of a job or a queue.

use serde::{Deserialize, Serialize};

use super::{Backoff, Fence, JobView};
use crate::protocol::name::Name;
use crate::queue::Settings;

/// The result of looking up a job by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobLookup {
    /// The queue has no record of this id.
    Unknown,
    /// The job is ready, delayed, leased or dead.
    Present(Box<JobDetails>),
    /// The job was acknowledged or cancelled.
    Ended(JobEnd),
}

/// Detailed information about a job that is still in a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetails {
    /// The fields that a peek returns. Includes the full payload if it was requested.
    pub view: JobView,
    /// The token of the current receipt, if the job is leased.
    pub token: Option<u64>,
    /// Time since the current lease began, if the job is leased.
    pub leased_for_ms: Option<u64>,
    /// The delays between retries.
    pub backoff: Backoff,
    /// The job's full TTL, or 0 if it has none.
    pub ttl_ms: u64,
    /// The remaining TTL, or `None` if the job has no TTL.
    pub ttl_left_ms: Option<u64>,
    /// The due time in milliseconds since 1970, if the job is delayed until an absolute time.
    pub at_ms: Option<u64>,
    /// The group that the job belongs to.
    pub group: Option<Name>,
    /// Whether the job is waiting for another job of its group to finish.
    pub waits_for_group: bool,
    /// The time limit of each delivery, or 0 for no limit.
    pub timeout_ms: u64,
    /// How long the final state and result are kept, or `None` for the queue's default.
    pub retention_ms: Option<u64>,
    /// The progress reported by the current or last consumer.
    pub progress: Option<String>,
    /// Whether the job was cancelled during its current lease.
    pub is_cancelled: bool,
    /// Whether another job with the same id will be added when this one ends.
    pub has_successor: bool,
}

/// The final state of a job that was acknowledged or cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEnd {
    /// Whether the job was cancelled rather than acknowledged.
    pub is_cancelled: bool,
    /// The result that the consumer stored, if any.
    pub result: Option<JobResult>,
    /// Time since the job ended, or `None` if only its id is remembered for the dedup window.
    pub ago_ms: Option<u64>,
    /// Time until this record expires, or `None` if only the job's id is remembered.
    pub kept_ms: Option<u64>,
}

/// The result that a consumer stores for the producer: arbitrary data of at most
/// [`RESULT_MAX`](crate::queue::RESULT_MAX) bytes. Check [`Self::error`] before using it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobResult(#[serde(with = "crate::queue::bytes")] pub Vec<u8>);

/// A queue's settings, fences, and counts of schedules and waiting jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QueueDetails {
    /// The queue's settings, or `None` if it was never configured.
    pub settings: Option<Settings>,
    /// Number of delayed jobs that are waiting for another job of their group.
    pub waiting_for_group: u64,
    /// Number of schedules in the queue.
    pub schedules: u64,
    /// The largest fencing token seen for each fence, sorted by name.
    pub fences: Vec<Fence>,
}
