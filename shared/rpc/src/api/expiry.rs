//! The expiry in a request's header. [`dsync_core::protocol::expiry`] explains its purpose.

use dsync_core::protocol::error::{Cause, CausedFault};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The time from which a copy of a request must not be executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Expiry {
    /// The request does not expire, or its lifetime has not begun yet.
    #[default]
    Unset,
    /// Milliseconds since the receiver accepted the connection's handshake, on the receiver's
    /// clock. This is the form on the wire.
    OnConnection(u64),
    /// An instant of this process.
    #[serde(skip)]
    At(Instant),
}

impl Expiry {
    /// Converts the expiry of a request that was received on a connection whose handshake this
    /// process accepted at `accepted`.
    #[must_use]
    pub fn received(self, accepted: Instant) -> Self {
        let Self::OnConnection(ms) = self else { return self };
        accepted.checked_add(std::time::Duration::from_millis(ms)).map_or(Self::Unset, Self::At)
    }

    /// Returns the instant at which the request expires in this process, if it has one.
    pub const fn instant(self) -> Option<Instant> {
        if let Self::At(at) = self { Some(at) } else { None }
    }

    /// Returns whether the request has expired.
    pub fn has_passed(self) -> bool {
        self.instant().is_some_and(|at| at <= Instant::now())
    }

    /// Returns the error for a copy that has expired. Only its original sender may retry it,
    /// because nobody else knows whether another copy was executed.
    pub fn fault() -> CausedFault {
        CausedFault::outage(Cause::Expired)
    }
}
