//! The state that every request needs: the current view, the node's own lease, and its sessions
//! with the home nodes.

use std::collections::VecDeque;
use std::sync::Arc;

use dsync_core::cache::item::Session;
use dsync_core::cache::op::Key;
use dsync_core::cache::session::NodeLease;
use dsync_core::cache::view::{Homes, Member, News, View, partition_of, partition_of_text};
use dsync_core::protocol::name::Name;

/// Maximum number of ended sessions that are remembered for reads that accept stale copies.
const ENDED_SESSIONS_MAX: usize = 256;

/// The cache view that this node uses, with its own lease and its sessions. Every request checks
/// this state first.
#[derive(Debug, Default)]
pub(crate) struct ActiveView {
    pub(crate) view: Arc<View>,
    pub(crate) homes: Arc<Homes>,
    /// When the node's own lease for the epoch of the view ends.
    pub(crate) until: u64,
    /// Whether the node may serve as a home node.
    pub(crate) serving: bool,
    /// Whether the node is releasing its cache lines, because the view is changing or it is
    /// stopping.
    pub(crate) closing: bool,
    /// Whether the node is stopping.
    pub(crate) leaving: bool,
    /// Number of sessions that are flushing dirty keys before they end. Meanwhile the node uses
    /// write-through, because a busy node would otherwise never run out of dirty keys.
    pub(crate) flushing_sessions: usize,
    /// The time until which the node reports itself as available. Lease renewals extend it. Unlike
    /// `until`, it is not reset by a view change, which only delays requests.
    available_until: u64,
    /// The store's state as reported in the last heartbeat reply.
    pub(crate) news: Arc<News>,
    /// The session with each member, in the order of `view.members`.
    leases: Vec<Option<NodeLease>>,
    past: VecDeque<(Session, Name, u64)>,
}

impl ActiveView {
    /// Switches to another view and ends all sessions. Otherwise a node that missed two changes, in
    /// which a key moved to another home node and back, could keep wrong copies.
    pub(crate) fn adopt_view(&mut self, view: View, now: u64) {
        for number in 0..self.leases.len() {
            self.end(number, now);
        }
        self.homes = Arc::new(Homes::of(&view));
        self.leases = vec![None; view.members.len()];
        self.view = Arc::new(view);
        (self.until, self.serving, self.closing) = (0, false, self.leaving);
    }

    /// Records when the node's lease in this view expires, and whether it serves as a home.
    pub(crate) fn renew(&mut self, until: u64, serving: bool, now: u64) {
        (self.until, self.serving) = (until, serving);
        if serving || now < self.available_until {
            self.available_until = self.available_until.max(until);
        }
    }

    /// Returns the reason why clients should use another node, or `None` if this node can serve.
    pub(crate) fn unavailable_reason(&self, now: u64) -> Option<&'static str> {
        if self.leaving {
            Some("this node is stopping")
        } else if now < self.available_until {
            None
        } else if now >= self.until {
            Some("this node has no lease, so it serves no keys")
        } else {
            Some(
                "the cache nodes are waiting for the leases of restarted or failed nodes \
                 to expire",
            )
        }
    }

    /// Returns whether every change is in the backing store before it is acknowledged. Once this
    /// node serves in a view that [is anew](View::is_anew), no unknown node can have a lease.
    pub(crate) fn writes_through(&self) -> bool {
        self.view.writes_through() || (self.serving && !self.view.has_write_back())
    }

    /// Returns the index and member record of a key's home node.
    pub(crate) fn home(&self, key: &Key) -> Option<(usize, &Member)> {
        let number = self.homes.get(partition_of(key))?;
        Some((number, self.view.members.get(number)?))
    }

    /// Returns the session under which a key may be read and written now, if any.
    pub(crate) fn session(&self, key: impl AsRef<str>, now: u64) -> Option<Session> {
        if now >= self.until || self.closing {
            return None;
        }
        let number = self.homes.get(partition_of_text(key.as_ref()))?;
        self.leases.get(number)?.as_ref()?.session(now)
    }

    /// Returns the session with a key's home node, even if the lease has expired: it may still be
    /// renewed.
    pub(crate) fn session_ignoring_lease(&self, key: &Key) -> Option<Session> {
        let number = self.homes.get(partition_of(key))?;
        Some(self.leases.get(number)?.as_ref()?.session_ignoring_expiry())
    }

    /// Returns the valid session with the member at index `number`, if any.
    pub(crate) fn session_with_member(&self, number: usize, now: u64) -> Option<Session> {
        self.leases.get(number)?.as_ref()?.session(now)
    }

    /// Returns the remaining milliseconds of the session with a key's home node.
    pub(crate) fn session_remaining_ms(&self, key: &Key, now: u64) -> Option<u64> {
        let number = self.homes.get(partition_of(key))?;
        let lease = self.leases.get(number)?.as_ref()?;
        let until = lease.expires_at().min(self.until);
        (now < until).then(|| until - now)
    }

    /// Records a new session; `sent` is when the request was sent.
    pub(crate) fn record_session(&mut self, number: usize, session: Session, sent: u64, now: u64) {
        if session.epoch != self.view.epoch {
            return;
        }
        self.end(number, now);
        let lease_ms = self.view.members.get(number).map_or(0, |member| member.lease_ms);
        if let Some(lease) = self.leases.get_mut(number) {
            *lease = Some(NodeLease::opened(session, sent, lease_ms));
        }
    }

    /// Records the renewal of a session; `sent` is when the request was sent.
    pub(crate) fn record_renewal(&mut self, number: usize, session: Session, sent: u64) {
        let lease_ms = self.view.members.get(number).map_or(0, |member| member.lease_ms);
        if let Some(Some(lease)) = self.leases.get_mut(number)
            && lease.session_ignoring_expiry() == session
        {
            lease.record_renewal(sent, lease_ms);
        }
    }

    /// Records that a session has ended, as its home node reported.
    pub(crate) fn record_session_end(&mut self, number: usize, session: Session, now: u64) {
        let same = self.leases.get(number).and_then(Option::as_ref);
        if same.is_some_and(|lease| lease.session_ignoring_expiry() == session) {
            self.end(number, now);
        }
    }

    /// Gives up the session with a member before a new one is requested. The home node ends the old
    /// session with that request, and a late renewal must not restore it. Returns false and does
    /// nothing if the node uses another epoch, or is releasing all its cache lines.
    pub(crate) fn give_up_session(&mut self, number: usize, epoch: u64, now: u64) -> bool {
        let may = self.view.epoch == epoch && !self.closing;
        if may {
            self.end(number, now);
        }
        may
    }

    fn end(&mut self, number: usize, now: u64) {
        let Some(lease) = self.leases.get_mut(number).and_then(Option::take) else { return };
        let Some(home) = self.view.members.get(number) else { return };
        // Copies of this session were current as long as both leases were valid.
        let until = lease.exclusive_until(now).min(self.until.max(1));
        self.past.push_back((lease.session_ignoring_expiry(), home.node.clone(), until));
        if self.past.len() > ENDED_SESSIONS_MAX {
            self.past.pop_front();
        }
    }

    /// Returns how long ago a copy from this session was last known to be current, or `None` if the
    /// session is unknown.
    pub(crate) fn copy_age_ms(&self, session: Session, now: u64) -> Option<u64> {
        let of_now =
            self.leases.iter().flatten().filter(|lease| lease.session_ignoring_expiry() == session);
        let until = of_now.map(|lease| lease.expires_at().min(self.until));
        let past = self.past.iter().filter(|(of, _, _)| *of == session).map(|(_, _, until)| *until);
        // Sessions with two home nodes may have the same number. Use the earlier time.
        until.chain(past).min().map(|until| now.saturating_sub(until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_available_from_its_first_takeover_until_its_lease_expires() {
        let mut active = ActiveView::default();
        active.renew(1_000, false, 0);
        assert!(active.unavailable_reason(10).is_some());
        active.renew(1_300, true, 300);
        active.adopt_view(View { epoch: 2, ..View::default() }, 400);
        assert_eq!(active.unavailable_reason(400), None);
        active.renew(1_400, false, 410);
        assert_eq!(
            [1_399, 1_400].map(|now| active.unavailable_reason(now).is_some()),
            [false, true]
        );
    }

    #[test]
    fn late_renewal_does_not_restore_an_abandoned_session() {
        let node = Name::parse("node", "n").unwrap();
        let address = "n:1".to_owned();
        let member = Member { node, incarnation: 1, address, lease_ms: 1_000, writes_back: false };
        let mut active = ActiveView::default();
        active.adopt_view(View { epoch: 3, members: vec![member], ..View::default() }, 0);
        active.until = 10_000;
        let key = Key::parse("key", "k").unwrap();
        let session = Session { epoch: 3, generation: 1 };
        active.record_session(0, session, 100, 110);
        assert_eq!(active.session(&key, 1_000), Some(session));
        active.record_renewal(0, session, 200);
        assert_eq!(active.session(&key, 1_150), Some(session), "a renewal that came in time");
        assert!(!active.give_up_session(0, 2, 1_150), "of another epoch");
        assert_eq!(active.session(&key, 1_150), Some(session));
        assert!(active.give_up_session(0, 3, 1_150));
        active.record_renewal(0, session, 600);
        assert_eq!(active.session(&key, 1_150), None, "and one that came late");
        assert_eq!(active.session_ignoring_lease(&key), None);
        assert_eq!(
            active.copy_age_ms(session, 1_300),
            Some(1_100),
            "current until its home last said so"
        );
        active.closing = true;
        assert!(!active.give_up_session(0, 3, 1_150));
    }
}
