//! Refuses a leader that contradicts this node's committed entries, and stops the node if that
//! leader has a majority.
//!
//! Raft rules out such conflicts as long as disks keep what they acknowledged, so openraft assumes
//! that any entry at or below the committed index matches. But a member that is restored from an
//! older disk image can help to elect a leader that lacks committed entries. A node that has
//! applied those entries would then keep its state and apply the rest of the other log on top of
//! it, or depose that leader with its higher term.

use std::time::Duration;

use dsync::PeerConnection;
use dsync::peer::{Landmark, LogId, RaftCall, RaftReply, Vote};
use dsync_core::node::RaftId;
use dsync_core::problem::phrases::CONTRADICTED;

use super::halt::Halt;
use crate::raft::engine::Core;
use crate::raft::types::log_id_to_peer;

/// Timeout for exchanging committed positions with a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

impl Core {
    /// Exchanges the last committed entry with a member, and records any conflict.
    ///
    /// This exchange is needed because a vote request carries no committed entries, and each side
    /// can only detect a conflict within the range of its own log.
    ///
    /// # Errors
    /// Fails if the member does not send a valid reply.
    pub(crate) async fn compare_last_committed_entry(
        &self,
        id: RaftId,
        link: &PeerConnection,
    ) -> Result<(), String> {
        let call = RaftCall::Committed(self.last_committed());
        let reply = link.raft(self.transport().destination(id)?, call, REQUEST_TIMEOUT).await;
        let reply = reply.map_err(|error| error.to_string())?.map_err(|fault| fault.to_string())?;
        let RaftReply::Committed { last, conflicts } = reply else {
            return Err("unexpected reply".to_owned());
        };
        let found_there = || {
            conflicts.then(|| "has committed log entries that conflict with this node's".to_owned())
        };
        if let Some(how) = self.find_log_conflict(last).or_else(found_there) {
            self.record_conflict(id, how, 0, None);
        }
        Ok(())
    }

    /// Handles the request that a member sends in [`Self::compare_last_committed_entry`].
    pub(crate) fn handle_committed_entry_comparison(
        &self,
        from: RaftId,
        theirs: Option<Landmark>,
    ) -> RaftReply {
        let conflicts = self
            .find_log_conflict(theirs)
            .map(|how| self.record_conflict(from, how, 0, None))
            .is_some();
        RaftReply::Committed { last: self.last_committed(), conflicts }
    }

    /// Returns whether the committed entries of member `id` are known to conflict with this node's.
    pub(crate) fn has_log_conflict_with(&self, id: RaftId) -> bool {
        self.peer_reports().contradictions.lock().conflict_description(id).is_some()
    }

    /// Returns the last applied entry. After a crash this can be ahead of the log's committed
    /// position, because a snapshot may cover more.
    pub(crate) fn last_applied(&self) -> Option<LogId> {
        self.watch_applied().borrow().last.as_ref().map(log_id_to_peer)
    }

    fn last_committed(&self) -> Option<Landmark> {
        let committed = self.metrics().local_committed.as_ref().map(log_id_to_peer);
        let last = committed.into_iter().chain(self.last_applied()).max_by_key(|id| id.index)?;
        Some(self.log().entry_fingerprint(last))
    }

    fn find_log_conflict(&self, committed: Option<Landmark>) -> Option<String> {
        let Landmark { id, stamp } = committed?;
        // A local entry with the same id as a committed entry must be identical to it, even if this
        // node does not know of the commit yet.
        if stamp
            .zip(self.log().entry_fingerprint(id).stamp)
            .is_some_and(|(theirs, own)| theirs != own)
        {
            return Some(format!(
                "has different contents in log entry {} of term {}",
                id.index, id.term
            ));
        }
        let own = self.peer_reports().terms.lock().find_conflict((id.term, id.index));
        if let Some((term, index)) = own {
            return Some(format!(
                "has entry {} of term {}, but entry {index} of term {term} is committed here",
                id.index, id.term
            ));
        }
        let no_leader = Vote { term: 0, node: None, committed: false };
        self.log().describe_log_conflict(self.last_applied(), &no_leader, Some(id), None, &[])
    }

    /// Records a log conflict with member `id`. Returns for how many milliseconds of cluster time
    /// this node has been refusing that member's appends in `term`, or 0 if `t_ms` is `None`.
    fn record_conflict(&self, id: RaftId, how: String, term: u64, t_ms: Option<u64>) -> u64 {
        if self.metrics().membership_config.get_node(&id).is_none() {
            return 0;
        }
        self.peer_reports().contradictions.lock().record_refusal(id, how, term, t_ms)
    }

    /// Checks the log positions and entries in a call against the entries committed on this node.
    ///
    /// # Errors
    /// Fails if this call or an earlier one has shown that the two logs conflict.
    pub(crate) async fn check_for_log_conflict(
        &self,
        from: RaftId,
        call: &RaftCall,
    ) -> Result<(), String> {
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
            RaftCall::Standing { .. }
            | RaftCall::Roster(_)
            | RaftCall::Compare(_)
            | RaftCall::Memory
            | RaftCall::Clock
            | RaftCall::Committed(_) => return Ok(()),
        };
        let known = self.peer_reports().contradictions.lock().conflict_description(from);
        let found = || {
            self.log().describe_log_conflict(self.last_applied(), vote, committed, other, entries)
        };
        let Some(how) = known.or_else(found) else { return Ok(()) };
        let evidence = format!("{} {how}", self.transport().name_of(from));
        // A sender that is no longer the leader reports a cluster time of 0.
        let t_ms =
            if let RaftCall::Append { t_ms: t_ms @ 1.., .. } = call { Some(*t_ms) } else { None };
        let led_ms = self.record_conflict(from, how, vote.term, t_ms);
        let member = self.metrics().membership_config.get_node(&from).cloned();
        if let Some(member) = member
            && led_ms > 2 * self.timers().election_max_ms
            && !self.is_in_contact_with_majority()
            && !self.may_be_outdated(from, &member).await
        {
            self.halt(Halt::Contradicted(evidence.clone()));
        }
        Err(format!("{CONTRADICTED}: {evidence}"))
    }
}
