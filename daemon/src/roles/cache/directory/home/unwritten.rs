//! Tracks the keys that write-back nodes may have changed, so that lost changes can be reported.

use dsync_core::cache::item::Session;
use dsync_core::cache::op::Key;
use dsync_core::protocol::name::Name;

use super::{Home, KeyEntry};
use crate::roles::cache::directory::local::lost_writes::UnwrittenKey;

impl Home {
    /// Returns the keys that a node may change locally in `session`, or in any session if `None`.
    pub(crate) fn unwritten_keys(
        &self,
        node: &Name,
        session: Option<Session>,
    ) -> Vec<UnwrittenKey> {
        let mut all = Vec::new();
        for shard in &*self.shards {
            let keys = shard.lock();
            let given = |(key, entry): (&Key, &KeyEntry)| {
                let version = entry.version_granted_to(node, session)?;
                let node = node.clone();
                Some(UnwrittenKey { node, key: key.clone(), version })
            };
            all.extend(keys.entries.iter().filter_map(given));
        }
        all
    }

    /// Handles the end of a view. Returns the possibly unwritten keys of the nodes in `gone`, and
    /// remembers those of the nodes in `there`.
    pub(crate) fn end_view<'a>(
        &self,
        gone: impl Iterator<Item = &'a Name>,
        there: impl Iterator<Item = &'a Name>,
    ) -> Vec<UnwrittenKey> {
        let mut before = self.before.lock();
        let mut lost = Vec::new();
        for node in gone {
            lost.extend(before.remove(node).unwrap_or_default());
            lost.extend(self.unwritten_keys(node, None));
        }
        let there: Vec<&Name> = there.collect();
        before.retain(|node, _| there.contains(&node));
        drop(before);
        for node in there {
            self.remember_unwritten_keys(node, None);
        }
        lost
    }

    /// Remembers the keys that a node may have changed, in this session or in any.
    pub(super) fn remember_unwritten_keys(&self, node: &Name, session: Option<Session>) {
        let now = self.unwritten_keys(node, session);
        if !now.is_empty() {
            self.before.lock().get_or_default(node.clone()).extend(now);
        }
    }

    /// Forgets a node's possibly unwritten keys. Call this once the node uses the current view,
    /// because its earlier changes are then written or known to be lost.
    pub(crate) fn forget_unwritten_keys(&self, node: &Name) {
        self.before.lock().remove(node);
    }
}
