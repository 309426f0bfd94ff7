//! When the lease of a node that has fallen silent is certainly over.
//!
//! A lease counts from the sending of a heartbeat that found its node in the view. The backing store has a *stamp* for
//! each name, which changes with every heartbeat under that name and never comes back. So if a read finds the node
//! excluded, and a stamp that was first seen a lease ago, that node has no lease and gets none. Nobody needs to wait
//! for it a second time. `model_tests/silence.rs` checks this.

use super::session::with_margin;
use super::store::hash_of;
use super::view::{Member, View};
use crate::name::Name;
use crate::vec_map::VecMap;

/// The stamps of a Raft leader. It knows only its own heartbeats, so all stamps change with its term.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Stamps(VecMap<Name, u64>);

impl Stamps {
    /// Counts a heartbeat, before the view is read for it.
    pub fn note(&mut self, node: &Name) {
        *self.0.get_or_default(node.clone()) += 1;
    }

    /// The stamps of all nodes in a view, after it was read. `term`: in which this node leads now.
    pub fn of(&self, view: &View, term: u64) -> Vec<(Name, u64)> {
        let stamp = |one: &Member| (one.node.clone(), hash_of(0, &(term, self.0.get(&one.node))));
        view.members.iter().chain(&view.silent).map(stamp).collect()
    }
}

/// What a node has seen of the stamps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Silence {
    /// Each with the time when it was first seen.
    stamps: VecMap<Name, (u64, u64)>,
    /// When the leases of excluded runs end. A new run under the same name changes the stamp, but not this.
    ends: VecMap<Member, u64>,
}

impl Silence {
    /// Takes note of a read of the backing store that was answered by `now`, and has found the view of this node.
    pub(super) fn observe(&mut self, now: u64, view: &View, stamps: &[(Name, u64)]) {
        let before = std::mem::take(&mut self.stamps);
        for (node, stamp) in stamps {
            let same = before.get(node).filter(|(known, _)| known == stamp);
            self.stamps.insert(node.clone(), same.copied().unwrap_or((*stamp, now)));
        }
        // A store that has lost data has lost heartbeats.
        for member in view.silent.iter().filter(|_| !view.is_anew()) {
            if let (None, Some(end)) = (self.ends.get(member), self.lease_end(member)) {
                self.ends.insert(member.clone(), end);
            }
        }
    }

    /// Goes on to the next view. In one that was missed, anybody may have got a lease.
    pub(super) fn adopt(&mut self, before: &View, next: &View) {
        let follows = next.epoch == before.epoch + 1 && next.run == before.run && !next.is_anew();
        self.ends.retain(|member, _| follows && next.silent.contains(member));
    }

    /// When the lease of a run ends, unless it has sent a heartbeat since the last read.
    pub(super) fn lease_end(&self, member: &Member) -> Option<u64> {
        self.stamps.get(&member.node).map(|(_, since)| since + with_margin(member.lease_ms))
    }

    /// When no silent run of the view has a lease any more; `None`: the stamps do not tell.
    pub(super) fn over(&self, view: &View) -> Option<u64> {
        view.silent.iter().try_fold(0, |last, member| Some(*self.ends.get(member)?.max(&last)))
    }
}
