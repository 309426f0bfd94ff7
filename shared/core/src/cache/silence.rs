//! Determines when the lease of a node that has stopped sending heartbeats has certainly expired.
//!
//! A lease starts when a node sends a heartbeat that finds it in the view. The backing store keeps
//! a *stamp* for each node name, which changes with every heartbeat and never repeats. If a read
//! shows that a node is excluded and that its stamp has not changed for the length of a lease, the
//! node has no lease and cannot get one. The others then need not wait for a second lease period.
//! `model_tests/silence.rs` checks this.

use super::session::with_margin;
use super::store::hash_of;
use super::view::{Member, View};
use crate::collections::vec_map::VecMap;
use crate::protocol::name::Name;

/// Heartbeat counters from which a Raft leader derives stamps. A leader only knows the heartbeats
/// that it received itself, so all stamps change with the term.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Stamps(VecMap<Name, u64>);

impl Stamps {
    /// Counts a heartbeat from `node`. Call this before reading the view for the reply.
    pub fn record_heartbeat(&mut self, node: &Name) {
        *self.0.get_or_default(node.clone()) += 1;
    }

    /// Returns the stamps of all nodes in `view`, which must have been read first. `term` is this
    /// leader's current term.
    pub fn stamps_of_nodes_in_view(&self, view: &View, term: u64) -> Vec<(Name, u64)> {
        let stamp = |one: &Member| (one.node.clone(), hash_of(0, &(term, self.0.get(&one.node))));
        view.members.iter().chain(&view.silent).map(stamp).collect()
    }
}

/// Tracks the heartbeat stamps of other nodes to determine when their leases expire.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Silence {
    /// Each node's latest stamp, and the time when that stamp was first seen.
    stamps: VecMap<Name, (u64, u64)>,
    /// When the lease of each excluded member expires. A restart under the same name changes the
    /// node's stamp, but not this time.
    ends: VecMap<Member, u64>,
}

impl Silence {
    /// Records the stamps from a read of the backing store. The read must have completed by `now`
    /// and have returned this node's current `view`.
    pub(super) fn observe(&mut self, now: u64, view: &View, stamps: &[(Name, u64)]) {
        let before = std::mem::take(&mut self.stamps);
        for (node, stamp) in stamps {
            let same = before.get(node).filter(|(known, _)| known == stamp);
            self.stamps.insert(node.clone(), same.copied().unwrap_or((*stamp, now)));
        }
        // If the store has lost data, it has also lost heartbeats, so its stamps prove nothing.
        for member in view.silent.iter().filter(|_| !view.is_anew()) {
            if let (None, Some(end)) = (self.ends.get(member), self.lease_end(member)) {
                self.ends.insert(member.clone(), end);
            }
        }
    }

    /// Switches to the view `next`. Forgets the known lease ends if a view was missed, because any
    /// node may have obtained a lease in it.
    pub(super) fn switch_view(&mut self, before: &View, next: &View) {
        let follows = next.epoch == before.epoch + 1 && next.run == before.run && !next.is_anew();
        self.ends.retain(|member, _| follows && next.silent.contains(member));
    }

    /// Returns when the lease of `member` expires, unless it sent a heartbeat since the last read.
    pub(super) fn lease_end(&self, member: &Member) -> Option<u64> {
        self.stamps.get(&member.node).map(|(_, since)| since + with_margin(member.lease_ms))
    }

    /// Returns when the leases of all silent members of `view` have expired, or `None` if unknown.
    pub(super) fn last_lease_end(&self, view: &View) -> Option<u64> {
        view.silent.iter().try_fold(0, |last, member| Some(*self.ends.get(member)?.max(&last)))
    }
}
