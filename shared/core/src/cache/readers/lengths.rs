//! The lengths of leases. `CACHE_LEASE_MS` may differ between nodes, and a new leader must know how
//! long to wait for each. So a lease above the default is granted only after its length is logged.

use serde::{Deserialize, Serialize};

use crate::cache::command::Command;
use crate::cache::stream::SenderId;
use crate::collections::vec_map::VecMap;
use crate::node::RaftId;

/// The length of a lease unless `CACHE_LEASE_MS` is set. It is short because a node that dies
/// delays all writes for this long, and because a node loses nothing when its lease ends.
pub const DEFAULT_LEASE_MS: u64 = 500;

/// The nodes that may have longer leases than the default. This is part of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct LeaseLengths(VecMap<RaftId, Length>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Length {
    incarnation: u64,
    lease_ms: u64,
}

impl LeaseLengths {
    /// Records the length for a run of a node, unless that of a later run is known.
    pub fn record(&mut self, SenderId { node, incarnation }: SenderId, lease_ms: u64) {
        if self.0.get(&node).is_some_and(|known| known.incarnation > incarnation) {
            return;
        }
        if lease_ms > DEFAULT_LEASE_MS {
            self.0.insert(node, Length { incarnation, lease_ms });
        } else {
            self.0.remove(&node);
        }
    }

    /// Returns how much of the requested length may be granted now.
    pub fn allowed_lease_ms(&self, holder: SenderId, requested_ms: u64) -> u64 {
        let logged = self.0.get(&holder.node).filter(|it| it.incarnation == holder.incarnation);
        requested_ms.min(logged.map_or(DEFAULT_LEASE_MS, |length| length.lease_ms))
    }

    /// Returns the command that logs the requested length, if that is necessary.
    pub fn command_to_record_length(&self, holder: SenderId, lease_ms: u64) -> Option<Command> {
        let is_needed = match self.0.get(&holder.node) {
            Some(known) => known.incarnation < holder.incarnation,
            None => lease_ms > DEFAULT_LEASE_MS,
        };
        is_needed.then_some(Command::RecordLease { holder, lease_ms })
    }

    /// Returns a command that forgets a node that was removed, once its lease is over. The
    /// membership has not changed for `unchanged_ms`.
    pub fn command_to_forget_removed_node(
        &self,
        members: &[RaftId],
        unchanged_ms: u64,
    ) -> Option<Command> {
        let (node, _) = self
            .0
            .iter()
            .find(|(node, length)| !members.contains(node) && unchanged_ms / 2 > length.lease_ms)?;
        let holder = SenderId { node: *node, incarnation: u64::MAX };
        Some(Command::RecordLease { holder, lease_ms: 0 })
    }

    /// Returns the longest lease that a node may have.
    pub(super) fn longest_of(&self, node: RaftId) -> u64 {
        self.0.get(&node).map_or(DEFAULT_LEASE_MS, |length| length.lease_ms)
    }

    /// Returns the longest lease that a node outside `members` may have.
    pub(super) fn longest_lease_of_non_members(&self, members: &[RaftId]) -> u64 {
        let outside = self.0.iter().filter(|(node, _)| !members.contains(node));
        outside.map(|(_, length)| length.lease_ms).max().unwrap_or(DEFAULT_LEASE_MS)
    }
}
