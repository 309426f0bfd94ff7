//! The fields that jobs and queues have gained since format 3. They are stored separately, so that
//! older snapshots keep their encoding, and a job that uses none of them costs only one pointer.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state::Job;
use super::{JobId, JobResult, NewJob, Settings, StoredSchedule};
use crate::collections::tree::Tree;
use crate::compat::record::Record;
use crate::protocol::name::Name;

/// A job's options, and the state that cancellations, successors and progress reports add to it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, Record)]
#[record(stored)]
pub(crate) struct Extra {
    pub(super) group: Option<Name>,
    pub(super) place: Place,
    pub(super) timeout_ms: u64,
    pub(super) retention_ms: Option<u64>,
    pub(super) progress: Option<String>,
    /// Whether the job was cancelled. If so, it is removed when its lease ends.
    pub(super) is_cancelled: bool,
    /// The job with the same id that is added when this job ends.
    #[serde(with = "crate::migrate::queue::successor")]
    pub(super) successor: Option<Arc<NewJob>>,
    /// Identifies the job to callers that wait for it, or 0 if it was never awaited. A job that
    /// replaces or follows this one inherits the generation, unless this one was cancelled.
    #[serde(skip)]
    #[record(tag = 1, since = 4)]
    pub(super) generation: u64,
    /// Whether the job was replaced while it was leased, or was cancelled together with its
    /// successor. If so, the job is not delivered again, and its result is discarded.
    #[serde(skip)]
    #[record(tag = 2, since = 4)]
    pub(super) is_superseded: bool,
    /// Whether the job was delivered while a group limit was set, and has stayed in its group
    /// since.
    #[serde(skip)]
    #[record(tag = 3, since = 4)]
    pub(super) has_begun: bool,
    /// When the next run of the job's schedule is due. See [`NewJob::retry_for_ms`].
    #[serde(skip)]
    #[record(tag = 4, since = 7)]
    pub(super) retry_until_ms: Option<u64>,
}

/// A job's status in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum Place {
    /// The job has no group, has not joined it yet, or is a dead letter.
    #[default]
    Outside,
    /// The job has joined its group, and is ready, leased, or waiting for a retry.
    Admitted,
    /// The job has joined its group, and waits for a slot with this rank. See `groups.rs`.
    Waiting { rank: u8 },
}

/// The cursor of the scan that admits waiting jobs after the group limit has changed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Readmission {
    /// The last group that was processed. It had no free slot or no waiting job left.
    pub(super) after: Option<Name>,
}

/// The stored final state and result of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(crate) struct StoredEnd {
    pub(super) is_cancelled: bool,
    pub(super) result: Option<Arc<JobResult>>,
    pub(super) at_ms: u64,
    pub(super) until_ms: u64,
    /// The generation of the job that ended, or 0 if it was never awaited.
    #[serde(skip)]
    #[record(tag = 1, since = 4)]
    pub(super) generation: u64,
}

/// The fields that were added to a queue in format 3.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct QueueExtra {
    pub(super) settings: Option<Settings>,
    /// Set while a change of the group limit has not been applied to all groups yet.
    pub(super) readmission: Option<Readmission>,
    pub(super) fences: Tree<Option<Name>, u64>,
    /// The final states of jobs, keyed by `JobId::bits`.
    pub(super) ends: Tree<u128, StoredEnd>,
    pub(super) schedules: Tree<JobId, Arc<StoredSchedule>>,
}

impl Extra {
    /// Returns the extra fields for a new job, or `None` if it needs none.
    pub(super) fn from_options(job: &NewJob) -> Option<Box<Self>> {
        let NewJob { group, timeout_ms, retention_ms, .. } = job;
        (group.is_some() || *timeout_ms > 0 || retention_ms.is_some()).then(|| {
            let group = group.clone();
            let timeout_ms = *timeout_ms;
            let retention_ms = *retention_ms;
            Box::new(Self { group, timeout_ms, retention_ms, ..Self::default() })
        })
    }
}

impl Job {
    pub(super) fn extra_mut(&mut self) -> &mut Extra {
        self.extra.get_or_insert_default()
    }

    /// Returns the job's group and its status in that group.
    pub(super) fn group(&self) -> Option<(&Name, Place)> {
        let extra = self.extra.as_ref()?;
        Some((extra.group.as_ref()?, extra.place))
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.extra.as_ref().is_some_and(|extra| extra.is_cancelled)
    }

    pub(super) fn is_superseded(&self) -> bool {
        self.extra.as_ref().is_some_and(|extra| extra.is_superseded)
    }

    pub(super) fn generation(&self) -> u64 {
        self.extra.as_ref().map_or(0, |extra| extra.generation)
    }

    /// Returns the job's time limit if the current delivery has reached it by `at_ms`.
    pub(super) fn exceeded_limit(&self, at_ms: u64) -> Option<u64> {
        let limit = self.extra.as_ref().map(|extra| extra.timeout_ms).filter(|ms| *ms > 0)?;
        (at_ms >= self.rare.leased_ms?.saturating_add(limit)).then_some(limit)
    }
}
