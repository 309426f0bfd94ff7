//! Nodes that join without being listed: they are found by their heartbeats in the store.

use std::collections::BTreeSet;

use dsync_core::config::Store;

use super::{RoleService, RunningRole};
use crate::roles::queue::QueueRole;

/// A node that was heard this long ago may still run.
const LATELY_MS: u64 = 10_000;

impl RoleService {
    /// Their addresses, including this node and nodes that fell silent recently.
    pub(super) fn beside(&self) -> BTreeSet<String> {
        let mut all = match &self.parts().role {
            RunningRole::Queue(QueueRole::Redis(queues)) => queues.addresses(),
            RunningRole::Cache(role) => role.addresses(),
            RunningRole::Lock(_) | RunningRole::Queue(QueueRole::Raft(_)) => BTreeSet::new(),
        };
        all.extend(self.of_other_versions());
        all
    }

    /// Nodes of this role with another version. One that has missed the end of an upgrade can write
    /// no heartbeat to Redis, but it still greets its peers.
    fn of_other_versions(&self) -> impl Iterator<Item = String> {
        let parts = self.parts();
        let config = &parts.me.config;
        let known = if config.store == Store::Redis { parts.nodes.list() } else { Vec::new() };
        let lately = known.into_iter().filter(|one| one.heard_ms_ago < LATELY_MS);
        let others =
            lately.filter(|one| one.role == config.role && one.version != crate::version::get());
        others.map(|one| one.address)
    }
}
