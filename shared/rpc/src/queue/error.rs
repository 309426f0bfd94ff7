//! Errors of queues.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobId, Outcome, Receipt, State};
use dsync_core::{Code, Effect, Fault};

use super::producer::Pushed;

/// An error from a queue request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// The queue is full; the text has its limit. The job was not added. Push it again later, with
    /// the same id.
    #[error("{queue}: {limit}")]
    Full {
        /// The queue.
        queue: Name,
        /// A description of the limit that was reached.
        limit: String,
    },
    /// The lease was lost, so another consumer may have the job. Also returned if the lease cannot
    /// be extended because the job was cancelled or exceeded its time limit. Nothing was changed.
    #[error("the lease of {receipt} was lost")]
    Stale {
        /// The receipt of the delivery.
        receipt: Receipt,
    },
    /// Any other error. `effect` shows whether the request may have been executed.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// A job with this id exists, and the push used [`IfExists::Refuse`](super::IfExists). The new
    /// job was not added.
    #[error("{queue}: the job {id} exists, and is {}", .state.as_str())]
    Exists {
        /// The queue.
        queue: Name,
        /// The job's id.
        id: JobId,
        /// The state of the existing job.
        state: State,
    },
    /// The queue has seen a larger fencing token: the producer has lost its lock. The job was not
    /// added.
    #[error("{queue}: the fencing token is stale: the queue has seen {largest}")]
    StaleFence {
        /// The queue.
        queue: Name,
        /// The largest token that the queue has seen.
        largest: u64,
    },
    /// The queue has no job with this id.
    #[error("{queue}: there is no job {id}")]
    NoSuchJob {
        /// The queue.
        queue: Name,
        /// The job's id.
        id: JobId,
    },
    /// The change is not possible in the state of the job. Nothing was done.
    #[error("{queue}: this operation is not allowed while the job {id} is {}", .state.as_str())]
    WrongState {
        /// The queue.
        queue: Name,
        /// The job's id.
        id: JobId,
        /// The job's current state.
        state: State,
    },
    /// The job is done, but its result could not be stored, for example because it is too large.
    #[error("{queue}: job {id} is done, but has no result: {reason}")]
    ResultNotKept {
        /// The queue.
        queue: Name,
        /// The job's id.
        id: JobId,
        /// Why the result was not stored.
        reason: String,
    },
    /// A [drain](super::Consumer::drain) has ended, but some of its jobs have not succeeded.
    #[error("jobs have failed: {dead} moved to dead letters, {retrying} will be retried")]
    JobsFailed {
        /// The number of jobs that became dead letters.
        dead: u64,
        /// The number of jobs that failed and await a retry.
        retrying: u64,
    },
}

/// An error from pushing several jobs, with the results that are known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{error} (after {} jobs were pushed)", .pushed.iter().filter(|one| !one.status.is_refusal()).count())]
pub struct PushAllError {
    /// Results of the first jobs. If the effect of the error is unknown, the next ones may have
    /// been pushed too: it is safe to push them again, because they have ids.
    pub pushed: Vec<Pushed>,
    /// The error.
    pub error: QueueError,
}

impl QueueError {
    /// Converts an unsuccessful or unexpected outcome.
    pub(super) fn of(outcome: Outcome) -> Self {
        Self::Fault(match outcome.into_result() {
            Ok(other) => Fault::new(Code::Internal, format!("unexpected outcome: {other:?}")),
            Err(fault) => fault,
        })
    }

    /// Returns whether it is unknown if the request was executed.
    pub(super) fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Fault(fault) if fault.effect == Effect::Unknown)
    }

    /// Returns true if a retry may succeed: for example, the queue is full or the cluster is
    /// unavailable.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Full { .. } => true,
            Self::Stale { .. }
            | Self::Exists { .. }
            | Self::StaleFence { .. }
            | Self::NoSuchJob { .. }
            | Self::WrongState { .. }
            | Self::ResultNotKept { .. }
            | Self::JobsFailed { .. } => false,
            // Also retry errors that an operator must fix.
            Self::Fault(fault) => fault.retryable || fault.code == Code::Unavailable,
        }
    }
}
