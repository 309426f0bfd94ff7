//! Tracks the memory of a queue's jobs or dead letters, and which of them can be trimmed or
//! deleted.

use std::collections::BTreeSet;

use super::push::DROPPED;
use super::settle::EXPIRED;
use super::state::{Job, JobNo, JobState};
use super::texts::SharedTexts;

/// The memory of a set of jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct JobsMemory {
    /// The total of [`Job::charge`].
    charge: u64,
    pub(super) texts: SharedTexts,
    /// The jobs whose errors can be shortened, and the memory that this would free.
    pub(super) long_errors: Selection<JobNo>,
    /// The jobs that still store a progress report from a delivery that has ended.
    pub(super) old_progress: Selection<JobNo>,
    /// The dead letters whose TTL expired, ordered by when they became dead letters.
    pub(super) expired: Selection<(u64, JobNo)>,
    /// The dead letters that were dropped from a full queue, ordered by when they became dead
    /// letters.
    pub(super) dropped: Selection<(u64, JobNo)>,
}

/// A set of jobs, and the bytes that trimming or deleting them would free.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Selection<K> {
    pub(super) jobs: BTreeSet<K>,
    pub(super) bytes: u64,
}

impl<K: Ord> Selection<K> {
    fn add(&mut self, key: K, bytes: u64) {
        if bytes > 0 && self.jobs.insert(key) {
            self.bytes += bytes;
        }
    }

    fn remove(&mut self, key: &K, bytes: u64) {
        if bytes > 0 && self.jobs.remove(key) {
            self.bytes -= bytes;
        }
    }
}

impl JobsMemory {
    /// Returns the bytes that are freed only when the jobs are removed.
    pub(super) const fn untrimmable(&self) -> u64 {
        self.charge + self.texts.bytes()
    }

    pub(super) const fn trimmable(&self) -> u64 {
        self.long_errors.bytes + self.old_progress.bytes
    }

    pub(super) fn trimmable_count(&self) -> usize {
        self.long_errors.jobs.len() + self.old_progress.jobs.len()
    }

    pub(super) fn add(&mut self, no: JobNo, job: &Job) {
        let charge = job.charge();
        self.charge += charge;
        self.texts.add(job);
        self.long_errors.add(no, job.trimmable_error_bytes());
        self.old_progress.add(no, job.trimmable_progress_bytes());
        if let Some((selection, since_ms)) = self.selection_by_cause(job) {
            selection.add((since_ms, no), charge);
        }
    }

    pub(super) fn remove(&mut self, no: JobNo, job: &Job) {
        let charge = job.charge();
        self.charge = self.charge.saturating_sub(charge);
        self.texts.remove(job);
        self.long_errors.remove(&no, job.trimmable_error_bytes());
        self.old_progress.remove(&no, job.trimmable_progress_bytes());
        if let Some((selection, since_ms)) = self.selection_by_cause(job) {
            selection.remove(&(since_ms, no), charge);
        }
    }

    fn selection_by_cause(&mut self, job: &Job) -> Option<(&mut Selection<(u64, JobNo)>, u64)> {
        let JobState::Dead { since_ms, cause } = &job.state else { return None };
        if cause.as_str() == EXPIRED {
            Some((&mut self.expired, *since_ms))
        } else {
            cause.starts_with(DROPPED).then_some((&mut self.dropped, *since_ms))
        }
    }
}
