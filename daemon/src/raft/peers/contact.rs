//! Tracks the reachability and replication progress of one peer.

use std::time::Duration;

use tokio::time::Instant;

/// Failures that are closer together than this belong to one outage, even if other calls succeed
/// in between. A peer whose disk hangs still answers heartbeats.
const OUTAGE_GAP: Duration = Duration::from_secs(10);

/// The results of recent calls to a peer.
#[derive(Debug, Clone)]
pub struct Contact {
    /// When the peer last answered a call.
    pub last_success: Option<Instant>,
    /// The last error, with its time.
    pub last_failure: Option<(Instant, String)>,
    /// The start time of the latest call that the peer answered. The peer was alive at or after
    /// this time.
    pub(crate) alive_at: Option<Instant>,
    /// Why entries or a snapshot failed to reach the peer; cleared when replication makes progress.
    /// Heartbeats may still succeed while this is set.
    pub(crate) stall: Option<String>,
    /// When replication to the peer last made progress, or its link was last tested.
    pub(crate) quiet_since: Instant,
    /// The highest snapshot offset that the peer has accepted. A restarted transfer counts as
    /// progress only beyond this offset.
    snapshot_bytes: usize,
    /// The latest term in which the peer acknowledged an entry to this node, and the highest index
    /// acknowledged in that term.
    pub(crate) acked: Option<(u64, u64)>,
}

impl Contact {
    pub(crate) fn new() -> Self {
        Self {
            last_success: None,
            last_failure: None,
            alive_at: None,
            stall: None,
            quiet_since: Instant::now(),
            snapshot_bytes: 0,
            acked: None,
        }
    }

    /// Returns whether the last call failed.
    pub fn has_last_call_failed(&self) -> bool {
        match (self.last_success, &self.last_failure) {
            (Some(good), Some((bad, _))) => *bad >= good,
            (None, failure) => failure.is_some(),
            (Some(_), None) => false,
        }
    }

    /// Records that the peer answered a call that started at `asked_at`.
    pub(crate) fn record_success(&mut self, asked_at: Instant) {
        self.last_success = Some(Instant::now());
        self.alive_at = self.alive_at.max(Some(asked_at));
    }

    /// Records a failed call. Returns `true` if this is the first failure of an outage.
    pub(crate) fn record_failure(&mut self, why: &str) -> bool {
        let has_gap = self.last_failure.as_ref().is_none_or(|(at, _)| at.elapsed() >= OUTAGE_GAP);
        let is_first = has_gap && !self.has_last_call_failed();
        self.last_failure = Some((Instant::now(), why.to_owned()));
        is_first
    }

    /// Records that the peer accepted entries or a complete snapshot.
    pub(crate) fn record_progress(&mut self) {
        (self.stall, self.quiet_since, self.snapshot_bytes) = (None, Instant::now(), 0);
    }

    /// Records that the peer has accepted the first `bytes` bytes of a snapshot.
    pub(crate) fn record_snapshot_progress(&mut self, bytes: usize) {
        if bytes > self.snapshot_bytes {
            (self.stall, self.quiet_since, self.snapshot_bytes) = (None, Instant::now(), bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn heartbeats_between_failures_do_not_start_a_new_outage() {
        let mut contact = Contact::new();
        for (pause, is_first) in [(OUTAGE_GAP, true), (OUTAGE_GAP / 2, false), (OUTAGE_GAP, true)] {
            tokio::time::sleep(pause).await;
            contact.record_success(Instant::now());
            assert_eq!(contact.record_failure("its disk hangs"), is_first);
        }
    }
}
