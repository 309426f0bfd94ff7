//! Results of the queries that came with format 3.

use serde::{Deserialize, Serialize};

use super::{Backoff, Fence, JobView};
use crate::name::Name;
use crate::queue::Settings;

/// What a queue knows under an id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobLookup {
    /// Nothing.
    Unknown,
    /// The job is ready, delayed, leased or dead.
    Present(Box<JobDetails>),
    /// The job was acknowledged or cancelled.
    Ended(JobEnd),
}

/// All about a job that is in a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDetails {
    /// What a peek shows; with the whole payload, if that was asked for.
    pub view: JobView,
    /// If it is leased: the token of its receipt.
    pub token: Option<u64>,
    /// If it is leased: for how long it has been.
    pub leased_for_ms: Option<u64>,
    /// Its delays before retries.
    pub backoff: Backoff,
    /// Its time to live as it was pushed; 0: none.
    pub ttl_ms: u64,
    /// What is left of that; `None`: it has none.
    pub ttl_left_ms: Option<u64>,
    /// If it is delayed until an instant: that, in milliseconds since 1970.
    pub at_ms: Option<u64>,
    /// Its group.
    pub group: Option<Name>,
    /// It is delayed until another job of its group has ended.
    pub waits_for_group: bool,
    /// The time limit of a delivery; 0: none.
    pub timeout_ms: u64,
    /// How long its end is kept; `None`: as the queue says.
    pub retention_ms: Option<u64>,
    /// What its current or last consumer has reported.
    pub progress: Option<String>,
    /// It is leased, and was cancelled.
    pub is_cancelled: bool,
    /// Another job with its id follows when it has ended.
    pub has_successor: bool,
}

/// How a job has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEnd {
    /// It was cancelled, not acknowledged.
    pub is_cancelled: bool,
    /// Its result.
    pub result: Option<JobResult>,
    /// Time since it ended; `None`: only its id is remembered, for the dedup window.
    pub ago_ms: Option<u64>,
    /// Time until this is forgotten; `None`: as for `ago_ms`.
    pub kept_ms: Option<u64>,
}

/// What a consumer leaves for the producer: any data of at most
/// [`RESULT_MAX`](crate::queue::RESULT_MAX) bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobResult(#[serde(with = "crate::queue::bytes")] pub Vec<u8>);

/// What a queue has besides the jobs and the limits.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct QueueDetails {
    /// Its settings; `None`: it was never given any.
    pub settings: Option<Settings>,
    /// Those of its delayed jobs that wait for another job of their group.
    pub waiting_for_group: u64,
    /// Number of its schedules.
    pub schedules: u64,
    /// The largest token of each name, sorted by name.
    pub fences: Vec<Fence>,
}
