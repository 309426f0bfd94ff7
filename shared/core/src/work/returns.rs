//! Follows the jobs that come back again and again. Among the other jobs of a busy queue, no ratio
//! shows them.

use serde::{Deserialize, Serialize};

use super::activity::Activity;
use super::{Finding, Obstacle, WARN_AFTER_MS, failure};
use crate::queue::{JobId, JobView, State};

/// Maximum number of jobs that are followed in each queue.
const FOLLOWED_MAX: usize = 8;
/// Maximum number of jobs that are reported for each queue.
const REPORTED_MAX: usize = 3;
/// A job is reported from this many returns, and is a warning from this many expired leases.
const PATTERN_MIN: u64 = 3;
/// A job that comes back for other reasons is a warning once it is old, and this many of its returns
/// have not counted against a limit of attempts.
const STUCK_MIN: u64 = 5;
/// A job is old once its age is this multiple of the longest run time in its queue.
const OLD_FACTOR: u64 = 10;

/// A job whose deliveries have ended without finishing it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Returns {
    pub id: JobId,
    /// The deliveries that failed, expired or were released.
    count: u64,
    /// Those of them whose lease expired.
    expired: u64,
    /// The attempt that followed the last expired lease.
    attempt: u32,
}

/// The jobs of a queue that have come back most often, those with the most returns first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReturnLog(Vec<Returns>);

impl ReturnLog {
    /// Records that a consumer has failed or released a job.
    pub(super) fn record(&mut self, id: &JobId) {
        self.add(Returns { id: id.clone(), count: 1, expired: 0, attempt: 0 });
    }

    /// Records that `attempt` follows an expired lease. A job that is released repeats its attempt.
    pub(super) fn record_expiry(&mut self, id: &JobId, attempt: u32) {
        if !self.0.iter().any(|known| known.id == *id && known.attempt == attempt) {
            self.add(Returns { id: id.clone(), count: 1, expired: 1, attempt });
        }
    }

    fn add(&mut self, more: Returns) {
        if let Some(known) = self.0.iter_mut().find(|known| known.id == more.id) {
            known.count += more.count;
            known.expired += more.expired;
            known.attempt = known.attempt.max(more.attempt);
        } else {
            self.0.truncate(FOLLOWED_MAX - 1);
            self.0.push(more);
        }
        self.0.sort_by_key(|one| std::cmp::Reverse((one.expired, one.count)));
    }

    pub(super) fn forget(&mut self, id: &JobId) {
        self.0.retain(|known| known.id != *id);
    }

    /// Adds what another node has observed.
    pub(super) fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|one| self.add(one));
    }
}

impl Activity {
    /// Returns the jobs to pass to [`explain_returns`].
    pub fn returned_jobs(&self) -> impl Iterator<Item = &Returns> {
        self.returns.0.iter().filter(|one| one.count >= PATTERN_MIN).take(REPORTED_MAX)
    }
}

/// Returns the finding for a job that keeps coming back, or `None` if it no longer does.
/// `warn_after_ms` is the queue's own threshold, if it has one.
pub fn explain_returns(
    returns: &Returns,
    job: &JobView,
    activity: &Activity,
    warn_after_ms: Option<u64>,
) -> Option<Finding> {
    let Returns { count, expired, .. } = *returns;
    let is_dead = job.state == State::Dead;
    let loses_workers = expired >= PATTERN_MIN;
    // Dead letters have their own finding, which cannot tell that workers were lost.
    if is_dead && !(loses_workers && job.time_ms < activity.span_ms) {
        return None;
    }
    let usual_ms = activity.tally.longest_run_ms.saturating_mul(OLD_FACTOR);
    let is_old = job.age_ms >= warn_after_ms.unwrap_or(WARN_AFTER_MS.max(usual_ms));
    let obstacle = Obstacle::JobReturns {
        id: job.id.to_string(),
        returns: count,
        expired,
        age_ms: job.age_ms,
        is_dead,
        error: failure::last_error_summary(job)
            .filter(|_| !loses_workers)
            .map(|error| failure::masked_summary(&error)),
    };
    // Retries within a limit are ordinary: the job succeeds, or becomes a dead letter.
    let counted = if job.max_attempts == 0 { 0 } else { job.attempts.into() };
    Some(obstacle.into_finding(loses_workers || count >= counted + STUCK_MIN && is_old))
}
