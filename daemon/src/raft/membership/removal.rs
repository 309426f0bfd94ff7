//! Tells a node that it was removed, or that its data is from before a change of the members.
//!
//! Neither finds out by Raft: a removed node gets no more entries, and an old copy asks the voters of its time. So nodes
//! of one cluster tell each other what they know of each other, whether they are members in the other's log or not.

use std::sync::Arc;
use std::time::Duration;

use dsync::peer::{Acquaintance, RaftCall, RaftReply};
use dsync_core::compat::format::Rule;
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

/// Timeout of one request.
const WITHIN: Duration = Duration::from_secs(1);

impl Core {
    /// The requests of operators, as far as they are applied here.
    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.applied().borrow().roster)
    }

    /// Writes a request to the log.
    pub(crate) async fn intend(&self, intent: &Intent) -> Result<(), ProposeError> {
        self.write(encode(Kind::Intent, intent)?).await.map(drop)
    }

    /// Cancelled when this node learns that it was removed.
    pub(crate) fn removal(&self) -> &CancellationToken {
        &self.peer_reports().removal
    }

    /// Whether the removal of that node is committed.
    pub(crate) fn is_removed(&self, id: RaftId) -> bool {
        let applied = self.applied();
        let applied = applied.borrow();
        applied.roster.has_removed_id(id) && applied.membership.membership().get_node(&id).is_none()
    }

    /// Whether this node is the only voter, beyond doubt. Then whoever else claims to lead has another history.
    pub(crate) fn is_alone(&self) -> bool {
        let me = self.transport().raft_id();
        let is_alone = |members: &Membership| members.voter_ids().eq([me]);
        let latest = self.metrics().membership_config;
        // Right after a start nothing is applied yet, but no entry can replace the first one.
        let is_first = latest.log_id().as_ref().is_some_and(|id| id.index() == 0);
        is_alone(latest.membership())
            && (is_first || is_alone(self.applied().borrow().membership.membership()))
    }

    /// Talks to the nodes of this cluster among these, if there may be anything to tell or to learn.
    pub(crate) async fn compare_all_rosters(&self, peers: &[PeerAnswer]) {
        let is_in_touch = self.hears_leader() || self.leader_time().is_some();
        let cluster = self.transport().cluster();
        if cluster.is_none() || self.roster().changes() == 0 && is_in_touch {
            return;
        }
        let able = peers.iter().filter(|peer| peer.format.has(Rule::MembershipChanges));
        let hellos = able.filter_map(|peer| Some((peer, peer.hello.as_ref().ok()?)));
        let others = hellos
            .filter(|(_, it)| it.cluster == cluster && it.raft_id != self.transport().raft_id());
        join_few(others.map(|(peer, hello)| async move {
            let member = RaftNode { node: hello.node.to_string(), address: peer.address.clone() };
            self.compare_rosters(hello.raft_id, &member).await;
        }))
        .await;
    }

    /// Talks to one node. If that fails, the next round of greetings does it again.
    pub(crate) async fn compare_rosters(
        &self,
        id: RaftId,
        member: &RaftNode,
    ) -> Option<Acquaintance> {
        let transport = self.transport();
        let link = match transport.links().get(id) {
            Some(link) => Ok(link),
            None => transport.dial(id, member, false, WITHIN).await,
        };
        if let (Ok(link), Ok(to)) = (link, transport.destination(id))
            && link.format().has(Rule::MembershipChanges)
            && let Ok(Ok(RaftReply::Roster(told))) =
                link.raft(to, RaftCall::Roster(self.knows(id)), WITHIN).await
        {
            self.is_told(id, told);
            return Some(told);
        }
        None
    }

    /// Whether that node may lack a change of members. Then it leads by the votes of an earlier time, and stops when it hears that.
    pub(crate) async fn may_be_outdated(&self, id: RaftId, member: &RaftNode) -> bool {
        let roster = self.roster();
        roster.is_edited()
            && Box::pin(self.compare_rosters(id, member))
                .await
                .is_none_or(|told| told.changes < roster.changes())
    }

    /// A node without a log knows no member to ask for its position. But it may be a copy of one from before it joined.
    ///
    /// # Errors
    /// It is, and stops.
    pub(crate) async fn check_if_empty(&self, leader: RaftId) -> Result<(), String> {
        if self.applied().borrow().last.is_some() || self.extents().0.index > 0 {
            return Ok(());
        }
        if let Some(member) = self.transport().namesake(leader) {
            drop(
                tokio::time::timeout(WITHIN / 5, Box::pin(self.compare_rosters(leader, &member)))
                    .await,
            );
        }
        self.ended().map_or(Ok(()), |why| Err(why.message.clone()))
    }

    /// What this node knows of another one.
    pub(crate) fn knows(&self, id: RaftId) -> Acquaintance {
        Acquaintance {
            changes: self.roster().changes(),
            kept: self.known_of(id),
            is_removed: self.is_removed(id),
        }
    }

    /// Acts on what another node knows of this one.
    pub(crate) fn is_told(&self, by: RaftId, told: Acquaintance) {
        // An old copy may not have that node in its log.
        let known = self.transport().namesake(by);
        let by = known.map_or_else(|| self.transport().name_of(by), |it| it.node);
        let lacks_changes = told.changes > self.roster().changes();
        // Halt for rolled-back data here only if this node has missed membership changes, has an
        // empty log, or is the only voter. Other rollbacks are detected when the node reports its
        // position to a member, which also checks whether the cluster has continued with this node.
        let has = self.extents().0;
        let is_apart = lacks_changes || has.index == 0 || self.is_alone();
        if told.is_removed {
            self.removal().cancel();
        } else if is_behind(has, told.kept) && is_apart {
            self.halt(Halt::OlderCopy(format!(
                "{by} reports that this node's log once had later entries"
            )));
        } else if lacks_changes && self.leader_time().is_some() {
            let engine = self.clone();
            // Unless it was deposed, a leader has all that was committed. So its majority is that of an earlier time.
            spawn(async move {
                if engine.catch_up(WITHIN).await.is_ok() && told.changes > engine.roster().changes()
                {
                    let what = Explanation::new(format!(
                        "{by} knows changes of members that this leader lacks, so one of the two was started from an \
                         older copy of its data, most likely this node"
                    ));
                    engine.end(what.advise(Fix::start(
                        "Save the data of both (`dsctl raft snapshot save --from DATA_DIR FILE`), and empty the \
                         DATA_DIR of the copy. If the copy has granted locks, run `dsctl lock raise-token`, or \
                         their fencing tokens are issued again",
                    )));
                }
            });
        }
    }
}
