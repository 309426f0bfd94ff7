//! The leader's side of the leases. All times are in milliseconds of the leader's own clock.

use std::collections::VecDeque;

use super::lengths::LeaseLengths;
use super::message::{Report, Wish};
use super::with_margin;
use crate::collections::vec_map::VecMap;
use crate::node::RaftId;

/// A node lags if it has not applied an entry this long after the leader did.
pub const LAG_MS: u64 = 50;
/// How long a node gets no lease after it has lagged. Each new lease of a slow node delays writes
/// until the leader notices the lag, so that must not happen often.
pub(super) const PROBATION_MS: u64 = 2_000;

/// What a new leader knows about the leases that earlier leaders may have granted.
#[derive(Debug, Clone, Copy)]
pub struct Inheritance<'a> {
    /// The voters and learners, as of the leader's first entry or later.
    pub members: &'a [RaftId],
    /// When this node applied the last change of the membership, or else when it started.
    pub members_changed_at: u64,
    /// The lease lengths that are recorded in the log.
    pub lengths: &'a LeaseLengths,
}

/// The holders of leases in one term, and the stable index.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Grantor {
    term: u64,
    me: RaftId,
    /// The last entry of this term that the leader has applied.
    applied: u64,
    stable: u64,
    /// Until this time, a node that was removed may have a lease from an earlier leader.
    removed_until: u64,
    holders: VecMap<RaftId, Holder>,
    /// The time and log index of the entries that the leader applied in the last [`LAG_MS`], oldest
    /// first.
    recent: VecDeque<(u64, u64)>,
    /// The last index that the leader applied before those in `recent`.
    overdue: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Holder {
    /// The highest index that the node has reported. A restart may set the node back, but its next
    /// lease is usable only from an index that is at least as high.
    applied: u64,
    /// When the leases that this leader granted to the node expire.
    until: u64,
    /// When the leases that earlier leaders may have granted to the node expire.
    inherited_until: u64,
    /// The incarnation and the number of the node's last request or release.
    last: (u64, u64),
    refused_until: u64,
}

impl Holder {
    fn end(&self) -> u64 {
        self.until.max(self.inherited_until)
    }
}

impl Grantor {
    /// Starts a term. Call this once the leader has applied an entry of the term. `inherited` is
    /// `None` if no lease can ever have been granted.
    pub fn new(term: u64, me: RaftId, inherited: Option<Inheritance<'_>>, now: u64) -> Self {
        let mut holders = VecMap::default();
        let mut removed_until = 0;
        if let Some(Inheritance { members, members_changed_at, lengths }) = inherited {
            for node in members.iter().copied().filter(|node| *node != me) {
                let inherited_until = now + with_margin(lengths.longest_of(node));
                holders.insert(node, Holder { inherited_until, ..Holder::default() });
            }
            removed_until =
                members_changed_at + with_margin(lengths.longest_lease_of_non_members(members));
        }
        let recent = VecDeque::new();
        Self { term, me, applied: 0, stable: 0, removed_until, holders, recent, overdue: 0 }
    }

    /// Returns the Raft term in which this leader grants leases.
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// Records that this node has applied the entry with this term and index.
    pub fn record_applied(&mut self, term: u64, index: u64, now: u64) {
        if term != self.term || index <= self.applied {
            return;
        }
        self.applied = index;
        self.update_overdue(now);
        if self.recent.back().is_some_and(|(at, _)| *at == now) {
            self.recent.pop_back();
        }
        self.recent.push_back((now, index));
    }

    fn update_overdue(&mut self, now: u64) {
        while let Some((_, index)) = self.recent.front().filter(|(at, _)| at + LAG_MS < now) {
            self.overdue = *index;
            self.recent.pop_front();
        }
    }

    /// Records the applied index in another node's reply to an append.
    pub fn record_progress(&mut self, node: RaftId, applied: u64) {
        let holder = self.holders.get_or_default(node);
        holder.applied = holder.applied.max(applied);
    }

    /// Records a node's applied index, and its release if the report is one.
    pub fn record_report(&mut self, report: &Report) {
        if report.sender.node == self.me {
            return;
        }
        let holder = self.holders.get_or_default(report.sender.node);
        holder.applied = holder.applied.max(report.applied);
        let Wish::Release { number, term } = report.wish else { return };
        let id = (report.sender.incarnation, number);
        if id > holder.last {
            (holder.last, holder.until) = (id, 0);
        }
        if term == self.term {
            holder.inherited_until = 0;
        }
    }

    /// Records the sender of a request as a holder for `lease_ms`. Returns false if it must not get
    /// the lease. Otherwise the caller confirms the leadership next.
    pub fn admit(&mut self, report: &Report, lease_ms: u64, now: u64) -> bool {
        let Wish::Lease { number, .. } = report.wish else { return false };
        if report.sender.node == self.me {
            // The stable index never passes the leader's own applied index.
            return true;
        }
        self.record_report(report);
        self.update_overdue(now);
        let holder = self.holders.get_or_default(report.sender.node);
        let id = (report.sender.incarnation, number);
        if id < holder.last {
            return false;
        }
        holder.last = id;
        if holder.applied < self.overdue {
            holder.refused_until = now + PROBATION_MS;
        }
        if now < holder.refused_until {
            return false;
        }
        holder.until = holder.until.max(now + with_margin(lease_ms));
        true
    }

    /// Returns the stable index, which never decreases.
    pub fn stable(&mut self, now: u64) -> u64 {
        if now >= self.removed_until {
            let holders = self.holders.values().filter(|holder| now < holder.end());
            let lowest = holders.map(|holder| holder.applied).fold(self.applied, u64::min);
            self.stable = self.stable.max(lowest);
        }
        self.stable
    }

    /// Returns when the stable index may advance without a further report.
    pub fn next_expiry(&self, now: u64) -> Option<u64> {
        let behind = self.holders.values().filter(|holder| holder.applied < self.applied);
        behind.map(Holder::end).chain([self.removed_until]).filter(|end| *end > now).min()
    }
}
