//! Refuses a leader that contradicts this node's committed entries, and stops the node if that leader has a majority.
//!
//! Raft rules this out as long as disks keep what they acknowledged, so openraft takes any entry at or
//! below the committed index for a match. But if a member is put back to an older image, it can help
//! to elect a leader that lacks committed entries. A node that has applied them would keep its state,
//! and apply the rest of the other log to it; or depose that leader by its higher term.

use dsync::peer::RaftCall;
use dsync_core::node::RaftId;
use dsync_core::released_texts::doctor::CONTRADICTED;

use super::engine::Core;
use super::halt::Halt;
use super::types::log_id_to_peer;

impl Core {
    /// Compares what a call shows of its sender's log with the entries that are committed here.
    ///
    /// # Errors
    /// The two logs conflict, as this call or an earlier one has shown.
    pub(super) async fn check_history(&self, from: RaftId, call: &RaftCall) -> Result<(), String> {
        let (vote, committed, other, entries) = match call {
            RaftCall::Append { vote, prev, commit, entries, .. } => {
                (vote, *commit, *prev, entries.as_slice())
            }
            RaftCall::Snapshot { vote, last, membership_at, .. } => {
                (vote, *last, *membership_at, [].as_slice())
            }
            RaftCall::Vote { vote, .. } | RaftCall::Transfer { from: vote, .. } => {
                (vote, None, None, [].as_slice())
            }
            RaftCall::Standing { .. } | RaftCall::Roster(_) | RaftCall::Hashes => return Ok(()),
        };
        // After a crash, a snapshot may cover more than the log knows to be committed.
        let applied = self.applied().borrow().last.as_ref().map(log_id_to_peer);
        let contradictions = &self.peer_reports().contradictions;
        let known = contradictions.lock().evidence_of(from);
        let found = || self.log().contradiction(applied, vote, (committed, other), entries);
        let Some(how) = known.or_else(found) else { return Ok(()) };
        let evidence = format!("{} {how}", self.transport().name_of(from));
        // The clock of a leader is 0 once it no longer leads.
        let t_ms =
            if let RaftCall::Append { t_ms: t_ms @ 1.., .. } = call { Some(*t_ms) } else { None };
        let led_ms = contradictions.lock().refuse(from, how, vote.term, t_ms);
        let member = self.metrics().membership_config.get_node(&from).cloned();
        if let Some(member) = member
            && led_ms > 2 * self.timers().election_max_ms
            && !self.is_with_majority()
            && !self.may_be_outdated(from, &member).await
        {
            self.halt(Halt::Contradicted(evidence.clone()));
        }
        Err(format!("{CONTRADICTED}: {evidence}"))
    }
}
