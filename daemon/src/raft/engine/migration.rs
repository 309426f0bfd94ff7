//! Raises a format that this version can replay but does not serve.
//!
//! Until then the group replicates and votes as usual, but its leader does not act as one: it
//! proposes nothing else, and answers no read. So the log has only old entries before the entry
//! that raises the format, and only new ones after it.
//!
//! The leader does not wait for absent members. Old programs are refused in the handshake, so its
//! election has shown that a majority runs this version, and that the others can commit nothing.

use std::time::Duration;

use dsync_core::migrate::{Replay, waiting_message};

use super::Core;
use crate::raft::state::replica::{Kind, encode};

/// How often a node with an old format checks whether it leads.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

impl Core {
    /// Returns whether the applied state has a format that this version serves.
    pub fn has_served_format(&self) -> bool {
        self.inner.shared.migration.is_done()
    }

    /// Returns whether the active format is served, and can store the length of outages.
    pub(super) fn stores_downtime(&self) -> bool {
        self.has_served_format() && self.format().has(Replay::Downtime)
    }

    /// Returns whether this node belongs to a cluster whose format must still be raised.
    fn has_old_format(&self) -> bool {
        self.transport().cluster().is_some() && self.format() < self.inner.shared.migration.target
    }

    /// Returns once the format is served, and raises it whenever this node leads until then.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn raise_old_format(&self) {
        while !self.has_served_format() {
            if self.has_old_format() && self.inner.leader_time().is_some() {
                let entry = encode(Kind::Format, &self.inner.shared.migration.target);
                if let Err(error) = async { self.append(entry?, false, None).await }.await {
                    tracing::debug!(%error, "the format is not raised yet");
                }
            }
            if !self.has_served_format() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Records which peers run an older version, and logs what this node waits for if that has
    /// changed. Called after each discovery round.
    pub(crate) fn record_outdated_peers(&self, outdated: &[String]) {
        // A node that hears a leader only has to receive the log.
        let is_waiting = self.has_old_format() && !self.hears_leader();
        let reason = is_waiting.then(|| waiting_message(self.format(), outdated));
        let mut known = self.inner.shared.migration.waiting_reason.lock();
        match reason.as_ref().filter(|_| *known != reason) {
            Some(why) if outdated.is_empty() => tracing::info!("{why}"),
            Some(why) => tracing::warn!("{why}"),
            None => {}
        }
        *known = reason;
    }

    /// Returns why the format has not been raised yet, if this node waits for others.
    pub fn old_format_reason(&self) -> Option<String> {
        let reason = self.inner.shared.migration.waiting_reason.lock().clone();
        reason.filter(|_| !self.has_served_format())
    }

    /// Returns whether the next start would replay entries of an old format again.
    pub(crate) fn needs_snapshot_after_migration(&self) -> bool {
        self.snapshot_and_applied_index().0 < self.inner.shared.migration.snapshot_needed_at()
    }
}
