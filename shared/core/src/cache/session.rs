//! Sessions: one lease per pair of home and node, for any number of keys.
//!
//! A node counts its lease from the time it sent the request. The home counts it from the time the
//! request arrived, plus a margin. So a node never reads after its home has expired the session, as
//! long as the rates of their clocks differ by less than the margin.

use super::item::Session;
use crate::collections::vec_map::VecMap;

/// A home adds a margin of the lease divided by this number.
pub const MARGIN_DIVISOR: u64 = 20;

/// Returns the lease plus margin, in milliseconds.
pub const fn with_margin(lease_ms: u64) -> u64 {
    lease_ms + lease_ms.div_ceil(MARGIN_DIVISOR)
}

/// A session as seen by the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeLease {
    session: Session,
    /// When the last acknowledged request was sent.
    confirmed: u64,
    until: u64,
}

impl NodeLease {
    /// Creates the lease of a new session. The lease counts from `sent`, the time at which the node
    /// sent the request for the session.
    pub fn opened(session: Session, sent: u64, lease_ms: u64) -> Self {
        Self { session, confirmed: sent, until: sent + lease_ms }
    }

    /// Extends the lease after a successful renewal that was sent at time `sent`. A late reply to
    /// an older renewal does not shorten the lease.
    pub fn record_renewal(&mut self, sent: u64, lease_ms: u64) {
        self.until = self.until.max(sent + lease_ms);
        self.confirmed = self.confirmed.max(sent);
    }

    /// Returns the session, even if its lease has expired.
    pub fn session_ignoring_expiry(&self) -> Session {
        self.session
    }

    /// Returns when the lease ends.
    pub fn expires_at(&self) -> u64 {
        self.until
    }

    /// Returns until when the rights of this session were certainly exclusive. If the session ended
    /// before its lease, the home may have ended it at any time since the last reply.
    pub fn exclusive_until(&self, now: u64) -> u64 {
        if now < self.until { self.confirmed } else { self.until }
    }

    /// Returns the session, or `None` if its lease has expired.
    pub fn session(&self, now: u64) -> Option<Session> {
        (now < self.until).then_some(self.session)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Opened {
    incarnation: u64,
    session: Session,
    until: u64,
}

/// The result of a request for a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpenResult {
    /// A new session. It ends an earlier session of the same run of the node.
    Opened {
        /// The new session.
        session: Session,
        /// The session that ended.
        ended: Option<Session>,
    },
    /// Another run of the node may still have a session: try again after this many milliseconds.
    Wait(u64),
    /// A newer request of the node has already arrived: this one is ignored.
    Late,
}

/// The sessions of a home, in one epoch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HomeSessions<N> {
    epoch: u64,
    lease_ms: u64,
    open: VecMap<N, Opened>,
    generations: VecMap<N, u64>,
    /// The last request of each node: the run of the node, and the number of the request in that
    /// run.
    asked: VecMap<N, (u64, u64)>,
}

impl<N: Ord + Clone> HomeSessions<N> {
    /// Creates an empty session table for `epoch`.
    pub fn new(epoch: u64, lease_ms: u64) -> Self {
        let (open, generations, asked) = (VecMap::new(), VecMap::new(), VecMap::new());
        Self { epoch, lease_ms, open, generations, asked }
    }

    /// Handles a request for a session. Request numbers increase within a run of the node, and the
    /// node has dropped everything from earlier sessions of this run. So a late request must not
    /// open a session, because it would end a newer one. Another run with the same NODE_ID may be
    /// paused rather than dead, so its lease must expire first.
    pub fn open(&mut self, node: &N, (incarnation, number): (u64, u64), now: u64) -> OpenResult {
        let last = self.asked.get(node).filter(|(run, _)| *run == incarnation);
        if last.is_some_and(|(_, last)| number <= *last) {
            return OpenResult::Late;
        }
        let before = self.open.get(node);
        if let Some(other) = before.filter(|one| one.incarnation != incarnation && now < one.until)
        {
            return OpenResult::Wait(other.until - now);
        }
        let ended = before.map(|one| one.session);
        self.asked.insert(node.clone(), (incarnation, number));
        let generation = self.generations.get_or_default(node.clone());
        *generation += 1;
        let session = Session { epoch: self.epoch, generation: *generation };
        let until = now + with_margin(self.lease_ms);
        self.open.insert(node.clone(), Opened { incarnation, session, until });
        OpenResult::Opened { session, ended }
    }

    /// Renews an open session. Returns false if the session has ended.
    pub fn renew(&mut self, node: &N, session: Session, now: u64) -> bool {
        let until = now + with_margin(self.lease_ms);
        let Some(open) = self.open.get_mut(node) else {
            return false;
        };
        let live = open.session == session && now < open.until;
        if live {
            open.until = until;
        }
        live
    }

    /// Ends a session that its node no longer uses.
    pub fn end(&mut self, node: &N, session: Session) -> bool {
        let open = self.open.get(node).is_some_and(|open| open.session == session);
        if open {
            self.open.remove(node);
        }
        open
    }

    /// Ends and returns all expired sessions.
    pub fn end_expired_sessions(&mut self, now: u64) -> Vec<(N, Session)> {
        let (open, gone): (VecMap<N, Opened>, VecMap<N, Opened>) =
            std::mem::take(&mut self.open).into_iter().partition(|(_, open)| now < open.until);
        self.open = open;
        gone.into_iter().map(|(node, open)| (node, open.session)).collect()
    }

    /// Returns when the next session expires.
    pub fn next_expiry(&self) -> Option<u64> {
        self.open.values().map(|open| open.until).min()
    }

    /// Returns the open session of a node. An expired session counts as open until the home ends
    /// it.
    pub fn live(&self, node: &N) -> Option<Session> {
        self.open.get(node).map(|open| open.session)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LEASE: u64 = 2_000;

    proptest! {
        /// For any timing and delay of renewals, the home never expires a session that the node
        /// still reads with, even if their clock rates differ by up to 4 %.
        #[test]
        fn node_stops_reading_before_the_home_expires_its_session(
            rate in 96_u64..=104,
            beats in prop::collection::vec((0_u64..1_500, 0_u64..1_900), 1..20),
        ) {
            // The node's clock advances by `rate` while the home's advances by 100.
            let of_node = |home: u64| home * rate / 100;
            let mut home = HomeSessions::new(1, LEASE);
            let mut now = 1_000;
            let OpenResult::Opened { session, .. } = home.open(&"n", (7, 1), now) else { panic!("free") };
            let mut node = NodeLease::opened(session, of_node(now), LEASE);
            for (pause, trip) in beats {
                let sent = now + pause;
                now = sent + trip;
                if node.session(of_node(now)).is_some() {
                    prop_assert_eq!(home.live(&"n"), Some(session));
                    prop_assert!(home.end_expired_sessions(now).is_empty());
                }
                home.end_expired_sessions(now);
                if home.renew(&"n", session, now) {
                    node.record_renewal(of_node(sent), LEASE);
                }
            }
        }
    }

    #[test]
    fn restarted_node_waits_for_the_lease_of_its_previous_session() {
        let mut home = HomeSessions::new(3, LEASE);
        let first = Session { epoch: 3, generation: 1 };
        assert_eq!(home.open(&"n", (1, 1), 0), OpenResult::Opened { session: first, ended: None });
        assert_eq!(home.open(&"n", (2, 1), 100), OpenResult::Wait(with_margin(LEASE) - 100));
        let second = Session { epoch: 3, generation: 2 };
        let again = OpenResult::Opened { session: second, ended: Some(first) };
        assert_eq!(home.open(&"n", (1, 1), 100), OpenResult::Late, "a copy that comes late");
        assert_eq!(home.open(&"n", (1, 2), 100), again, "the same run dropped what it had");
        assert_eq!(home.open(&"n", (1, 2), 100), OpenResult::Late, "and ends nothing");
        assert_eq!(home.live(&"n"), Some(second));
        assert!(!home.renew(&"n", first, 100));
        assert_eq!(home.next_expiry(), Some(100 + with_margin(LEASE)));
        assert_eq!(home.end_expired_sessions(100 + with_margin(LEASE)), [("n", second)]);
        assert_eq!(home.live(&"n"), None);
    }
}
