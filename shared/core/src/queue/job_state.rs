//! The state of a job, and how snapshots have it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::State;

/// The state of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub(super) enum JobState {
    /// Ready, at this position of its priority; smaller ones are delivered first.
    Ready { order: i64 },
    /// Delayed until this time, see `due.rs`; `head`: then it goes to the head, as after a failure.
    Delayed { due_ms: u64, head: bool },
    /// Due, but without a place in its group.
    Waiting,
    /// Leased with this token until this time.
    Leased { token: u64, until_ms: u64 },
    /// Dead since this time, for this reason; behind one pointer, so that the other states stay small.
    Dead { since_ms: u64, cause: Arc<String> },
}

impl JobState {
    /// What callers are told.
    pub(super) const fn state(&self) -> State {
        match self {
            Self::Ready { .. } => State::Ready,
            Self::Delayed { .. } | Self::Waiting => State::Delayed,
            Self::Leased { .. } => State::Leased,
            Self::Dead { .. } => State::Dead,
        }
    }
}

/// The released form, in which a job that waits for its group is never due.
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
