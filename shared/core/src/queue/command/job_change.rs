//! Changes of one job that is named by its id.

use serde::{Deserialize, Serialize};

/// What to do with a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobChange {
    /// Removes a ready or delayed job. A leased one is no longer extended, and is removed when its
    /// lease ends in any way but by an ack.
    Cancel,
    /// Sets when a ready or delayed job is due. Then it goes to the tail of its priority.
    Reschedule {
        /// The delay from now; 0: none.
        delay_ms: u64,
        /// The instant in milliseconds since 1970, instead of the delay.
        at_ms: Option<u64>,
    },
    /// Takes a leased job from its consumer. The delivery does not count as an attempt.
    ForceRelease {
        /// The reason, which is kept with the errors of the job.
        reason: String,
        /// Only if it is leased with this token.
        token: Option<u64>,
    },
}
