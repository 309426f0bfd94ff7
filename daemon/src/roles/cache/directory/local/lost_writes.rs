//! Reports changes that are lost or may be lost.

use std::sync::Arc;

use dsync_core::cache::losses::LostKey;
use dsync_core::cache::op::Key;
use dsync_core::cache::view::View;
use dsync_core::doctor::is_probe_name;
use dsync_core::logs::NodeEvent;
use dsync_core::protocol::name::Name;

use crate::roles::cache::shared::{Cache, increment_counter};
use crate::telemetry::wall_ms;

/// A key that a write-back node could change locally, and the version that it was granted.
#[derive(Debug)]
pub(crate) struct UnwrittenKey {
    pub(crate) node: Name,
    pub(crate) key: Key,
    pub(crate) version: u64,
}

impl Cache {
    /// Reports an acknowledged change that will never reach the backing store. If `certain` is
    /// false, it is unknown whether the change was stored.
    pub(crate) fn report_lost_change(&self, key: &Key, version: u64, certain: bool) {
        let shared = &*self.shared;
        if is_probe_name(key.as_str()) {
            return;
        }
        if certain {
            tracing::error!(
                %key,
                version,
                "an acknowledged change is lost: it did not reach the backing store"
            );
        } else {
            tracing::error!(
                %key,
                version,
                "an acknowledged change may be lost: the backing store did not confirm it"
            );
        }
        increment_counter(&shared.counters.lost);
        let key = key.shortened();
        let node = shared.me.node.to_string();
        shared.journal.record_losses(vec![LostKey {
            key,
            version,
            at_ms: wall_ms(),
            node,
            certain,
        }]);
    }

    /// Ends expired sessions of other nodes.
    pub(crate) fn expire_sessions(&self) {
        let view = Arc::clone(&self.shared.active.read().view);
        let me = &self.shared.me;
        // A node knows its own unwritten changes.
        let back = |node: &Name| *node != me.node && view.versions_to_skip_for_node(node) > 0;
        let work = self.shared.home.expire_sessions(self.now(), back);
        self.perform_at_home(work);
    }

    /// Reports the keys that departed nodes may have changed. Call this before adopting `next`.
    pub(crate) fn report_departed(&self, next: &View) {
        let me = &self.shared.me;
        let (view, until) = {
            let active = self.shared.active.read();
            (Arc::clone(&active.view), active.until)
        };
        // The lease counts from when the view was last confirmed in the backing store.
        let unseen_ms = self.now().saturating_sub(until.saturating_sub(me.lease_ms));
        let gone = view.lost_write_back_members(next, me, unseen_ms).map(|member| &member.node);
        // A node that is down may still be a member of the next view, and only be missing in the
        // one after it.
        let back = next.members.iter().filter(|member| member.writes_back && *member != me);
        let all = self.shared.home.end_view(gone, back.map(|member| &member.node));
        self.report_possible_losses(all);
    }

    fn report_possible_losses(&self, mut unwritten: Vec<UnwrittenKey>) {
        unwritten.retain(|one| !is_probe_name(one.key.as_str()) && !one.key.is_long());
        if unwritten.is_empty() {
            return;
        }
        tracing::warn!(
            event = %NodeEvent::ChangesLost,
            keys = unwritten.len(),
            "a node with write-back has failed: its latest acknowledged changes may be lost"
        );
        let at_ms = wall_ms();
        let lost = unwritten.into_iter().map(|UnwrittenKey { node, key, version }| {
            let key = key.shortened();
            let node = node.to_string();
            LostKey { key, version, at_ms, node, certain: false }
        });
        self.shared.journal.record_losses(lost.collect());
    }
}
