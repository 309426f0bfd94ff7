//! Replacement of a member that lost its data, and completion of changes that a previous leader
//! started.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::error::Fault;
use dsync_core::name::Name;
use dsync_core::node::{Hello, RaftId};
use dsync_core::raft::formation::{self, PeerAnswer};
use openraft::ChangeMembers;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::engine::Core;
use super::membership::members_of;
use super::types::RaftNode;

/// A new member that is silent for this time is given up until it answers again: other changes wait meanwhile.
const CATCH_UP: Duration = Duration::from_secs(10);

/// A pending membership change.
#[derive(Debug)]
pub(super) enum MembershipFix {
    /// A change is only half done: both the old and the new voters decide. Finish it, so that only
    /// these voters remain.
    Finish(BTreeSet<RaftId>),
    /// Remove the old raft ids of replaced members.
    Remove(BTreeSet<RaftId>),
    /// A voter lost its data: its node answers with another raft id.
    Replace(RaftId, Box<Hello>),
    /// These members have new addresses. The raft id in each call keeps another node there from passing as one of them.
    Move(BTreeMap<RaftId, RaftNode>),
}

impl fmt::Display for MembershipFix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Finish(_) => write!(f, "finish the membership change"),
            Self::Remove(_) => write!(f, "remove the old raft ids of replaced members"),
            Self::Move(_) => write!(f, "note the new addresses of members"),
            Self::Replace(_, hello) => write!(f, "replace the wiped node {}", hello.node),
        }
    }
}

/// Executes it.
pub(super) async fn repair(
    engine: &Core,
    what: &MembershipFix,
    taken_in: &PendingVoter,
) -> Result<String, Fault> {
    let ids = |ids: &BTreeSet<RaftId>| {
        let ids: Vec<String> = ids.iter().map(|id| format!("{id:016x}")).collect();
        ids.join(", ")
    };
    match what {
        MembershipFix::Finish(voters) => {
            let goal = ChangeMembers::ReplaceAllVoters(voters.clone());
            change(engine, goal).await.map_err(Fault::unavailable)?;
            Ok(format!("finished the membership change to {}", ids(voters)))
        }
        MembershipFix::Remove(ghosts) => {
            let goal = ChangeMembers::RemoveNodes(ghosts.clone());
            change(engine, goal).await.map_err(Fault::unavailable)?;
            Ok(format!("removed the old raft ids of replaced members: {}", ids(ghosts)))
        }
        MembershipFix::Move(members) => {
            change(engine, ChangeMembers::SetNodes(members.clone()))
                .await
                .map_err(Fault::unavailable)?;
            let all: Vec<String> = members.values().map(ToString::to_string).collect();
            Ok(format!("members have moved: {}", all.join(", ")))
        }
        MembershipFix::Replace(old, hello) => replace(engine, (*old, hello), taken_in).await,
    }
}

async fn change(engine: &Core, goal: ChangeMembers<RaftId, RaftNode>) -> Result<(), String> {
    let changed = engine.raft().change_membership(goal, false).await;
    changed.map(drop).map_err(|error| error.to_string())
}

/// A voter that is being replaced. The replacement is cancelled if the node loses its data again
/// meanwhile. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingVoter(Arc<Mutex<Option<(Name, RaftId, CancellationToken)>>>);

impl PendingVoter {
    fn begin(&self, hello: &Hello) -> CancellationToken {
        let given_up = CancellationToken::new();
        *self.0.lock() = Some((hello.node.clone(), hello.raft_id, given_up.clone()));
        given_up
    }

    /// Processes new greetings of the peers.
    pub(super) fn hear(&self, peers: &[PeerAnswer]) {
        let taken_in = self.0.lock();
        let Some((node, id, given_up)) = &*taken_in else { return };
        let mut answered = peers.iter().filter_map(|peer| peer.hello.as_ref().ok());
        if answered.any(|hello| hello.node == *node && hello.raft_id != *id) {
            given_up.cancel();
        }
    }
}

/// Adds the new instance of a voter, lets it catch up, and then lets it vote in place of the old
/// one.
pub(super) async fn replace(
    engine: &Core,
    (old, hello): (RaftId, &Hello),
    taken_in: &PendingVoter,
) -> Result<String, Fault> {
    let (from, to) = (format!("{old:016x}"), format!("{:016x}", hello.raft_id));
    tracing::warn!(node = %hello.node, from, to, "a member lost its data: it joins again");
    let failed = |error: String| Fault::unavailable(format!("replacing {}: {error}", hello.node));
    let given_up = taken_in.begin(hello);
    tokio::select! {
        biased;
        () = given_up.cancelled() => Err("its data was lost again".to_owned()),
        done = catch_up(engine, hello) => done,
    }
    .map_err(failed)?;
    let members = members_of(engine);
    let mut voters: BTreeSet<RaftId> = members.voters.keys().copied().collect();
    if !voters.remove(&old) {
        return Err(failed("it is no longer a voter".to_owned()));
    }
    voters.insert(hello.raft_id);
    change(engine, ChangeMembers::ReplaceAllVoters(voters)).await.map_err(failed)?;
    let ghosts = formation::stale_learners(&members_of(engine), hello.node.as_str(), hello.raft_id);
    if !ghosts.is_empty() {
        change(engine, ChangeMembers::RemoveNodes(ghosts)).await.map_err(failed)?;
    }
    Ok(format!("{} votes again under a new raft id {to}", hello.node))
}

/// Adds a learner, and waits until it has all entries that existed at the start.
async fn catch_up(engine: &Core, hello: &Hello) -> Result<(), String> {
    let raft = engine.raft();
    let node = RaftNode { node: hello.node.to_string(), address: hello.address.clone() };
    let late = || format!("it has not answered for {} s", CATCH_UP.as_secs());
    let mut until = Instant::now() + CATCH_UP;
    tokio::time::timeout_at(until, raft.add_learner(hello.raft_id, node, false))
        .await
        .map_err(|_| late())?
        .map_err(|error| error.to_string())?;
    // openraft would consider a learner up to date even if it lacks some thousand entries.
    let wanted = engine.metrics().last_log_index.unwrap_or(0);
    while matched(engine, hello.raft_id) < wanted {
        if engine.leader_time().is_none() {
            return Err("this node no longer leads; the next leader continues by itself".to_owned());
        }
        // A large state takes longer than any limit.
        let contact = engine.transport().contact(hello.raft_id);
        if let Some(answered) = contact.and_then(|contact| contact.last_success) {
            until = until.max(answered + CATCH_UP);
        }
        if engine.roster().has_removed_node(hello.node.as_str()) {
            return Err("it is being removed".to_owned());
        }
        if Instant::now() >= until {
            return Err(late());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// The last index that a member is known to have.
fn matched(engine: &Core, id: RaftId) -> u64 {
    let metrics = engine.metrics();
    let of_member = metrics.replication.as_ref().and_then(|r| r.get(&id)).and_then(Option::as_ref);
    of_member.map_or(0, openraft::LogId::index)
}
