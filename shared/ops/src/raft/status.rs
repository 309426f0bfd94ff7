//! `raft status`.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest, RaftStatus, Replication};
use dsync_core::Code;
use dsync_core::node::{RaftId, Role};
use schemars::JsonSchema;
use serde::Serialize;

use super::leader::RaftMember;
use super::{OfRole, group, group_route, verdict};
use crate::view::{Cell, Table, View};
use crate::{
    Answer, Backend, Error, Long, Operation, Parameters, Reason, Result, Route, Served, human,
};

/// Show the Raft status of one node
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl raft status node-lock-1")]
pub struct Status {
    /// NODE_ID or HOST:PORT [default: the leader, or any node of the group]
    node: Option<String>,
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Status {
    const ROUTE: Route = Route::get("/v1/raft/status");
    type Answer = RaftDetails;

    async fn run(self, backend: &dyn Backend) -> Result<RaftDetails> {
        let status = match &self.node {
            Some(node) => fetch_node_status(node, self.of.role(), backend).await?,
            None => fetch_leader_status(self.of.role(), backend).await?,
        };
        Ok(RaftDetails::from_status(status))
    }
}

/// Fetches the Raft status of the named node.
async fn fetch_node_status(
    node: &str,
    role: Option<Role>,
    backend: &dyn Backend,
) -> Result<RaftStatus> {
    group_route::check_node_role(node, role, backend).await?;
    let route = backend.route_to_named(node)?.with_role(role);
    let served = backend.admin_at(&route, AdminRequest::RaftStatus).await;
    let Served { reply, by } = served.map_err(|error| {
        if error.fault.code == Code::WrongRole {
            error.with_reason(Reason::NoRaftGroup)
        } else {
            error
        }
    })?;
    if let AdminReply::Raft(status) = reply {
        Ok(*status)
    } else {
        Err(Error::unexpected_reply(&by))
    }
}

/// Fetches the Raft status of the leader, or of any reachable node if there is no leader.
async fn fetch_leader_status(role: Option<Role>, backend: &dyn Backend) -> Result<RaftStatus> {
    let group = group::fetch_raft_group(backend, role).await?;
    let why = match verdict::find_leader(&group) {
        Ok(leader) => return Ok(leader.clone()),
        Err(why) => why,
    };
    let any = group.replies.into_iter().find_map(|one| one.answer.ok());
    any.ok_or_else(|| Error::new(Code::Unavailable, why))
}

/// Raft as one node sees it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RaftDetails {
    /// NODE_ID of the node.
    node: String,
    /// The address at which the node is reached.
    address: String,
    /// The Raft id of the node, which changes if the node loses its data.
    id: Long,
    /// Id of the cluster that the node belongs to.
    cluster: Option<String>,
    /// `leader`, `follower`, `candidate`, `learner`, `forming` or `stopped`.
    state: String,
    /// The latest term that the node has seen.
    term: Long,
    /// The node's vote in its current term.
    vote: Option<RaftVote>,
    /// NODE_ID of the leader, as far as it knows.
    leader: Option<String>,
    /// Last index in the node's log.
    last_log_index: Long,
    /// Last index that is on its disk.
    flushed: Long,
    /// Last index that the node knows to be committed.
    committed: Long,
    /// Last index that the node has applied.
    applied: Long,
    /// Last index in its snapshot.
    snapshot: Long,
    /// Last index that was removed from its log.
    purged: Long,
    /// The members that vote.
    voters: Vec<RaftMember>,
    /// The members that only receive the log.
    learners: Vec<RaftMember>,
    /// A membership change is in progress.
    joint: bool,
    /// For a leader: time since a quorum last acknowledged it.
    quorum_ack_age_ms: Option<u64>,
    /// For a follower: time since it last heard its leader.
    leader_contact_age_ms: Option<u64>,
    /// For a leader: the replication progress of each peer.
    replication: Vec<RaftReplication>,
    /// Median duration of its recent flushes.
    fsync_p50_us: u64,
    /// 99th percentile of the duration of recent flushes, or the median of fewer than 100. A slow
    /// flush that is still in progress can raise this value.
    fsync_p99_us: u64,
    /// Number of elections in the last minute.
    elections_last_minute: u32,
    /// Why the last election started, and how it ended.
    last_election: Option<String>,
    /// How long it waits for a leader before it starts an election.
    election_timeout_ms: RaftElectionTimeout,
    /// Hash of the configured member list, in hexadecimal.
    fingerprint: String,
    /// Hash of the state after `applied`, in hexadecimal; zero if the state is large and was hashed recently.
    state_hash: String,
    /// The current problems of the node.
    problems: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RaftVote {
    /// Raft id of the candidate.
    id: Long,
    /// The candidate won.
    elected: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RaftReplication {
    /// Raft id of the peer.
    id: Long,
    /// NODE_ID of the peer.
    node: String,
    /// Last index that is known to be on its disk.
    matched: Option<Long>,
    /// Number of log entries by which the peer is behind.
    lag: u64,
    /// Time since its last answer.
    heartbeat_age_ms: Option<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RaftElectionTimeout {
    /// The minimum election timeout.
    shortest: u64,
    /// The maximum election timeout.
    longest: u64,
}

impl RaftDetails {
    /// Builds the answer from the Raft status that a node reported.
    pub fn from_status(status: RaftStatus) -> Self {
        let member = |(node, address, id): (String, String, RaftId)| RaftMember {
            id: Long(id),
            node,
            address,
        };
        let follower = |one: Replication| RaftReplication {
            id: Long(one.id),
            node: one.node,
            matched: one.matched.map(Long),
            lag: one.lag,
            heartbeat_age_ms: one.heartbeat_age_ms,
        };
        let (shortest, longest) = status.election_timeout_ms;
        Self {
            node: status.node,
            address: status.address,
            id: Long(status.id),
            cluster: status.cluster.map(|id| id.to_string()),
            state: status.state,
            term: Long(status.term),
            vote: status.vote.map(|(id, elected)| RaftVote { id: Long(id), elected }),
            leader: status.leader,
            last_log_index: Long(status.last_log_index),
            flushed: Long(status.flushed),
            committed: Long(status.committed),
            applied: Long(status.applied),
            snapshot: Long(status.snapshot),
            purged: Long(status.purged),
            voters: status.voters.into_iter().map(member).collect(),
            learners: status.learners.into_iter().map(member).collect(),
            joint: status.joint,
            quorum_ack_age_ms: status.quorum_ack_age_ms,
            leader_contact_age_ms: status.leader_contact_age_ms,
            replication: status.replication.into_iter().map(follower).collect(),
            fsync_p50_us: status.fsync_p50_us,
            fsync_p99_us: status.fsync_p99_us,
            elections_last_minute: status.elections_last_minute,
            last_election: status.last_election,
            election_timeout_ms: RaftElectionTimeout { shortest, longest },
            fingerprint: format!("{:016x}", status.fingerprint),
            state_hash: format!("{:016x}", status.state_hash),
            problems: status.problems,
        }
    }
}

impl Answer for RaftDetails {
    const KIND: &'static str = "RaftStatus";

    fn view(&self) -> View {
        let document = self.document();
        let columns = "node:node,address:address,id:id,cluster:cluster,state:state,term:term,vote,\
                       leader:leader,last log index:last_log_index,flushed:flushed,committed:committed,\
                       applied:applied,snapshot:snapshot,purged:purged,voters,learners,joint:joint,\
                       last quorum ack:quorum_ack_age_ms,last leader contact:leader_contact_age_ms,\
                       flush p50:fsync_p50_us,flush p99:fsync_p99_us,\
                       elections last minute:elections_last_minute,last election:last_election,\
                       election timeout,member list:fingerprint,state hash:state_hash";
        let won = |won| if won { " (elected)" } else { "" };
        let vote = Cell::from_option(self.vote.as_ref(), |vote| {
            Cell::text(format!("{}{}", vote.id.0, won(vote.elected)))
        });
        let RaftElectionTimeout { shortest, longest } = self.election_timeout_ms;
        let timeout = format!("{}-{}", human::ms(shortest), human::ms(longest));
        let fields = Table::from_documents(document.records(), columns)
            .fill("vote", [vote])
            .fill("voters", [member_names(&self.voters)])
            .fill("learners", [member_names(&self.learners)])
            .fill("election timeout", [Cell::text(timeout)]);
        let peers = "PEER:node,MATCHED:matched,LAG:lag,LAST ANSWER:heartbeat_age_ms";
        let peers = Table::from_documents(document.array_field("replication"), peers);
        let mut view = View::from(document).with_vertical_table(fields).with_name_field("node");
        if !self.replication.is_empty() {
            view = view.note("").table(peers);
        }
        self.problems.iter().fold(view, |view, problem| view.note(format!("problem: {problem}")))
    }
}

fn member_names(members: &[RaftMember]) -> Cell {
    let names: Vec<_> = members.iter().map(|one| one.node.as_str()).collect();
    if names.is_empty() { Cell::None } else { Cell::text(names.join(", ")) }
}
