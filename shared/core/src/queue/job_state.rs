//! The state of a job, and its encoding in snapshots.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::State;

/// The state of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub(super) enum JobState {
    /// Ready for delivery. Within a priority, jobs with a smaller `order` are delivered first.
    Ready { order: i64 },
    /// Delayed until `due_ms` (see `due.rs`). `head` is set if the job has returned from a
    /// delivery. Before format 6, such a job then goes to the head of its priority. A suspect
    /// without `head` is held until the leased suspect is settled (see `retries.rs`).
    Delayed { due_ms: u64, head: bool },
    /// Due, but waiting for a slot in its group.
    Waiting,
    /// Leased to a consumer until `until_ms`.
    Leased { token: u64, until_ms: u64 },
    /// A dead letter. `cause` is behind a thin pointer to keep the enum small.
    Dead { since_ms: u64, cause: Arc<String> },
}

impl JobState {
    /// Returns the state that is reported to clients.
    pub(super) const fn state(&self) -> State {
        match self {
            Self::Ready { .. } => State::Ready,
            Self::Delayed { .. } | Self::Waiting => State::Delayed,
            Self::Leased { .. } => State::Leased,
            Self::Dead { .. } => State::Dead,
        }
    }
}

/// The snapshot encoding of [`JobState`], compatible with earlier versions. `Waiting` is encoded as
/// a delay that never ends.
#[derive(Serialize, Deserialize)]
enum Stored {
    Ready(i64),
    Delayed(u64, bool),
    Leased(u64, u64),
    Dead(u64, String),
}

impl From<JobState> for Stored {
    fn from(state: JobState) -> Self {
        match state {
            JobState::Ready { order } => Self::Ready(order),
            JobState::Delayed { due_ms, head } => Self::Delayed(due_ms, head),
            JobState::Waiting => Self::Delayed(u64::MAX, false),
            JobState::Leased { token, until_ms } => Self::Leased(token, until_ms),
            JobState::Dead { since_ms, cause } => Self::Dead(since_ms, Arc::unwrap_or_clone(cause)),
        }
    }
}

impl From<Stored> for JobState {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::Ready(order) => Self::Ready { order },
            Stored::Delayed(u64::MAX, _) => Self::Waiting,
            Stored::Delayed(due_ms, head) => Self::Delayed { due_ms, head },
            Stored::Leased(token, until_ms) => Self::Leased { token, until_ms },
            Stored::Dead(since_ms, cause) => Self::Dead { since_ms, cause: cause.into() },
        }
    }
}
