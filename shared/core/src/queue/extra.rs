//! What jobs and queues have since format 3. It is kept apart, so that the snapshots of earlier
//! formats keep their bytes, and a job that uses none of it pays for one pointer.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::state::{Job, JobNo, Queue};
use super::{JobId, JobOptions, JobResult, Settings, StoredSchedule, Submission};
use crate::collections::tree::Tree;
use crate::compat::record::Record;
use crate::protocol::name::Name;

/// The options of a job, and what was done to it by its id.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, Record)]
#[record(stored)]
pub(super) struct Extra {
    pub(super) group: Option<Name>,
    pub(super) place: Place,
    pub(super) timeout_ms: u64,
    pub(super) retention_ms: Option<u64>,
    pub(super) progress: Option<String>,
    /// It is removed when its lease ends.
    pub(super) is_cancelled: bool,
    /// It is added when this job has ended.
    pub(super) successor: Option<Arc<Submission>>,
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
}

/// Where a job stands in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum Place {
    /// It has no group, was never due, or is dead.
    #[default]
    Outside,
    /// The job has joined its group, and is ready, leased, or waiting for a retry.
    Admitted,
    /// The job has joined its group, and waits for a slot with this rank. See `groups.rs`.
    Waiting { rank: u8 },
}

/// Where the search for groups with room goes on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Readmission {
    /// The last group that has no more room, or no waiting jobs.
    pub(super) after: Option<Name>,
}

/// How a job has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(super) struct StoredEnd {
    pub(super) is_cancelled: bool,
    pub(super) result: Option<Arc<JobResult>>,
    pub(super) at_ms: u64,
    pub(super) until_ms: u64,
    /// The generation of the job that ended, or 0 if it was never awaited.
    #[serde(skip)]
    #[record(tag = 1, since = 4)]
    pub(super) generation: u64,
}

/// The same for a queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct QueueExtra {
    pub(super) settings: Option<Settings>,
    /// The limit of groups has changed, and not all of them have been looked at since.
    pub(super) readmission: Option<Readmission>,
    pub(super) fences: Tree<Option<Name>, u64>,
    /// By the bits of their ids.
    pub(super) ends: Tree<u128, StoredEnd>,
    pub(super) schedules: Tree<JobId, Arc<StoredSchedule>>,
}

/// The extra fields of one queue and its jobs, as stored in a format 3 snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Additions {
    queue: QueueExtra,
    /// With the start of its lease.
    jobs: Vec<(JobNo, Option<u64>, Option<Box<Extra>>)>,
}

impl Extra {
    /// `None`: the options need none.
    pub(super) fn of(options: &JobOptions) -> Option<Box<Self>> {
        let JobOptions { group, timeout_ms, retention_ms, .. } = options;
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

    /// Its group, and where it stands there.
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

    /// Its time limit, if its delivery has reached that by this time.
    pub(super) fn exceeded_limit(&self, at_ms: u64) -> Option<u64> {
        let limit = self.extra.as_ref().map(|extra| extra.timeout_ms).filter(|ms| *ms > 0)?;
        (at_ms >= self.rare.leased_ms?.saturating_add(limit)).then_some(limit)
    }
}

impl Additions {
    /// Those of all queues that have some.
    pub(super) fn of(queues: &BTreeMap<Name, Queue>) -> BTreeMap<&Name, Self> {
        let of_queue = |queue: &Queue| {
            let jobs = queue.jobs.iter();
            let jobs = jobs.filter(|(_, job)| job.rare.leased_ms.is_some() || job.extra.is_some());
            let jobs: Vec<_> =
                jobs.map(|(no, job)| (*no, job.rare.leased_ms, job.extra.clone())).collect();
            (!jobs.is_empty() || queue.extra != QueueExtra::default())
                .then(|| Self { queue: queue.extra.clone(), jobs })
        };
        queues.iter().filter_map(|(name, queue)| Some((name, of_queue(queue)?))).collect()
    }

    /// Puts them back, before the indexes are built.
    pub(super) fn restore(self, queue: &mut Queue) {
        queue.extra = self.queue;
        for (no, leased_ms, extra) in self.jobs {
            if let Some(job) = queue.jobs.get_mut(no) {
                job.set_format3_fields(leased_ms, extra);
            }
        }
    }
}
