//! Determines why the work on a job must stop, without doing any I/O.

use std::fmt;
use std::time::Duration;

use dsync_core::queue::{JobLookup, TIMEOUT_HEADER};

/// Why the work on a job must stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    /// The lease was lost: another consumer may have the job.
    LeaseLost,
    /// The job was cancelled. When the work has stopped, [release](super::JobGuard::release) it:
    /// that removes it, and frees its group.
    Cancelled,
    /// The delivery is past this time limit. When the work has stopped,
    /// [nack](super::JobGuard::nack) it.
    TimeLimit(Duration),
}

/// The time limit of a delivery.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeLimit {
    pub(super) length: Duration,
    /// The time on the boot clock at which the limit expires.
    pub(super) end: Duration,
}

impl TimeLimit {
    /// Reads the time limit from the headers of a job that was delivered at `now`.
    pub(super) fn of(headers: &[(String, String)], now: Duration) -> Option<Self> {
        let (_, value) = headers.iter().find(|(name, _)| name == TIMEOUT_HEADER)?;
        let length = Duration::from_millis(value.parse().ok().filter(|ms| *ms > 0)?);
        Some(Self { length, end: now.saturating_add(length) })
    }
}

impl StopReason {
    /// Returns the stop reason if the lease (which ends at `deadline`) or the time limit has
    /// expired by `now`. If both have, the one that expired first is the reason.
    pub(super) fn from_deadlines(
        now: Duration,
        deadline: Duration,
        limit: Option<TimeLimit>,
    ) -> Option<Self> {
        match limit {
            Some(limit) if limit.end <= now.min(deadline) => Some(Self::TimeLimit(limit.length)),
            Some(_) | None => (deadline <= now).then_some(Self::LeaseLost),
        }
    }

    /// Infers from a lookup of the job why the lease with this token was not extended.
    pub(super) fn from_stale_lookup(found: &JobLookup, token: u64) -> Self {
        match found {
            JobLookup::Present(job) if job.token != Some(token) => Self::LeaseLost,
            JobLookup::Present(job) if job.is_cancelled => Self::Cancelled,
            JobLookup::Present(job) if job.timeout_ms > 0 => {
                Self::TimeLimit(Duration::from_millis(job.timeout_ms))
            }
            JobLookup::Present(_) | JobLookup::Ended(_) | JobLookup::Unknown => Self::LeaseLost,
        }
    }
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LeaseLost => f.write_str("the lease was lost"),
            Self::Cancelled => f.write_str("the job was cancelled"),
            Self::TimeLimit(limit) => {
                write!(f, "the time limit of {} ms was exceeded", limit.as_millis())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_reason_is_the_earlier_of_lease_expiry_and_time_limit() {
        let s = Duration::from_secs;
        let limit = TimeLimit::of(&[(TIMEOUT_HEADER.to_owned(), "5000".to_owned())], s(100));
        let reason = |now, deadline| StopReason::from_deadlines(s(now), s(deadline), limit);
        assert_eq!(reason(104, 130), None);
        assert_eq!(reason(105, 130), Some(StopReason::TimeLimit(s(5))));
        assert_eq!(reason(200, 130), Some(StopReason::TimeLimit(s(5))));
        assert_eq!(reason(200, 103), Some(StopReason::LeaseLost));
        assert!(TimeLimit::of(&[(TIMEOUT_HEADER.to_owned(), "soon".to_owned())], s(0)).is_none());
    }
}
