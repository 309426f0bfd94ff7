//! The jobs of a queue, keyed by number. Dead letters are stored separately, so that a purge can
//! remove all other jobs in constant time.

use std::fmt;
use std::ops::Bound;

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::state::{Job, JobNo, JobState};
use super::texts::SharedTexts;
use crate::collections::tree::{Slot, Tree};

/// All jobs of a queue. They are serialized as a single map, ordered by job number.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Jobs {
    live: Tree<JobNo, Job, Job>,
    dead: Tree<JobNo, Job, Job>,
}

/// Jobs are stored inline in the tree's leaves, which saves a pointer and its reference counts.
impl Slot<Self> for Job {
    fn make_mut(&mut self) -> &mut Self {
        self
    }

    fn into_value(self) -> Self {
        self
    }
}

impl Job {
    pub(super) fn is_dead(&self) -> bool {
        matches!(self.state, JobState::Dead { .. })
    }

    pub(super) fn is_leased(&self) -> bool {
        matches!(self.state, JobState::Leased { .. })
    }
}

impl Jobs {
    pub(super) fn len(&self) -> usize {
        self.live.len() + self.dead.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn get(&self, no: JobNo) -> Option<&Job> {
        self.live.get(&no).or_else(|| self.dead.get(&no))
    }

    /// Returns a job for modification. If the change turns the job into a dead letter or back, the
    /// caller must then call [`Self::move_to_matching_tree`].
    pub(crate) fn get_mut(&mut self, no: JobNo) -> Option<&mut Job> {
        if self.dead.contains_key(&no) { self.dead.get_mut(&no) } else { self.live.get_mut(&no) }
    }

    pub(super) fn insert(&mut self, no: JobNo, job: Job) {
        if job.is_dead() {
            self.dead.insert(no, job)
        } else {
            self.live.insert(no, job)
        };
    }

    pub(super) fn remove(&mut self, no: JobNo) -> Option<Job> {
        self.live.remove(&no).or_else(|| self.dead.remove(&no))
    }

    /// Moves a modified job to the tree of live jobs or of dead letters, according to its state.
    pub(super) fn move_to_matching_tree(&mut self, no: JobNo) {
        if let Some(job) = self.remove(no) {
            self.insert(no, job);
        }
    }

    /// Removes and returns all jobs except the dead letters.
    pub(super) fn take_live(&mut self) -> Self {
        Self { live: std::mem::take(&mut self.live), dead: Tree::default() }
    }

    /// Iterates over the jobs in order of their numbers, starting at `from`.
    pub(super) fn range_from(&self, from: Bound<JobNo>) -> impl Iterator<Item = (&JobNo, &Job)> {
        let mut live = self.live.range_from(from.as_ref()).peekable();
        let mut dead = self.dead.range_from(from.as_ref()).peekable();
        std::iter::from_fn(move || match (live.peek(), dead.peek()) {
            (Some((one, _)), Some((other, _))) if other < one => dead.next(),
            (Some(_), _) => live.next(),
            (None, _) => dead.next(),
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&JobNo, &Job)> {
        self.range_from(Bound::Unbounded)
    }

    /// Returns the highest job number.
    pub(super) fn highest_job_number(&self) -> Option<JobNo> {
        let last = |jobs: &Tree<JobNo, Job, Job>| jobs.last_key_value().map(|(no, _)| *no);
        last(&self.live).max(last(&self.dead))
    }

    /// Iterates over all jobs, with the dead letters last.
    pub(super) fn values(&self) -> impl Iterator<Item = &Job> {
        self.live.values().chain(self.dead.values())
    }

    /// Iterates mutably over all jobs. Callers must not change whether a job is dead, because dead
    /// letters are stored separately.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Job> {
        self.live.values_mut().chain(self.dead.values_mut())
    }

    /// Returns whether the dead letters, and whether the live jobs, still share their storage with
    /// `other`.
    #[cfg(test)]
    pub(super) fn is_shared_with(&self, other: &Self) -> (bool, bool) {
        (self.dead.is_shared_with(&other.dead), self.live.is_shared_with(&other.live))
    }
}

impl Serialize for Jobs {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(Some(self.len()))?;
        for (no, job) in self.iter() {
            map.serialize_entry(no, job)?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for Jobs {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(JobsVisitor)
    }
}

/// Shares equal texts while the jobs are read, because the copies might not fit in memory.
struct JobsVisitor;

impl<'de> Visitor<'de> for JobsVisitor {
    type Value = Jobs;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Jobs, A::Error> {
        let mut jobs = Jobs::default();
        let mut texts = SharedTexts::default();
        while let Some((no, mut job)) = map.next_entry()? {
            texts.share(&mut job);
            texts.add(&job);
            // A damaged backup may repeat a number, which must not end up in both trees.
            if job.is_dead() { &mut jobs.live } else { &mut jobs.dead }.remove(&no);
            jobs.insert(no, job);
        }
        Ok(jobs)
    }
}
