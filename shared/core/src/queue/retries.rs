//! Decides whether and when a job whose delivery has failed is delivered again.
//!
//! A job has the *default attempts* if neither its producer nor its queue has chosen a limit. They
//! are meant to outlast an outage, which makes them too many for a job that kills its worker, and
//! for a scheduled job that the next run supersedes. Two further limits therefore apply to these
//! jobs only. `redis/lua/settle.lua` and `redis/lua/pop.lua` implement the same rules.

use serde::{Deserialize, Serialize};

use super::machine::Step;
use super::state::{Job, JobNo, JobState, Queue};
use super::{DEFAULT_ATTEMPTS, DEFAULT_LEASE_MS, EXPIRED_LEASES_MAX, NewJob, jitter};

/// From this many expired leases in a row, a job is suspected of killing its worker.
///
/// Two can come from ordinary restarts, after which jobs should not wait for each other. Four would
/// be too late for a healthy job that has lost one lease more than the job that kills its worker.
pub(super) const SUSPECT_FROM: u8 = 3;

/// A job's limit of attempts, as both stores keep it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct AttemptLimit(pub(super) u32);

impl AttemptLimit {
    /// The default attempts. A reserved number adds no byte to a job, and this one is too large to
    /// be reached and too irregular to be chosen for "unlimited".
    pub(super) const DEFAULT: Self = Self(0xffff_ff14);

    /// Returns the limit of `job` in a queue that has no default for it.
    pub(super) const fn of(job: &NewJob) -> Self {
        // SQS messages also defer to their queue, but have no limit otherwise.
        let is_default = job.default_attempts && job.max_attempts == DEFAULT_ATTEMPTS;
        if is_default { Self::DEFAULT } else { Self(job.max_attempts) }
    }

    pub(super) const fn is_default(self) -> bool {
        self.0 == Self::DEFAULT.0
    }

    /// Returns the maximum number of deliveries, or 0 if there is no limit.
    pub(super) const fn get(self) -> u32 {
        if self.is_default() { DEFAULT_ATTEMPTS } else { self.0 }
    }
}

/// How a delivery has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The consumer has reported the failure, so the job has not killed it. That includes a
    /// consumer's report of a crashed subprocess or of an exceeded time limit.
    Nacked { pause_ms: u64 },
    /// The lease has ended without a report.
    LeaseExpired,
}

impl Job {
    /// Extends or ends the job's series of expired leases.
    pub(super) const fn count_failure(&mut self, failure: Failure) {
        let counts = matches!(failure, Failure::LeaseExpired) && self.max_attempts.is_default();
        self.expired_leases = if counts { self.expired_leases.saturating_add(1) } else { 0 };
    }

    /// Returns the cause with which a failed job becomes a dead letter, or `None` if it may be
    /// retried at `retry_ms`.
    pub(super) fn cause_to_give_up(&self, retry_ms: u64) -> Option<String> {
        let attempts = self.rare.attempts;
        let failed =
            || format!("failed {attempts} {}", if attempts == 1 { "time" } else { "times" });
        if (1..=attempts).contains(&self.max_attempts.get()) {
            Some(failed())
        } else if self.expired_leases >= EXPIRED_LEASES_MAX {
            Some(format!("its lease expired {EXPIRED_LEASES_MAX} times in a row"))
        } else if self.retry_until_ms().is_some_and(|until| until <= retry_ms) {
            Some(format!("{}, and a retry would fall outside its schedule's interval", failed()))
        } else {
            None
        }
    }

    /// Returns the time from which a scheduled job is no longer retried.
    pub(super) fn retry_until_ms(&self) -> Option<u64> {
        self.extra.as_ref()?.retry_until_ms.filter(|_| self.max_attempts.is_default())
    }

    /// Gives a redriven job all its attempts again.
    pub(super) fn reset_attempts(&mut self) {
        (self.rare.attempts, self.expired_leases) = (0, 0);
        if let Some(extra) = &mut self.extra {
            extra.retry_until_ms = None;
        }
    }

    pub(super) const fn is_suspect(&self) -> bool {
        self.expired_leases >= SUSPECT_FROM
    }

    /// Returns whether the job is delayed only because another suspect was leased.
    pub(super) const fn is_held_suspect(&self) -> bool {
        self.is_suspect() && matches!(self.state, JobState::Delayed { head: false, .. })
    }
}

impl Queue {
    /// Delays a ready suspect if another one is leased, and returns whether it did.
    ///
    /// The jobs that a killed worker held lose their leases together. If they were also delivered
    /// together each time, all of them would become dead letters with the one that is to blame.
    ///
    /// [`Self::resume_next_suspect`] normally ends the delay early. The delay is the fallback for a
    /// resumed suspect that is never leased, for example because it is cancelled.
    pub(super) fn delay_if_second_suspect(&mut self, now: u64, no: JobNo, lease_ms: u64) -> bool {
        if self.order.leased_suspects == 0 {
            return false;
        }
        let Some(job) = self.jobs.get(no).filter(|job| job.is_suspect()) else { return false };
        let due_ms = now.saturating_add(jitter(lease_ms.min(DEFAULT_LEASE_MS), &job.id, 0));
        self.change(no, |job| job.state = JobState::Delayed { due_ms, head: false });
        true
    }

    /// Makes the oldest held suspect ready if job `no`, whose lease is ending, is a suspect.
    pub(super) fn resume_next_suspect(&mut self, step: &mut Step<'_>, no: JobNo) {
        if let Some(next) = self.order.held_suspects.first().copied()
            && self.jobs.get(no).is_some_and(Job::is_suspect)
        {
            // The job was at the head when a pop delayed it, so it has already waited its turn.
            self.requeue_at_head(step, next);
        }
    }
}
