//! Adds, removes and moves members: writes the requests of operators to the log, and executes the decisions of
//! [`dsync_core::raft::change`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dsync_core::Code;
use dsync_core::logs::NodeEvent;
use dsync_core::node::{Hello, RaftId, is_loopback};
use dsync_core::problem::{CheckId, Problem};
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::admission::Admission;
use dsync_core::raft::change::{Blocker, MemberList, Pending, Seat, Seats, Step};
use dsync_core::raft::formation::PeerAnswer;
use openraft::ChangeMembers;
use openraft::raft::Precondition;
use tokio::time::Instant;

use super::Members;
use crate::raft::engine::ProposeError;
use crate::raft::types::{LogId, RaftNode};
use crate::task::spawn;

/// Delay between two steps of a membership change.
const PAUSE: Duration = Duration::from_millis(100);
/// Timeout for a leadership transfer, and for confirming that this node is the leader. A member
/// that receives an entry within this time counts as caught up.
const WITHIN: Duration = Duration::from_secs(2);
/// The doctor check under which problems with membership changes are reported.
const CHECK: CheckId = CheckId::MembershipChange;

/// A membership request from an operator.
#[derive(Debug, Clone, Copy)]
pub enum Wanted<'a> {
    /// The operator only wants to list the members.
    Nothing,
    /// Add the nodes that sent these discovery replies.
    Added(&'a [PeerAnswer]),
    /// Remove the nodes with these names.
    Removed(&'a [String]),
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` gives it so")]
fn unavailable_fault(error: ProposeError) -> CausedFault {
    CausedFault::unavailable(error.to_string())
}

impl Members {
    /// Returns the current state of each member. A member counts as caught up if it has the entry
    /// at index `recent`.
    pub(super) fn member_states(&self, recent: u64) -> Seats {
        let metrics = self.engine.metrics();
        let membership = metrics.membership_config.membership();
        let leader = metrics.id;
        let contact = |id: &RaftId| self.engine.transport().contact(*id);
        // Accept any recent answer, because individual heartbeats can fail on a busy machine.
        let lately = Duration::from_millis(self.engine.timers().election_max_ms);
        let was_heard = |id| contact(id)?.last_success.filter(|at| at.elapsed() < lately);
        let seat = |(id, member): (_, &RaftNode)| Seat {
            stall: contact(id).and_then(|contact| contact.stall),
            id: *id,
            node: member.node.clone(),
            address: member.address.clone(),
            votes: membership.voter_ids().any(|voter| voter == *id),
            is_live: *id == leader || self.is_responsive(*id) || was_heard(id).is_some(),
            matched: metrics
                .replication
                .as_ref()
                .and_then(|all| all.get(id)?.as_ref())
                .map(LogId::index),
        };
        // Treat a membership change as unfinished until it has been applied here.
        let is_settled = self.engine.watch_applied().borrow().membership.log_id()
            == metrics.membership_config.log_id();
        let is_joint = membership.get_joint_config().len() > 1 || !is_settled;
        Seats { leader, all: membership.nodes().map(seat).collect(), is_joint, recent }
    }

    pub(super) fn last_index(&self) -> u64 {
        self.engine.metrics().last_log_index.unwrap_or(0)
    }

    /// Returns the log id of the latest membership entry.
    pub(super) fn membership_log_id(&self) -> Option<LogId> {
        *self.engine.metrics().membership_config.log_id()
    }

    /// Returns the current members, counting a member as caught up if it has all committed entries.
    fn current_member_states(&self) -> Seats {
        self.member_states(self.engine.log_progress().committed)
    }

    /// Commits a no-op entry, and returns the first log index that was unused before this call.
    ///
    /// A member that has this index is alive and up to date. A recent answer does not prove that,
    /// because the member may have just died.
    async fn commit_noop(&self) -> Result<u64, ProposeError> {
        let fresh = self.last_index() + 1;
        let written = tokio::time::timeout(2 * WITHIN, self.engine.write(self.noop.clone()?)).await;
        written.map_err(|_| {
            ProposeError::NoQuorum("an entry was not committed in time".to_owned())
        })??;
        Ok(fresh)
    }

    /// Validates a membership request, writes it to the log, and returns the list of members.
    ///
    /// # Errors
    /// `Unavailable` if this node is not the leader, or any error from [`Admission`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may already be in the log, and is then still carried
    /// out.
    pub async fn handle_member_request(
        self: &Arc<Self>,
        wanted: Wanted<'_>,
        me: &Hello,
        peers: &[Hello],
    ) -> Result<MemberList, CausedFault> {
        let format = self.engine.format();
        let mut advice = Vec::new();
        if matches!(wanted, Wanted::Nothing) {
            self.engine.wait_for_read_barrier(WITHIN).await.map_err(unavailable_fault)?;
        } else {
            let _turn = self.request_lock.lock().await;
            self.propose_member_request(wanted, me, peers).await?;
            let seats = self.member_states(0);
            let roster = self.engine.roster();
            advice =
                Admission { me, peers, seats: &seats, roster: &roster, format }.operator_warnings();
        }
        self.drive_pending_change();
        Ok(MemberList {
            advice,
            ..self.current_member_states().list(&self.engine.roster(), self.last_index())
        })
    }

    async fn propose_member_request(
        &self,
        wanted: Wanted<'_>,
        me: &Hello,
        peers: &[Hello],
    ) -> Result<(), CausedFault> {
        let is_removal = matches!(wanted, Wanted::Removed(_));
        let recent =
            if is_removal { self.commit_noop().await.map_err(unavailable_fault)? } else { 0 };
        let until = Instant::now() + WITHIN;
        let intent = loop {
            self.engine.wait_for_read_barrier(WITHIN).await.map_err(unavailable_fault)?;
            let seats = self.member_states(recent);
            let roster = self.engine.roster();
            let group = Admission {
                me,
                peers,
                seats: &seats,
                roster: &roster,
                format: self.engine.format(),
            };
            match wanted {
                Wanted::Nothing => break None,
                Wanted::Added(answers) => {
                    for (answer, hello) in
                        answers.iter().filter_map(|it| Some((it, it.hello.as_ref().ok()?)))
                    {
                        self.notify_if_removed(
                            hello.raft_id,
                            hello.node.to_string(),
                            answer.address.clone(),
                        );
                    }
                    break group.add(answers)?;
                }
                Wanted::Removed(nodes) => match group.remove(nodes) {
                    Err(fault) if fault.code == Code::Conflict && Instant::now() < until => {}
                    other => break other?,
                },
            }
            tokio::time::sleep(PAUSE).await;
        };
        let Some(intent) = intent else { return Ok(()) };
        self.engine
            .propose_intent(&intent)
            .await
            .map_err(|error| CausedFault::unknown(error.to_string()))
    }

    /// Returns the membership change in progress, if this node is the leader.
    pub fn pending_change(&self) -> Option<Pending> {
        let roster = self.engine.roster();
        if !roster.is_edited() || self.engine.leader_time().is_none() {
            return None;
        }
        self.current_member_states().pending(&roster)
    }

    /// Returns a problem if a membership change is in progress, is stuck, or is half done without a
    /// leader.
    pub fn problem(&self) -> Option<Problem> {
        if let Some(Pending { what, step }) = self.pending_change() {
            if let Step::Stuck(fix) = step {
                return Some(
                    Problem::failure(CHECK, format!("a change of members is stuck: {what}"))
                        .fix(fix),
                );
            }
            let fix = "wait: `dsctl cluster members` shows its progress";
            return Some(
                Problem::warning(CHECK, format!("a change of members is in progress: {what}"))
                    .fix(fix),
            );
        }
        let replacing = self
            .engine
            .leader_time()
            .and_then(|_| self.current_member_states().learner_lag_blocker());
        if let Some(Blocker { why, fix: Some(fix) }) = replacing {
            return Some(
                Problem::failure(CHECK, format!("a replacement is stuck: {why}")).fix(fix),
            );
        }
        let membership = self.engine.metrics().membership_config;
        let [old, new] = membership.membership().get_joint_config().as_slice() else { return None };
        let [old, new] = [old, new].map(|voters| {
            let mut names: Vec<_> =
                voters.iter().map(|id| self.engine.transport().name_of(*id)).collect();
            names.sort();
            names.join(", ")
        });
        let cause = format!(
            "a change of members is half done, and needs a majority of [{old}] and of [{new}]"
        );
        let has_leader = self.engine.hears_leader() || self.engine.leader_time().is_some();
        (!has_leader).then(|| {
            Problem::failure(CHECK, cause)
                .fix("start those nodes; the change then completes automatically")
        })
    }

    /// Starts a background task that advances the pending membership change until it is complete or
    /// this node stops leading.
    pub(super) fn drive_pending_change(self: &Arc<Self>) {
        if self.pending_change().is_none() {
            return;
        }
        let Ok(turn) = Arc::clone(&self.driver_lock).try_lock_owned() else { return };
        let members = Arc::clone(self);
        spawn(async move {
            let mut recent = members.last_index();
            let mut noted = Instant::now();
            while members.pending_change().is_some() {
                if noted.elapsed() > WITHIN {
                    (recent, noted) = (members.last_index(), Instant::now());
                }
                tokio::time::sleep(PAUSE).await;
                if let Err(why) = members.advance_pending_change(recent).await {
                    tracing::info!(why, "membership change step failed and will be retried");
                    tokio::time::sleep(PAUSE * 5).await;
                }
            }
            drop(turn);
        });
    }

    async fn advance_pending_change(&self, recent: u64) -> Result<(), String> {
        let Ok(_turn) = self.changing.try_lock() else { return Ok(()) };
        // A new leader may not have applied the latest request yet.
        self.engine.wait_for_read_barrier(WITHIN).await.map_err(|error| error.to_string())?;
        let at = self.membership_log_id();
        let seats = self.member_states(recent);
        let Some(Pending { what, step }) = seats.pending(&self.engine.roster()) else {
            return Ok(());
        };
        match step {
            Step::Stuck(_) => return Ok(()),
            Step::Wait => {
                self.probe_lagging_members(&seats).await;
                return Ok(());
            }
            Step::HandOver(node) => {
                return self
                    .transfer_leadership(&node, WITHIN)
                    .await
                    .map(drop)
                    .map_err(|it| it.message);
            }
            Step::Enter(all) => {
                let nodes = all
                    .into_iter()
                    .map(|it| (it.id, RaftNode { node: it.node, address: it.address }));
                return self
                    .change_membership_if_at(at, ChangeMembers::AddNodes(nodes.collect()))
                    .await;
            }
            Step::Dismiss(ids) => {
                self.change_membership_if_at(at, ChangeMembers::RemoveNodes(ids)).await?;
            }
            Step::Voters(ids) => self.change_voters(at, ids).await?,
        }
        tracing::warn!(event = %NodeEvent::MembersChanged, "finished {what}");
        // Notify removed nodes directly. They receive no more entries, so they would otherwise take
        // seconds to find out.
        for Seat { id, node, address, .. } in seats.all {
            self.notify_if_removed(id, node, address);
        }
        Ok(())
    }

    /// Switches to `voters` once a majority of them has stored a new entry, because a change cannot
    /// be rolled back after it starts. Used for adding, removing and replacing members.
    pub(super) async fn change_voters(
        &self,
        at: Option<LogId>,
        voters: BTreeSet<RaftId>,
    ) -> Result<(), String> {
        // These positions are how a node without `JOIN` knows at its next start that it has members.
        self.engine.record_follower_positions();
        self.engine.save_peer_log_positions().await;
        let fresh = self.commit_noop().await.map_err(|error| error.to_string())?;
        let until = Instant::now() + WITHIN;
        while let Some(blocker) = self.member_states(fresh).voter_change_blocker(&voters) {
            if Instant::now() > until {
                return Err(blocker.why);
            }
            tokio::time::sleep(PAUSE / 20).await;
        }
        self.change_membership_if_at(at, ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Tests whether entries can reach the members that are responsive but lagging.
    pub(super) async fn probe_lagging_members(&self, seats: &Seats) {
        let behind =
            seats.all.iter().filter(|seat| seat.is_live && seat.matched < Some(seats.recent));
        let others = behind.filter(|seat| seat.id != seats.leader);
        let member = |seat: &Seat| {
            (seat.id, RaftNode { node: seat.node.clone(), address: seat.address.clone() })
        };
        self.engine.probe_lagging_members(others.map(member).collect()).await;
    }

    fn notify_if_removed(&self, id: RaftId, node: String, address: String) {
        if self.engine.is_removed(id) {
            let engine = self.engine.clone();
            spawn(async move {
                engine.compare_rosters(id, &RaftNode { node, address }).await;
            });
        }
    }

    /// Applies `change`, provided that the latest membership entry is still `at`.
    pub(super) async fn change_membership_if_at(
        &self,
        at: Option<LogId>,
        change: ChangeMembers<RaftId, RaftNode>,
    ) -> Result<(), String> {
        let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id: at }];
        let changed = self.engine.raft().change_membership_if(change, false, unchanged).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    /// Returns the members that answered at a different address than the one in the log. Ignores a
    /// move from a routable address to a loopback one, which other nodes could not reach.
    pub(super) fn members_with_new_address(
        &self,
        peers: &[PeerAnswer],
    ) -> BTreeMap<RaftId, RaftNode> {
        let membership = self.engine.metrics().membership_config;
        let moved = |peer: &PeerAnswer| {
            let hello = peer.hello.as_ref().ok().filter(|hello| hello.address == peer.address)?;
            let old = membership.membership().get_node(&hello.raft_id)?;
            let is_new = old.address != peer.address
                && (is_loopback(&old.address) || !is_loopback(&peer.address))
                && !self.engine.transport().is_at_logged_address(hello.raft_id, old);
            is_new.then(|| {
                (hello.raft_id, RaftNode { node: old.node.clone(), address: peer.address.clone() })
            })
        };
        peers.iter().filter_map(moved).collect()
    }
}
