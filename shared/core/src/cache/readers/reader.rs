//! A node's side of its lease. All times are in milliseconds of a clock that keeps running while
//! the process is paused.

use super::message::{Report, ReportReply, Time, Wish};
use super::with_margin;
use crate::cache::stream::SenderId;

/// Returns the time between two requests for a lease. A node that lags learns it from a reply, so
/// the interval does not grow with the lease.
pub fn renewal_interval_ms(lease_ms: u64) -> u64 {
    (lease_ms / 5).min(100)
}

/// The lease of one run of a node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Reader {
    sender: SenderId,
    /// The number of the last request or release.
    number: u64,
    /// The number of the last release.
    released: u64,
    /// The highest Raft term that the node has seen in a reply from a leader.
    term: u64,
    /// The last lease that became usable. It may have ended.
    usable: Option<Lease>,
    /// A lease whose index is not applied yet.
    pending: Option<Lease>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Lease {
    index: u64,
    sent_at: u64,
    until: u64,
    time: Time,
}

/// Identifies the request that a reply belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SentRequest {
    number: u64,
    at: u64,
}

impl Reader {
    /// Creates a reader without a lease.
    pub const fn new(sender: SenderId) -> Self {
        Self { sender, number: 0, released: 0, term: 0, usable: None, pending: None }
    }

    /// Returns a request for a lease, which must be sent no earlier than `now`.
    pub const fn request_lease(
        &mut self,
        applied: u64,
        lease_ms: u64,
        now: u64,
    ) -> (Report, SentRequest) {
        self.number += 1;
        let wish = Wish::Lease { number: self.number, lease_ms };
        (
            Report { sender: self.sender, applied, wish },
            SentRequest { number: self.number, at: now },
        )
    }

    /// Gives up the lease, and returns the report that tells the leader.
    pub fn release(&mut self, applied: u64, now: u64) -> Report {
        self.number += 1;
        (self.released, self.pending) = (self.number, None);
        if let Some(lease) = &mut self.usable {
            lease.until = lease.until.min(now);
        }
        let wish = Wish::Release { number: self.number, term: self.term };
        Report { sender: self.sender, applied, wish }
    }

    /// Returns the report that asks the leader to reply once `awaited` is stable.
    pub const fn stable_index_request(&self, applied: u64, awaited: u64) -> Report {
        Report { sender: self.sender, applied, wish: Wish::Stable(awaited) }
    }

    /// Handles a reply. `request` is set if it answers a request for a lease.
    pub fn record_reply(&mut self, request: Option<SentRequest>, reply: &ReportReply) {
        self.term = self.term.max(reply.term);
        if let (Some(request), Some(grant)) = (request, reply.grant)
            && request.number > self.released
        {
            let until = request.at.saturating_add(grant.lease_ms);
            let lease = Lease { index: grant.index, sent_at: request.at, until, time: grant.time };
            self.pending = Some(lease);
        }
    }

    /// Records the node's applied index, which may make a lease usable.
    pub fn record_applied(&mut self, applied: u64) {
        self.usable = self.pending.take_if(|lease| lease.index <= applied).or(self.usable);
    }

    /// Returns an upper bound of the leader's time if the node may read its replica. Call this
    /// before looking into the replica.
    pub fn lease_time(&self, now: u64) -> Option<Time> {
        self.lease_left(now).and_then(|_| self.leader_time_upper_bound(now))
    }

    /// Returns for how much longer the node may read its replica.
    pub fn lease_left(&self, now: u64) -> Option<u64> {
        let lease = self.usable.filter(|lease| now < lease.until)?;
        Some(lease.until - now)
    }

    /// Returns how long ago the replica was last known to be current, and an upper bound of the
    /// leader's time.
    pub fn staleness(&self, now: u64) -> Option<(u64, Time)> {
        Some((now.saturating_sub(self.usable?.until), self.leader_time_upper_bound(now)?))
    }

    fn leader_time_upper_bound(&self, now: u64) -> Option<Time> {
        let lease = self.usable?;
        Some(lease.time.advanced_by(with_margin(now.saturating_sub(lease.sent_at))))
    }
}
