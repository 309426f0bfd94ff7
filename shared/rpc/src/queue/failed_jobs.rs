//! Tracks which jobs of a drain have failed.

use std::collections::BTreeMap;

use dsync_core::protocol::name::Name;
use dsync_core::queue::JobId;

use super::error::QueueError;
use super::guard::Delivered;

/// What became of a job at the end of one delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// The job is done or cancelled.
    Finished,
    /// The job was returned to the queue without using an attempt.
    Returned,
    /// The job will be delivered again, because it failed or its outcome was not confirmed.
    Retrying,
    /// The job became a dead letter.
    Dead,
}

/// The jobs of one drain that have failed, and have not succeeded since.
#[derive(Debug, Default)]
pub struct FailedJobs {
    dead: u64,
    /// The token and the fate of the latest delivery of each job that has ever failed.
    latest: BTreeMap<(Name, JobId), (u64, Fate)>,
}

impl FailedJobs {
    /// Records the end of a delivery. The order does not matter, because a retry may end before the
    /// failure that caused it is confirmed.
    pub fn record(&mut self, job: &Delivered, fate: Fate) {
        let is_first = job.attempt() == 1 && job.last_error().is_none();
        if fate == Fate::Returned || fate == Fate::Finished && is_first {
            return;
        }
        self.dead += u64::from(fate == Fate::Dead);
        let this = (job.receipt().token, fate);
        let latest = self.latest.entry((job.queue().clone(), job.id().clone())).or_insert(this);
        if latest.0 < this.0 {
            *latest = this;
        }
    }

    /// Returns the result of the drain.
    ///
    /// # Errors
    /// Returns `JobsFailed` if a job has become a dead letter or awaits a retry.
    pub fn check(&self) -> Result<(), QueueError> {
        let retrying = self.latest.values().map(|(_, fate)| u64::from(*fate == Fate::Retrying));
        match (self.dead, retrying.sum()) {
            (0, 0) => Ok(()),
            (dead, retrying) => Err(QueueError::JobsFailed { dead, retrying }),
        }
    }
}
