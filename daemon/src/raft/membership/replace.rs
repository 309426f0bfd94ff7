//! Replacement of a member that lost its data, and completion of changes that a previous leader
//! started.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::Code;
use dsync_core::logs::NodeEvent;
use dsync_core::node::{Hello, RaftId, Standing};
use dsync_core::problem::{Explanation, Problem};
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::formation::{self, PeerAnswer};
use dsync_core::raft::roster::Intent;
use openraft::ChangeMembers;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{ALIVE, Members};
use crate::raft::types::RaftNode;
use crate::task::spawn;

/// A replacement is abandoned if the new member does not answer, or receives no entries, for this
/// long. Other membership changes are blocked in the meantime.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed replacement.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A pending membership change.
#[derive(Debug)]
enum MembershipFix {
    /// Finish a change that was left in joint consensus, so that only these voters remain.
    Finish(BTreeSet<RaftId>),
    /// Remove the old raft ids of replaced members.
    Remove(BTreeSet<RaftId>),
    /// Record that the node with this raft id and address has the same name as a live voter.
    Rival(RaftId, RaftNode),
    /// A voter lost its data: its node answers with another raft id.
    Replace(RaftId, Box<Hello>),
    /// Update the addresses of these members. Each call carries a raft id, so another node at such
    /// an address cannot be mistaken for the member.
    Move(BTreeMap<RaftId, RaftNode>),
}

impl fmt::Display for MembershipFix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Finish(_) => write!(f, "finish the membership change"),
            Self::Remove(_) => write!(f, "remove the old raft ids of replaced members"),
            Self::Rival(_, rival) => {
                write!(f, "record that {rival} uses the same NODE_ID as a voter")
            }
            Self::Move(_) => write!(f, "record the new addresses of members"),
            Self::Replace(_, hello) => write!(f, "replace the wiped node {}", hello.node),
        }
    }
}

/// The address and raft id of the node that most recently began to replace a voter, and a token
/// that cancels the replacement if that node loses its data again.
#[derive(Debug, Default)]
pub(super) struct PendingVoter(Mutex<Option<(String, RaftId, CancellationToken)>>);

impl PendingVoter {
    fn begin(&self, hello: &Hello) -> CancellationToken {
        let given_up = CancellationToken::new();
        *self.0.lock() = Some((hello.address.clone(), hello.raft_id, given_up.clone()));
        given_up
    }

    /// Cancels the replacement if the new node's address now answers with a different raft id.
    fn cancel_if_wiped_again(&self, peers: &[PeerAnswer]) {
        let pending_voter = self.0.lock();
        let Some((address, id, given_up)) = &*pending_voter else { return };
        let mut answered = peers.iter().filter_map(|peer| peer.hello.as_ref().ok());
        if answered.any(|hello| hello.address == *address && hello.raft_id != *id) {
            given_up.cancel();
        }
    }
}

impl Members {
    /// On the leader, finishes the changes of a previous leader and replaces voters that lost their
    /// data. Runs one fix at a time, in a background task so that discovery continues.
    pub(super) fn start_next_membership_fix(self: &Arc<Self>, me: &Hello, peers: &[PeerAnswer]) {
        let leads = self.engine.leader_time().is_some() && self.engine.quorum_lost_for().is_none();
        if !leads {
            return;
        }
        self.pending_voter.cancel_if_wiped_again(peers);
        let Ok(turn) = Arc::clone(&self.changing).try_lock_owned() else { return };
        let Some(what) = self.next_membership_fix(me, peers) else { return };
        let members = Arc::clone(self);
        spawn(async move {
            match members.apply_membership_fix(&what).await {
                Ok(text) => tracing::warn!(event = %NodeEvent::MembersChanged, "{text}"),
                Err(why) => {
                    tracing::warn!(why, "cannot {what} yet");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            drop(turn);
        });
    }

    fn next_membership_fix(&self, me: &Hello, peers: &[PeerAnswer]) -> Option<MembershipFix> {
        let membership = self.engine.metrics().membership_config;
        // openraft leaves finishing a joint change to the leader that started it, which may be
        // gone.
        if let [_, .., voters] = membership.get_joint_config().as_slice() {
            return Some(MembershipFix::Finish(voters.clone()));
        }
        let members = self.members();
        let roster = self.engine.roster();
        let mut rivals = self
            .non_voters_sharing_voter_name()
            .into_iter()
            .filter(|one| one.is_proven && !roster.is_rival(one.id));
        if let Some(rival) = rivals.next() {
            return Some(MembershipFix::Rival(rival.id, rival.node));
        }
        let answered = peers.iter().filter_map(|p| p.hello.as_ref().ok());
        let ghosts = formation::find_leftover_learners(&members, answered.chain([me]));
        if !ghosts.is_empty() {
            return Some(MembershipFix::Remove(ghosts));
        }
        let may_follow = |Hello { node, raft_id, .. }: &Hello| {
            !(roster.has_removed_node(node.as_str())
                || roster.has_removed_id(*raft_id)
                || roster.is_rival(*raft_id))
        };
        let wiped = formation::find_wiped_voters(me, &members, peers);
        let dead =
            wiped.into_iter().filter(|(old, hello)| !self.is_alive(*old) && may_follow(hello));
        // Try the candidates round-robin. Otherwise one that cannot catch up would block the
        // others.
        let last = self.pending_voter.0.lock().as_ref().map(|(_, id, _)| *id);
        let dead = dead.min_by_key(|(_, hello)| (Some(hello.raft_id) <= last, hello.raft_id));
        let replace = dead.map(|(old, hello)| MembershipFix::Replace(old, Box::new(hello.clone())));
        replace.or_else(|| {
            Some(self.members_with_new_address(peers))
                .filter(|all| !all.is_empty())
                .map(MembershipFix::Move)
        })
    }

    /// Returns the running nodes that share a voter's name but are not voters in their own log.
    fn non_voters_sharing_voter_name(&self) -> Vec<Namesake> {
        let transport = self.engine.transport();
        let voters = self.voters();
        let running = transport.nodes().running_nodes(self.role);
        let others = running.into_iter().filter(|(one, _)| one.standing == Standing::Waiting);
        let namesakes = others.filter(|(one, _)| !voters.contains_key(&one.raft_id)).filter_map(
            |(one, since)| {
                let (voter, _) = voters.iter().find(|(_, voter)| voter.node == one.node)?;
                let alive_at = transport.contact(*voter).and_then(|contact| contact.alive_at);
                let is_proven = *voter == transport.raft_id() || alive_at > Some(since);
                Some(Namesake {
                    id: one.raft_id,
                    node: RaftNode { node: one.node, address: one.address },
                    is_proven,
                })
            },
        );
        namesakes.collect()
    }

    /// Returns a problem for each running node that has claimed the name of a live voter.
    pub fn duplicate_name_problems(&self) -> Vec<Problem> {
        let roster = self.engine.roster();
        let members = self.members();
        let is_rival = |one: &Namesake| {
            (one.is_proven || roster.is_rival(one.id)) && !members.learners.contains_key(&one.id)
        };
        let problem = |Namesake { node: RaftNode { node, address }, .. }| {
            let what =
                format!("two nodes have the NODE_ID {node}: a voter, and a newer one at {address}");
            Problem::duplicate_node_id(Explanation::new(what).fix(format!(
                "give the node at {address} its own NODE_ID and an empty DATA_DIR; if it is to replace the voter, \
                 stop the voter, and run dsctl raft replace {node}"
            )))
        };
        self.non_voters_sharing_voter_name().into_iter().filter(is_rival).map(problem).collect()
    }

    async fn apply_membership_fix(&self, what: &MembershipFix) -> Result<String, String> {
        let ids = |ids: &BTreeSet<RaftId>| {
            let ids: Vec<String> = ids.iter().map(|id| format!("{id:016x}")).collect();
            ids.join(", ")
        };
        let at = self.membership_log_id();
        match what {
            MembershipFix::Finish(voters) => {
                self.change_membership_if_at(at, ChangeMembers::ReplaceAllVoters(voters.clone()))
                    .await?;
                Ok(format!("finished the membership change to {}", ids(voters)))
            }
            MembershipFix::Remove(ghosts) => {
                self.change_membership_if_at(at, ChangeMembers::RemoveNodes(ghosts.clone()))
                    .await?;
                Ok(format!("removed the old raft ids of replaced members: {}", ids(ghosts)))
            }
            MembershipFix::Rival(id, rival) => {
                self.engine
                    .propose_intent(&Intent::Rival(*id))
                    .await
                    .map_err(|error| error.to_string())?;
                Ok(format!(
                    "{rival} uses the same NODE_ID as a running voter, so it can only join through `dsctl raft replace`"
                ))
            }
            MembershipFix::Move(members) => {
                self.change_membership_if_at(at, ChangeMembers::SetNodes(members.clone())).await?;
                let all: Vec<String> = members.values().map(ToString::to_string).collect();
                Ok(format!("members have moved: {}", all.join(", ")))
            }
            MembershipFix::Replace(old, hello) => self.replace_voter(*old, hello).await,
        }
    }

    /// Replaces the voter named `node` with the new instance that now uses that name.
    ///
    /// # Errors
    /// `NotFound`: no such voter; `Conflict`: it still has its data, or that of another cluster, or
    /// two nodes claim its name; `Unavailable`: it does not answer, or did not catch up in time.
    ///
    /// # Cancel safety
    /// Once started, the replacement continues even if the future is dropped.
    pub async fn replace_voter_by_name(
        self: &Arc<Self>,
        node: &str,
        me: &Hello,
        peers: &[PeerAnswer],
    ) -> Result<String, CausedFault> {
        let before = self.voter_id_by_name(node)?;
        let hello = formation::find_replacement(me, node, before, peers)?.clone();
        if self.is_alive(before) {
            return Err(CausedFault::unavailable(format!(
                "{node} answered under its raft id {before:016x} within the last {} s: it cannot \
                 be replaced while it is alive",
                ALIVE.as_secs()
            )));
        }
        let turn = Arc::clone(&self.changing).lock_owned().await;
        let old = self.voter_id_by_name(node)?;
        if old == hello.raft_id {
            // The leader has already replaced the voter automatically.
            return Ok(format!("{node} votes again under a new raft id {old:016x}"));
        }
        let members = Arc::clone(self);
        let work = async move {
            let done = members.replace_voter(old, &hello).await;
            if let Ok(text) = &done {
                tracing::warn!(event = %NodeEvent::MembersChanged, "{text}");
            }
            drop(turn);
            done
        };
        let failed = |why: &dyn fmt::Display| format!("replacing {node}: {why}");
        let done =
            spawn(work).await.map_err(|error| CausedFault::new(Code::Internal, failed(&error)))?;
        done.map_err(|why| CausedFault::unavailable(failed(&why)))
    }

    /// Adds the new instance of a voter, lets it catch up, and then lets it vote in place of the
    /// old one.
    async fn replace_voter(&self, old: RaftId, hello: &Hello) -> Result<String, String> {
        let from = format!("{old:016x}");
        let to = format!("{:016x}", hello.raft_id);
        tracing::warn!(node = %hello.node, from, to, "a member lost its data: it joins again");
        let given_up = self.pending_voter.begin(hello);
        let caught_up = given_up.run_until_cancelled(self.add_learner_and_catch_up(hello)).await;
        caught_up.ok_or("the replacement node lost its data again")??;
        let at = self.membership_log_id();
        let mut voters: BTreeSet<RaftId> = self.members().voters.into_keys().collect();
        if !voters.remove(&old) {
            return Err("the member to replace is no longer a voter".to_owned());
        }
        if self.is_alive(old) {
            return Err("the voter that it would replace is answering again".to_owned());
        }
        voters.insert(hello.raft_id);
        self.change_voters(at, voters).await?;
        let ghosts = formation::stale_learners(&self.members(), hello.node.as_str(), hello.raft_id);
        if !ghosts.is_empty() {
            self.change_membership_if_at(
                self.membership_log_id(),
                ChangeMembers::RemoveNodes(ghosts),
            )
            .await?;
        }
        Ok(format!("{} votes again under a new raft id {to}", hello.node))
    }

    /// Adds a learner, and waits until it has all entries that existed at the start.
    async fn add_learner_and_catch_up(&self, hello: &Hello) -> Result<(), String> {
        let node = RaftNode { node: hello.node.to_string(), address: hello.address.clone() };
        let mut why = format!("it has not answered for {} s", CATCH_UP_TIMEOUT.as_secs());
        let mut until = Instant::now() + CATCH_UP_TIMEOUT;
        tokio::time::timeout_at(until, self.engine.raft().add_learner(hello.raft_id, node, false))
            .await
            .map_err(|_| why.clone())?
            .map_err(|error| error.to_string())?;
        // openraft would consider a learner up to date even if it lacks some thousand entries.
        let wanted = self.last_index();
        loop {
            let mut seats = self.member_states(wanted);
            seats.all.retain(|seat| seat.votes || seat.id == hello.raft_id);
            let is_live = seats.all.iter().any(|seat| seat.id == hello.raft_id && seat.is_live);
            match seats.learner_lag_blocker() {
                None if is_live => return Ok(()),
                None => {}
                Some(stuck) if stuck.fix.is_some() => why = stuck.why,
                // Extend the deadline while the learner is catching up, because a large state could
                // exceed any fixed timeout.
                Some(_) => until = Instant::now() + CATCH_UP_TIMEOUT,
            }
            if self.engine.leader_time().is_none() {
                return Err("this node no longer leads; the next leader continues the replacement"
                    .to_owned());
            }
            if self.engine.roster().has_removed_node(hello.node.as_str()) {
                return Err("the node is being removed from the cluster".to_owned());
            }
            if Instant::now() >= until {
                return Err(why);
            }
            self.probe_lagging_members(&seats).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// A running node that has the name of a voter.
struct Namesake {
    id: RaftId,
    node: RaftNode,
    /// Whether the voter was alive after this node was first seen, which proves that they are two
    /// different processes.
    is_proven: bool,
}
