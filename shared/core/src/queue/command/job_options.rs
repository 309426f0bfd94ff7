//! The types of the options of a [`NewJob`](super::NewJob).

use serde::{Deserialize, Serialize};

use crate::protocol::name::Name;

/// Delays before retries: doubled each time, with a jitter of up to a quarter in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// Delay after the first failure, or 0 for no delay.
    pub base_ms: u64,
    /// Maximum delay.
    pub max_ms: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { base_ms: 1_000, max_ms: 3_600_000 }
    }
}

/// What a push does if its id is taken: a job with that id is ready, delayed or leased, or was
/// acknowledged or became a dead letter within the dedup window. A dead letter is never deleted. It
/// is renamed to `ID~dead-NUMBER` when a new job takes its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum IfExists {
    /// Keeps the existing job and ignores the new one.
    #[default]
    Keep,
    /// Like `Keep`, but the client reports an error.
    Refuse,
    /// Replaces the existing job and restarts the delay. If the existing job is leased, it is
    /// replaced when its lease ends for any reason.
    Replace,
    /// Adds the new job when the existing one ends, or immediately if it has already ended. If
    /// several such pushes are pending, the last one replaces the others.
    Again,
}

/// The fencing token of a producer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// Name of the fence. Tokens are compared only within a name; `None` counts as its own name.
    pub name: Option<Name>,
    /// The fencing token of the producer's lock.
    pub token: u64,
}

/// The delivery history of an exported job.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct History {
    /// The last consumer. If `None`, `attempts` and `errors` are ignored.
    pub consumer: Option<Name>,
    /// Number of deliveries so far.
    pub attempts: u32,
    /// The last error messages, oldest first.
    pub errors: Vec<String>,
    /// If set, the job is a dead letter with this cause.
    pub cause: Option<String>,
}

/// A job's membership status in its group, independent of its due time.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The job has not joined its group yet, and will join when it is due.
    Outside,
    /// The job has joined its group.
    Joined,
    /// The job was delivered while a group limit was set, so it gets a slot before new jobs.
    Begun,
}

impl Standing {
    /// Infers the status of a job that was pushed without one. `is_limited` is whether the queue
    /// has a group limit.
    pub const fn infer(is_due: bool, was_delivered: bool, is_limited: bool) -> Self {
        if was_delivered && is_limited {
            Self::Begun
        } else if was_delivered || is_due {
            Self::Joined
        } else {
            Self::Outside
        }
    }
}
