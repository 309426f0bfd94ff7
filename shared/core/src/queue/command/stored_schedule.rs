//! Schedules as the stores know them: small records that are changed by compare-and-swap. What a
//! definition means is decided above the stores, once for both.

use serde::{Deserialize, Serialize};

use super::Submission;
use crate::queue::JobId;

/// The record of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSchedule {
    /// Identifies this version of the record. The writer draws it at random, so a schedule that was
    /// deleted and added again is not taken for the old one.
    pub stamp: u64,
    /// When it needs attention next, in milliseconds since 1970; `None`: never.
    pub next_ms: Option<u64>,
    /// Its definition, which the stores do not read.
    #[serde(with = "crate::queue::bytes")]
    pub definition: Vec<u8>,
}

/// Replaces the record of a schedule and pushes a job, both or neither. If the record already has
/// the new stamp, this is a repetition: nothing changes, and it counts as swapped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSwap {
    /// Name of the schedule.
    pub name: JobId,
    /// The stamp that its record must have; `None`: it must not exist.
    pub expected: Option<u64>,
    /// The new record; `None` deletes it.
    pub new: Option<StoredSchedule>,
    /// The job. If the queue refuses it, the outcome is `LimitReached`.
    pub job: Option<Submission>,
}

/// Which schedules of a queue to read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleFilter {
    /// The one with this name.
    Named(JobId),
    /// All, or those after this name, sorted by name.
    After(Option<JobId>),
    /// Those that need attention by this time, the earliest first.
    DueBy(u64),
}
