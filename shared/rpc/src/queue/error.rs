//! Errors of queues.

use dsync_core::name::Name;
use dsync_core::queue::{JobId, Outcome, Receipt, State};
use dsync_core::{Code, Effect, Fault};

use super::producer::Pushed;

/// Why a request to a queue failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// The queue is full; the text has its limit. The job was not added. Push it again later, with
    /// the same id.
    #[error("{queue}: {limit}")]
    Full {
        /// The queue.
        queue: Name,
        /// The limit, as text.
        limit: String,
    },
    /// The lease was lost: another consumer has or will get the job. Or it is not extended, as the
    /// job was cancelled or is past its time limit. Nothing was done.
    #[error("the lease of {receipt} was lost")]
    Stale {
        /// The delivery.
        receipt: Receipt,
    },
    /// Any other error. `effect` tells whether it may have been executed.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The id is taken, and the job has [`IfExists::Refuse`](super::IfExists). It was not added.
    #[error("{queue}: the job {id} exists, and is {}", .state.as_str())]
    Exists {
        /// The queue.
        queue: Name,
        /// The id.
        id: JobId,
        /// The state of the job that has it.
        state: State,
    },
    /// The queue has seen a larger fencing token: the producer has lost its lock. The job was not
    /// added.
    #[error("{queue}: the fencing token is stale: the queue has seen {largest}")]
    StaleFence {
        /// The queue.
        queue: Name,
        /// The largest token that it has seen.
        largest: u64,
    },
    /// The queue has no job with this id.
    #[error("{queue}: there is no job {id}")]
    NoSuchJob {
        /// The queue.
        queue: Name,
        /// The id.
        id: JobId,
    },
    /// The change is not possible in the state of the job. Nothing was done.
    #[error("{queue}: the job {id} cannot be changed in this way: it is {}", .state.as_str())]
    WrongState {
        /// The queue.
        queue: Name,
        /// The id.
        id: JobId,
        /// Its state.
        state: State,
    },
}

/// Not all of several jobs were pushed.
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

    /// True if nobody knows whether the request was executed.
    pub(super) fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Fault(fault) if fault.effect == Effect::Unknown)
    }

    /// True if a retry may succeed: the cluster cannot be reached, or is unavailable.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Full { .. } => true,
            Self::Stale { .. }
            | Self::Exists { .. }
            | Self::StaleFence { .. }
            | Self::NoSuchJob { .. }
            | Self::WrongState { .. } => false,
            // Also retry errors that an operator must fix.
            Self::Fault(fault) => fault.retryable || fault.code == Code::Unavailable,
        }
    }
}
