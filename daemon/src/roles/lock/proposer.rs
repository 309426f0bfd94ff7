//! Adapts locks to the [proposer](crate::roles::proposer). Keep-alives come first in each entry, so
//! that they are applied before any session is checked for expiry.

use dsync::api::LockReply;
use dsync_core::collections::priority_queue::{OrderKey, Priority};
use dsync_core::lock::{Batch, Command, Outcome, Request, RequestKey, SessionId, Settings};
use tokio::sync::watch;
use tokio::time::Instant;

use super::state::LockState;
use crate::raft::{Engine, ProposeError};
use crate::roles::proposer::Batched;
use crate::telemetry::Metrics;

/// A request that changes the lock state.
#[derive(Debug)]
pub enum Change {
    /// Extends a session's lease.
    KeepAlive(SessionId),
    /// Any request other than a keep-alive.
    Do(Request),
}

impl Batched for LockState {
    /// This is well below the engine's limit for a command, because the last request added to an
    /// entry may itself be almost that large.
    const ENTRY_BYTES: usize = 96 * 1024;
    /// The first entry of a term starts the grace period in which nothing expires.
    const OPENS_TERMS: bool = true;

    type Item = Change;
    /// A keep-alive for a session that has ended gets `SessionExpired`.
    type Outcome = LockReply;
    type Settings = Settings;

    fn size(change: &Change) -> usize {
        match change {
            Change::KeepAlive(_) => 10,
            Change::Do(request) => request.command.size(),
        }
    }

    fn can_delay(change: &Change) -> bool {
        matches!(change, Change::KeepAlive(_))
    }

    fn queue_position(change: &Change) -> (Priority, OrderKey) {
        let Change::Do(request) = change else { return (Priority::Renewal, OrderKey::NONE) };
        // A cancellation uses the order key of its target, so that it cannot overtake that request.
        let key =
            if let Command::Cancel { target } = request.command { target } else { request.key };
        let key = match key {
            RequestKey::Session { session, .. } => OrderKey::of(session.0.to_le_bytes()),
            RequestKey::Detached(id) => OrderKey::of(id.to_le_bytes()),
        };
        (request.command.spec().priority, key)
    }

    fn is_new_work(change: &Change) -> bool {
        let Change::Do(request) = change else { return false };
        matches!(request.command, Command::OpenSession { .. } | Command::Acquire(_))
    }

    async fn propose(
        engine: &Engine<Self>,
        changes: Vec<Change>,
        settings: &Settings,
        deadline: Option<Instant>,
        metrics: &Metrics,
    ) -> Result<Vec<LockReply>, ProposeError> {
        let mut batch = Batch { settings: *settings, ..Batch::default() };
        for change in changes {
            match change {
                Change::KeepAlive(session) => batch.keep_alives.push(session),
                Change::Do(request) => batch.requests.push(request),
            }
        }
        let applied = engine.propose_before(&batch, deadline).await?;
        metrics.record_lock_entry_effects(&applied);
        let kept = applied.keep_alives.into_iter().map(|left| match left {
            Some(expires_in_ms) => LockReply::KeptAlive { expires_in_ms },
            None => LockReply::Outcome(Outcome::SessionExpired),
        });
        Ok(kept.chain(applied.outcomes.into_iter().map(LockReply::Outcome)).collect())
    }

    fn deadlines(&self) -> watch::Receiver<Option<u64>> {
        self.deadline.subscribe()
    }
}
