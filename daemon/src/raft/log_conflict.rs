//! Stops a node whose committed entries its leader contradicts.
//!
//! Raft rules this out as long as disks keep what they acknowledged, so openraft takes any entry at or
//! below the committed index for a match. But if a member is put back to an older image, it can help
//! to elect a leader that lacks committed entries. A node that has applied them would keep its state,
//! and apply the rest of the other log to it.

use dsync::peer::RaftCall;
use dsync_core::doctor::{Condition, Explanation};
use dsync_core::node::RaftId;
use dsync_core::released_texts::doctor::CONTRADICTED;

use super::engine::Core;
use super::types::log_id_to_peer;

impl Core {
    /// Compares what a call shows of its leader's log with the entries that are committed here.
    ///
    /// # Errors
    /// The two logs conflict. If the sender is a member, and not one from before a change of members, this node stops.
    pub(super) async fn check_leader(&self, leader: RaftId, call: &RaftCall) -> Result<(), String> {
        let (vote, ids, entries) = match call {
            RaftCall::Append { vote, prev, commit, entries, .. } => {
                (vote, [*prev, *commit], entries.as_slice())
            }
            RaftCall::Snapshot { vote, last, membership_at, .. } => {
                (vote, [*last, *membership_at], [].as_slice())
            }
            RaftCall::Vote { .. }
            | RaftCall::Transfer { .. }
            | RaftCall::Standing { .. }
            | RaftCall::Roster(_)
            | RaftCall::Hashes => return Ok(()),
        };
        // After a crash, a snapshot may cover more than the log knows to be committed.
        let applied = self.applied().borrow().last.as_ref().map(log_id_to_peer);
        let Some(how) = self.log().contradiction(applied, vote, &ids, entries) else {
            return Ok(());
        };
        let why = format!("{CONTRADICTED}: {} {how}", self.transport().name_of(leader));
        let member = self.metrics().membership_config.membership().get_node(&leader).cloned();
        if let Some(member) = member
            && !self.may_be_outdated(leader, &member).await
        {
            let what = Explanation::new(&why).of(Condition::LogContradicted).detail(
                "The others may have lost acknowledged writes, usually because one of them was \
                 restored from a disk image",
            );
            self.end(what.advise(
                "Save what this node has (`dsctl raft snapshot save --from DATA_DIR FILE`). Then, if \
                 the other nodes have a leader, move this node's data directory away and start the \
                 node again. If a majority has stopped like this, stop that leader instead, and \
                 start them again with their data: docs/operations.md, \"Replicas that differ\"",
            ));
        }
        Err(why)
    }
}
