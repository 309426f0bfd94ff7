//! Nodes that join without being listed: they are found by their heartbeats in the store.

use std::collections::BTreeSet;

use dsync_core::config::Store;

use super::{RoleService, RunningRole};
use crate::roles::queue::QueueRole;

/// A node that was heard from within this time may still be running.
const RECENTLY_HEARD_MS: u64 = 10_000;

impl RoleService {
    /// Returns the addresses of the nodes found through the store, including this node and nodes
    /// that fell silent recently.
    pub(super) fn discovered_addresses(&self) -> BTreeSet<String> {
        let mut all = match &self.parts().role {
            RunningRole::Queue(QueueRole::Redis(queues)) => queues.addresses(),
            RunningRole::Lock(_)
            | RunningRole::Cache(_)
            | RunningRole::Queue(QueueRole::Raft(_)) => BTreeSet::new(),
        };
        all.extend(self.addresses_with_other_versions());
        all
    }

    /// Returns the addresses of this role's nodes that run another version. A node that missed the
    /// end of an upgrade cannot write heartbeats to Redis, but still sends hellos.
    fn addresses_with_other_versions(&self) -> impl Iterator<Item = String> {
        let parts = self.parts();
        let config = &parts.me.config;
        let known = if config.store == Store::Redis { parts.nodes.list() } else { Vec::new() };
        let lately = known.into_iter().filter(|one| one.heard_ms_ago < RECENTLY_HEARD_MS);
        let others =
            lately.filter(|one| one.role == config.role && one.version != crate::version::get());
        others.map(|one| one.address)
    }
}
