//! The requests of lock clients and their answers.

use std::fmt;

use dsync_core::lock::Mode;

use super::Us;

/// One lock that was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockSpec {
    /// The name of the lock.
    pub lock: String,
    /// The requested mode.
    pub mode: Mode,
}

/// What a client asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Acquires one lock, or several atomically.
    Acquire(Vec<LockSpec>),
    /// Converts a grant to another mode.
    Convert {
        /// The lock.
        lock: String,
        /// The grant's token.
        token: u64,
        /// The new mode.
        to: Mode,
    },
    /// Releases a grant.
    Release {
        /// The lock.
        lock: String,
        /// The grant's token.
        token: u64,
        /// Whether to release all re-entry levels instead of one.
        all: bool,
    },
    /// Reads the holders and waiters of a lock.
    Get {
        /// The lock.
        lock: String,
    },
}

/// One lock that was granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Granted {
    /// The lock.
    pub lock: String,
    /// The granted mode.
    pub mode: Mode,
    /// The fencing token of the grant.
    pub token: u64,
    /// The owner's re-entry depth.
    pub count: u32,
}

/// A holder as a reader saw it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObservedHolder {
    /// The holder's owner label.
    pub owner: String,
    /// The mode in which the owner holds the lock.
    pub mode: Mode,
    /// The re-entry depth.
    pub count: u32,
}

/// One edge of a reported cycle: `waiter` waits for `lock`, and is blocked by `holder`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edge {
    /// The owner label of the waiter.
    pub waiter: String,
    /// The lock that is waited for.
    pub lock: String,
    /// The label of the owner that holds the lock or is ahead in its queue.
    pub holder: String,
}

/// The answer that a client received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The acquire or conversion was granted with these tokens.
    Granted(Vec<Granted>),
    /// The request was refused because these owners held the lock.
    WouldBlock(Vec<String>),
    /// The wait timed out.
    Timeout,
    /// The request was cancelled, and any grant was released.
    Cancelled,
    /// The request was refused because it would have closed this cycle.
    Deadlock(Vec<Edge>),
    /// The request failed for another reason, or has no answer yet.
    NotGranted,
    /// The request is queued. Recorded only as the answer to a repeated request.
    Waits,
    /// The lock, or one re-entry level of it, was released.
    Released {
        /// The remaining re-entry levels.
        remaining: u32,
    },
    /// The client did not hold the lock that it tried to release or convert.
    NotHolder,
    /// The holders, and the owner labels of the waiters.
    Holders(Vec<ObservedHolder>, Vec<String>),
    /// The answer got lost, and repeating the request did not bring it back.
    Unknown,
}

/// One request of one client, including its retries.
#[derive(Debug, Clone)]
pub struct Op {
    /// The number of the client that sent the request.
    pub client: u32,
    /// The id of the session that the request belongs to.
    pub session: u64,
    /// The request id, which retries reuse.
    pub request: u64,
    /// The owner label. A client uses a new one in each round, so that it identifies the holder.
    pub owner: String,
    /// When the request was first sent.
    pub called: Us,
    /// When the client first learnt that it waits in the queue.
    pub queued: Option<Us>,
    /// When the client first asked to withdraw the request.
    pub withdrawn: Option<Us>,
    /// When the answer arrived, or `None` if it never did.
    pub returned: Option<Us>,
    /// The operation that the client requested.
    pub action: Action,
    /// The first answer that the client received.
    pub answer: Answer,
    /// The answers to repetitions that were sent after the first answer.
    pub again: Vec<Answer>,
}

impl Op {
    /// Returns the grants in the answer.
    pub fn granted(&self) -> &[Granted] {
        if let Answer::Granted(grants) = &self.answer { grants } else { &[] }
    }

    /// Returns the grants that have a new token, which excludes re-entries and downgrades.
    pub fn grants_with_new_token(&self) -> impl Iterator<Item = &Granted> {
        self.granted().iter().filter(|grant| match &self.action {
            Action::Acquire(_) => grant.count == 1,
            // An upgrade gets a new token, while a downgrade keeps the old one.
            Action::Convert { to, .. } => *to == Mode::Exclusive,
            Action::Release { .. } | Action::Get { .. } => false,
        })
    }

    /// Returns the requested locks with their modes.
    pub fn requested_locks(&self) -> impl Iterator<Item = (&str, Mode)> {
        let (group, one) = match &self.action {
            Action::Acquire(wants) => (wants.as_slice(), None),
            Action::Convert { lock, to, .. } => (&[][..], Some((lock.as_str(), *to))),
            Action::Release { .. } | Action::Get { .. } => (&[][..], None),
        };
        group.iter().map(|want| (want.lock.as_str(), want.mode)).chain(one)
    }

    /// Returns whether the request asks for several locks at once.
    pub fn is_group(&self) -> bool {
        matches!(&self.action, Action::Acquire(wants) if wants.len() > 1)
    }

    /// Returns whether the request converts a grant to another mode.
    pub fn is_conversion(&self) -> bool {
        matches!(self.action, Action::Convert { .. })
    }

    /// Returns whether the client received a final refusal.
    pub fn was_refused(&self) -> bool {
        matches!(
            self.answer,
            Answer::WouldBlock(_) | Answer::Timeout | Answer::Cancelled | Answer::Deadlock(_)
        )
    }

    /// Returns when the request ended, or `Us::MAX` if its outcome is unknown.
    pub fn ended_at(&self) -> Us {
        let known = self.returned.filter(|_| self.answer != Answer::Unknown);
        known.unwrap_or(Us::MAX)
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (request {} at {} µs)", self.owner, self.request, self.called)
    }
}

/// Returns whether the two modes conflict, which includes permits that together exceed the limit.
pub fn modes_conflict(a: Mode, b: Mode) -> bool {
    match (a, b) {
        (Mode::Shared, Mode::Shared) => false,
        (Mode::Permits { take: a, of }, Mode::Permits { take: b, .. }) => a + b > of,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_modes_and_permits_within_the_limit_are_compatible() {
        let permits = |take| Mode::Permits { take, of: 3 };
        assert!(
            !modes_conflict(Mode::Shared, Mode::Shared) && !modes_conflict(permits(1), permits(2))
        );
        assert!(modes_conflict(permits(2), permits(2)) && modes_conflict(permits(1), Mode::Shared));
        assert!(
            modes_conflict(Mode::Exclusive, Mode::Shared)
                && modes_conflict(permits(1), Mode::Exclusive)
        );
    }
}
