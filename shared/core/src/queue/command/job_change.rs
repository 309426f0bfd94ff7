//! The changes that can be made to a single job, identified by its id.

use serde::{Deserialize, Serialize};

/// A change to a single job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobChange {
    /// Removes a ready or delayed job. If the job is leased, its lease can no longer be extended,
    /// and the job is removed when the lease ends, unless it is acknowledged first.
    Cancel,
    /// Sets when a ready or delayed job is due. Once due, it is queued last within its priority,
    /// unless it has to wait for its group.
    Reschedule {
        /// The delay from now, or 0 for no delay.
        delay_ms: u64,
        /// An absolute due time in milliseconds since 1970. Overrides `delay_ms`.
        at_ms: Option<u64>,
    },
    /// Takes a leased job from its consumer. The delivery does not count as an attempt.
    ForceRelease {
        /// The reason, which is kept with the errors of the job.
        reason: String,
        /// If set, the job is released only if its current lease has this token.
        token: Option<u64>,
    },
}
