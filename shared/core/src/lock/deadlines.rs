//! Deadlines, indexed by time, so that only expired ones are visited.

use std::collections::BTreeSet;

use super::state::TicketId;
use super::{SessionId, Token};
use crate::protocol::name::Name;

/// The kinds of deadline, each with the object that it applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Deadline {
    /// The lease of a session.
    Session(SessionId),
    /// The maximum hold time of a grant.
    Hold(Name, Token),
    /// The grace period of a wounded grant.
    Wound(Name, Token),
    /// The short lease of the waiting requests of a session.
    WaitingLease(SessionId),
    /// The lock delay after a lost grant.
    Delay(Name, Token),
    /// The maximum wait of a ticket.
    Wait(TicketId),
}

impl Deadline {
    /// Returns whether the deadline revokes a grant. Such deadlines are postponed during the grace
    /// period of a new term (T2).
    fn revokes_grant(&self) -> bool {
        match self {
            Self::Session(_) | Self::Hold(..) | Self::Wound(..) | Self::WaitingLease(_) => true,
            Self::Delay(..) | Self::Wait(_) => false,
        }
    }
}

/// All deadlines.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Deadlines {
    takes: BTreeSet<(u64, Deadline)>,
    other: BTreeSet<(u64, Deadline)>,
}

impl Deadlines {
    /// Adds a deadline.
    pub(super) fn add(&mut self, at_ms: u64, due: Deadline) {
        self.index_for_deadline(&due).insert((at_ms, due));
    }

    /// Removes a deadline, if it exists.
    pub(super) fn remove(&mut self, at_ms: u64, due: Deadline) {
        self.index_for_deadline(&due).remove(&(at_ms, due));
    }

    fn index_for_deadline(&mut self, due: &Deadline) -> &mut BTreeSet<(u64, Deadline)> {
        if due.revokes_grant() { &mut self.takes } else { &mut self.other }
    }

    /// Removes and returns the next expired deadline: first those that take grants away, then the
    /// others, each in order of time.
    pub(super) fn pop(&mut self, now_ms: u64, no_expiry_before_ms: u64) -> Option<Deadline> {
        if now_ms >= no_expiry_before_ms
            && let Some(due) = pop_before(&mut self.takes, now_ms)
        {
            return Some(due);
        }
        pop_before(&mut self.other, now_ms)
    }

    /// Returns the cluster time of the earliest deadline.
    pub(super) fn next(&self, no_expiry_before_ms: u64) -> Option<u64> {
        let takes = self.takes.first().map(|(at, _)| (*at).max(no_expiry_before_ms));
        let other = self.other.first().map(|(at, _)| *at);
        takes.into_iter().chain(other).min()
    }
}

fn pop_before(set: &mut BTreeSet<(u64, Deadline)>, now_ms: u64) -> Option<Deadline> {
    if set.first()?.0 > now_ms {
        return None;
    }
    set.pop_first().map(|(_, due)| due)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_term_postpones_only_deadlines_that_revoke_grants() {
        let mut deadlines = Deadlines::default();
        deadlines.add(10, Deadline::Session(SessionId(1)));
        deadlines.add(20, Deadline::Wait(TicketId(1)));
        assert_eq!(deadlines.next(0), Some(10));
        assert_eq!(deadlines.next(50), Some(20));
        assert_eq!(deadlines.pop(30, 50), Some(Deadline::Wait(TicketId(1))));
        assert_eq!(deadlines.pop(49, 50), None);
        assert_eq!(deadlines.pop(50, 50), Some(Deadline::Session(SessionId(1))));
        assert_eq!(deadlines.next(0), None);
    }
}
