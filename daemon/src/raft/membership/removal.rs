//! Tells a node that it was removed, or that its data predates a membership change.
//!
//! Raft reveals neither case: a removed node receives no more entries, and a node with old data
//! only contacts the voters in its old membership. So the nodes of a cluster exchange what they
//! know about each other, whether or not they are members in each other's logs.

use std::sync::Arc;
use std::time::Duration;

use dsync::peer::{Acquaintance, RaftCall, RaftReply};
use dsync_core::node::RaftId;
use dsync_core::problem::{Explanation, Fix};
use dsync_core::raft::formation::PeerAnswer;
use dsync_core::raft::roster::{Intent, Roster};
use tokio_util::sync::CancellationToken;

use crate::raft::divergence::halt::Halt;
use crate::raft::divergence::rollback_detection::is_behind;
use crate::raft::engine::{Core, ProposeError};
use crate::raft::state::replica::{Kind, encode};
use crate::raft::types::{Membership, RaftNode};
use crate::task::{join_few, spawn};

/// Timeout for one request to another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

impl Core {
    /// Returns the roster, which holds the operators' membership requests that have been applied
    /// here.
    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.watch_applied().borrow().roster)
    }

    /// Writes a membership request to the log.
    pub(crate) async fn propose_intent(&self, intent: &Intent) -> Result<(), ProposeError> {
        self.write(encode(Kind::Intent, intent)?).await.map(drop)
    }

    /// Returns a token that is cancelled when this node learns that it was removed.
    pub(crate) fn removal(&self) -> &CancellationToken {
        &self.peer_reports().removal
    }

    /// Returns whether the removal of node `id` is committed.
    pub(crate) fn is_removed(&self, id: RaftId) -> bool {
        let applied = self.watch_applied();
        let applied = applied.borrow();
        applied.roster.has_removed_id(id) && applied.membership.membership().get_node(&id).is_none()
    }

    /// Returns whether this node is certainly the only voter. Any other node that claims to lead
    /// must then have a different history.
    pub(crate) fn is_only_voter(&self) -> bool {
        let me = self.transport().raft_id();
        let is_alone = |members: &Membership| members.voter_ids().eq([me]);
        let latest = self.metrics().membership_config;
        // Right after a start nothing is applied yet, but no entry can replace the first one.
        let is_first = latest.log_id().as_ref().is_some_and(|id| id.index() == 0);
        is_alone(latest.membership())
            && (is_first || is_alone(self.watch_applied().borrow().membership.membership()))
    }

    /// Compares rosters with the peers that belong to this cluster. Skipped if the membership has
    /// never changed and this node is in contact with a leader.
    pub(crate) async fn compare_all_rosters(&self, peers: &[PeerAnswer]) {
        let is_in_touch = self.hears_leader() || self.leader_time().is_some();
        let cluster = self.transport().cluster();
        if cluster.is_none() || self.roster().change_count() == 0 && is_in_touch {
            return;
        }
        let hellos = peers.iter().filter_map(|peer| Some((peer, peer.hello.as_ref().ok()?)));
        let others = hellos
            .filter(|(_, it)| it.cluster == cluster && it.raft_id != self.transport().raft_id());
        join_few(others.map(|(peer, hello)| async move {
            let member = RaftNode { node: hello.node.to_string(), address: peer.address.clone() };
            self.compare_rosters(hello.raft_id, &member).await;
        }))
        .await;
    }

    /// Compares rosters with one node, and returns what that node knows about this one. A failed
    /// exchange is repeated in the next discovery round.
    pub(crate) async fn compare_rosters(
        &self,
        id: RaftId,
        member: &RaftNode,
    ) -> Option<Acquaintance> {
        let transport = self.transport();
        let link = match transport.links().get(id) {
            Some(link) => Ok(link),
            None => transport.dial(id, member, false, REQUEST_TIMEOUT).await,
        };
        if let (Ok(link), Ok(to)) = (link, transport.destination(id))
            && let Ok(Ok(RaftReply::Roster(told))) =
                link.raft(to, RaftCall::Roster(self.knowledge_of(id)), REQUEST_TIMEOUT).await
        {
            self.handle_roster_report(id, told);
            return Some(told);
        }
        None
    }

    /// Returns whether node `id` may have missed a membership change. Such a node may have been
    /// elected by former voters, and stops once it learns of the change.
    pub(crate) async fn may_be_outdated(&self, id: RaftId, member: &RaftNode) -> bool {
        let roster = self.roster();
        roster.is_edited()
            && Box::pin(self.compare_rosters(id, member))
                .await
                .is_none_or(|told| told.changes < roster.change_count())
    }

    /// Asks the leader whether this node once had entries, if its log is empty. Such a node knows
    /// no members to ask, but its data may be a copy from before it joined.
    ///
    /// # Errors
    /// Fails if this node has stopped, for example because its data is such a copy.
    pub(crate) async fn check_empty_log_for_rollback(&self, leader: RaftId) -> Result<(), String> {
        if self.watch_applied().borrow().last.is_some() || self.log_positions().0.index > 0 {
            return Ok(());
        }
        if let Some(member) = self.transport().node_named_by_id(leader) {
            drop(
                tokio::time::timeout(
                    REQUEST_TIMEOUT / 5,
                    Box::pin(self.compare_rosters(leader, &member)),
                )
                .await,
            );
        }
        self.failure_reason().map_or(Ok(()), |why| Err(why.message.clone()))
    }

    /// Returns what this node knows about node `id`, for a roster comparison.
    pub(crate) fn knowledge_of(&self, id: RaftId) -> Acquaintance {
        Acquaintance {
            changes: self.roster().change_count(),
            kept: self.known_position_of(id),
            is_removed: self.is_removed(id),
        }
    }

    /// Handles what node `by` knows about this node, and stops this node if it was removed or its
    /// data is outdated.
    pub(crate) fn handle_roster_report(&self, by: RaftId, told: Acquaintance) {
        // A node with old data may not have the sender in its log, so try the node directory first.
        let known = self.transport().node_named_by_id(by);
        let by = known.map_or_else(|| self.transport().name_of(by), |it| it.node);
        let lacks_changes = told.changes > self.roster().change_count();
        // Halt for rolled-back data here only if this node has missed membership changes, has an
        // empty log, or is the only voter. Other rollbacks are detected when the node reports its
        // position to a member, which also checks whether the cluster has continued with this node.
        let has = self.log_positions().0;
        let is_apart = lacks_changes || has.index == 0 || self.is_only_voter();
        if told.is_removed {
            self.removal().cancel();
        } else if is_behind(has, told.kept) && is_apart {
            self.halt(Halt::OlderCopy(format!(
                "{by} reports that this node's log once had later entries"
            )));
        } else if lacks_changes && self.leader_time().is_some() {
            let engine = self.clone();
            // A current leader has all committed entries. If this one still has a quorum but lacks
            // changes, that quorum belongs to an earlier membership.
            spawn(async move {
                if engine.wait_for_read_barrier(REQUEST_TIMEOUT).await.is_ok()
                    && told.changes > engine.roster().change_count()
                {
                    let what = Explanation::new(format!(
                        "{by} knows changes of members that this leader lacks, so one of the two was started from an \
                         older copy of its data, most likely this node"
                    ));
                    engine.end(what.with_fix_in_message(Fix::start(
                        "Save the data of both (`dsctl raft snapshot save --from DATA_DIR FILE`), and empty the \
                         DATA_DIR of the copy. If the copy has granted locks, run `dsctl lock raise-token`, or \
                         their fencing tokens are issued again",
                    )));
                }
            });
        }
    }
}
