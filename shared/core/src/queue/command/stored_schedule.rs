//! The stored form of schedules: small records that are updated by compare-and-swap. The stores do
//! not interpret a definition, so that both can share the scheduling logic.

use serde::{Deserialize, Serialize};

use super::NewJob;
use crate::queue::JobId;

/// The stored record of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSchedule {
    /// Identifies this version of the record. The writer picks it at random, so a schedule that was
    /// deleted and added again is not mistaken for the old one.
    pub stamp: u64,
    /// When the scheduler must next process it, in milliseconds since 1970, or `None` for never.
    pub next_ms: Option<u64>,
    /// The encoded definition, which is opaque to the stores.
    #[serde(with = "crate::queue::bytes")]
    pub definition: Vec<u8>,
}

/// Atomically replaces a schedule's record and pushes a job. If the record already has the new
/// stamp, the request is a retry: nothing changes, and the swap is reported as successful.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSwap {
    /// Name of the schedule.
    pub name: JobId,
    /// The stamp that the stored record must have, or `None` if the record must not exist.
    pub expected: Option<u64>,
    /// The new record, or `None` to delete the schedule.
    pub new: Option<StoredSchedule>,
    /// The job to push, if any. If the queue refuses it, the outcome is `LimitReached`.
    pub job: Option<NewJob>,
}

/// Which schedules of a queue to read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleFilter {
    /// The schedule with this name.
    Named(JobId),
    /// All schedules sorted by name, optionally starting after this name.
    After(Option<JobId>),
    /// The schedules that are due by this time, earliest first.
    DueBy(u64),
}
