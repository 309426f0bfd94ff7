//! Remembers what nodes with write-back may have changed, so that a loss can be reported.

use dsync_core::cache::item::Session;
use dsync_core::cache::op::Key;
use dsync_core::protocol::name::Name;

use super::{Home, KeyEntry};
use crate::roles::cache::directory::local::lost_writes::UnwrittenKey;

impl Home {
    /// The keys that a node may change by itself in this session, or in any.
    pub(crate) fn unwritten(&self, node: &Name, session: Option<Session>) -> Vec<UnwrittenKey> {
        let mut all = Vec::new();
        for shard in &*self.shards {
            let keys = shard.lock();
            let given = |(key, entry): (&Key, &KeyEntry)| {
                let version = entry.given_to(node, session)?;
                let node = node.clone();
                Some(UnwrittenKey { node, key: key.clone(), version })
            };
            all.extend(keys.entries.iter().filter_map(given));
        }
        all
    }

    /// Remembers these keys for the members when the view ends, and returns those of nodes that are
    /// gone.
    pub(crate) fn view_ends<'a>(
        &self,
        gone: impl Iterator<Item = &'a Name>,
        there: impl Iterator<Item = &'a Name>,
    ) -> Vec<UnwrittenKey> {
        let mut before = self.before.lock();
        let mut lost = Vec::new();
        for node in gone {
            lost.extend(before.remove(node).unwrap_or_default());
            lost.extend(self.unwritten(node, None));
        }
        let there: Vec<&Name> = there.collect();
        before.retain(|node, _| there.contains(&node));
        drop(before);
        for node in there {
            self.remember(node, None);
        }
        lost
    }

    /// Remembers the keys that a node may have changed, in this session or in any.
    pub(super) fn remember(&self, node: &Name, session: Option<Session>) {
        let now = self.unwritten(node, session);
        if !now.is_empty() {
            self.before.lock().get_or_default(node.clone()).extend(now);
        }
    }

    /// A node uses the current view: its earlier changes are written, or known to be lost.
    pub(crate) fn acts(&self, node: &Name) {
        self.before.lock().remove(node);
    }
}
