//! The errors of lock requests.

use super::cycle::describe_cycle;
use dsync_core::lock::{CycleStep, Delay, Holder, Outcome};
use dsync_core::protocol::name::Name;
use dsync_core::{Code, Fault};

/// An error from a lock request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LockError {
    /// The session has expired or was closed. Its locks are released, now or soon. Open a new
    /// session.
    #[error("the session has ended: its locks are lost")]
    SessionLost,
    /// Someone else holds the lock, and the request does not wait.
    #[error("the lock is held{}", held_by(.holders))]
    WouldBlock {
        /// The current holders of the lock.
        holders: Vec<Holder>,
        /// The delay that keeps the lock from being granted although nobody holds it, if any.
        delay: Option<Delay>,
    },
    /// The lock was not granted before the wait timed out. The request is withdrawn.
    #[error("the lock was not granted in time")]
    Timeout,
    /// Waiting would cause a deadlock. Contains the cycle of waiters.
    #[error("deadlock: {}", describe_cycle(.0))]
    Deadlock(Vec<CycleStep>),
    /// An older request holds the lock, or gets it next.
    #[error("an older request from {by} has priority for the lock {lock}")]
    Wounded {
        /// The name of the contended lock.
        lock: Name,
        /// The owner of the older request.
        by: Name,
    },
    /// The token does not currently hold the lock.
    #[error("the token does not hold the lock{}", held_by_clause(.current))]
    NotHolder {
        /// The current holders.
        current: Vec<Holder>,
    },
    /// The request was withdrawn by its own session.
    #[error("the request was cancelled")]
    Cancelled,
    /// Any other error. Its `effect` tells whether the request may have been executed.
    #[error(transparent)]
    Fault(#[from] Fault),
}

fn held_by(holders: &[Holder]) -> String {
    holders.first().map_or_default(|holder| format!(" by {}", holder.owner))
}

fn held_by_clause(holders: &[Holder]) -> String {
    holders.first().map_or_default(|holder| format!(", which is held by {}", holder.owner))
}

impl LockError {
    /// Converts an unsuccessful or unexpected outcome to an error.
    pub(super) fn from_outcome(outcome: Outcome) -> Self {
        let odd = |text: String| Self::Fault(Fault::new(Code::Internal, text));
        match outcome {
            Outcome::SessionExpired => Self::SessionLost,
            Outcome::WouldBlock { holders, delay } => Self::WouldBlock { holders, delay },
            Outcome::Timeout => Self::Timeout,
            Outcome::Deadlock(cycle) => Self::Deadlock(cycle),
            Outcome::Wounded { lock, by } => Self::Wounded { lock, by },
            Outcome::NotHolder { current } => Self::NotHolder { current },
            Outcome::Cancelled => Self::Cancelled,
            Outcome::LimitReached(text) => Self::Fault(Fault::new(Code::LimitReached, text)),
            Outcome::Invalid(text) => Self::Fault(Fault::new(Code::InvalidArgument, text)),
            Outcome::StaleSeq => {
                odd("the request was repeated after its answer was discarded".into())
            }
            other @ (Outcome::SessionOpened { .. }
            | Outcome::SessionClosed
            | Outcome::Granted(_)
            | Outcome::Queued { .. }
            | Outcome::Released { .. }
            | Outcome::Renewed { .. }
            | Outcome::Converted(_)
            | Outcome::Acknowledged
            | Outcome::TokenRaised { .. }
            | Outcome::Taken { .. }
            | Outcome::Waits { .. }
            | Outcome::Repeated) => odd(format!("unexpected outcome: {other:?}")),
        }
    }
}
