//! What a node knows of the answers of one peer.

use tokio::time::Instant;

/// The recent answers of a peer.
#[derive(Debug, Clone)]
pub struct Contact {
    /// When it last answered.
    pub last_success: Option<Instant>,
    /// The last error, with its time.
    pub last_failure: Option<(Instant, String)>,
    /// It was alive at or after this time: the start of the latest call that it has answered.
    pub(super) alive_at: Option<Instant>,
    /// Why entries or a snapshot did not reach it, unless some have since. Heartbeats may pass all the same.
    pub(super) stall: Option<String>,
    /// When it last got more of the log, or its link was tested.
    pub(super) quiet_since: Instant,
    /// The most bytes of a snapshot that it has taken: a transfer that begins again makes no progress up to there.
    snapshot_bytes: usize,
    /// The latest term in which it has acknowledged an entry to this node, and the highest index of those.
    pub(super) acked: Option<(u64, u64)>,
}

impl Contact {
    pub(super) fn new() -> Self {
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

    /// True if the last call failed.
    pub fn failed_last(&self) -> bool {
        match (self.last_success, &self.last_failure) {
            (Some(good), Some((bad, _))) => *bad >= good,
            (None, failure) => failure.is_some(),
            (Some(_), None) => false,
        }
    }

    /// It has answered a call that began at that time.
    pub(super) fn answered(&mut self, asked_at: Instant) {
        self.last_success = Some(Instant::now());
        self.alive_at = self.alive_at.max(Some(asked_at));
    }

    /// A call has failed. Returns whether that begins an outage.
    pub(super) fn failed(&mut self, why: &str) -> bool {
        let is_first = !self.failed_last();
        self.last_failure = Some((Instant::now(), why.to_owned()));
        is_first
    }

    /// It has taken entries, or a whole snapshot.
    pub(super) fn advanced(&mut self) {
        (self.stall, self.quiet_since, self.snapshot_bytes) = (None, Instant::now(), 0);
    }

    /// It has taken a snapshot up to that byte.
    pub(super) fn received(&mut self, bytes: usize) {
        if bytes > self.snapshot_bytes {
            (self.stall, self.quiet_since, self.snapshot_bytes) = (None, Instant::now(), bytes);
        }
    }
}
