//! `raft peers`.

use std::collections::BTreeSet;

use clap::Args;
use dsync::api::RaftStatus;
use dsync_core::node::{RaftId, Role};
use schemars::JsonSchema;
use serde::Serialize;

use super::group::{self, Group};
use super::role::RoleArg;
use super::verdict;
use crate::node::NodeReply;
use crate::view::{Cell, Look, Severity, Table, View};
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route, Verdict, human};

/// Show the voters and learners of the Raft groups, including unreachable ones
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl raft peers")]
pub struct Peers {
    /// Only the Raft group of this role
    #[arg(long, value_name = "ROLE")]
    #[param(default = "lock")]
    role: Option<RoleArg>,
}

impl Operation for Peers {
    const ROUTE: Route = Route::get("/v1/raft/peers");
    type Answer = RaftPeers;

    async fn run(self, backend: &dyn Backend) -> Result<RaftPeers> {
        RaftPeers::from_groups(&group::fetch_groups(backend, self.role.map(Role::from)).await?)
    }
}

/// One peer, reachable or not.
#[derive(Debug, Clone)]
pub struct Peer<'a> {
    /// The peer's NODE_ID, or its address if the name is unknown.
    pub node: &'a str,
    /// The peer's Raft status, if it answered.
    pub status: Option<&'a RaftStatus>,
    /// Number of entries by which the peer's log is shorter than the longest log in the group.
    pub lag: Option<u64>,
    role: Role,
    address: &'a str,
    id: Option<RaftId>,
    voter: bool,
    /// Whether the peer answered and, if its name is a voter's, has that voter's Raft id. A node
    /// that lost its data comes back with a different id.
    up: bool,
    error: Option<String>,
}

/// Returns the peers of a group. Details of unreachable peers are taken from the replies of the
/// others.
pub fn peers_of<'a>(group: &'a Group) -> Vec<Peer<'a>> {
    if group.elsewhere {
        return Vec::new();
    }
    let role = group.role;
    let replies = &group.replies;
    let answers = || replies.iter().filter_map(|one| one.answer.as_ref().ok());
    let newest = answers().max_by_key(|status| (status.term, status.voters.len()));
    let voters = newest.map_or_default(|status| status.voters.as_slice());
    let learners = newest.map_or_default(|status| status.learners.as_slice());
    let end = answers().map(|status| status.last_log_index).max();
    let peer = |one: &'a NodeReply<RaftStatus>| {
        let status = one.answer.as_ref().ok();
        let node = one.known.label();
        let of = |list: &[(String, String, RaftId)]| {
            list.iter().find(|(name, ..)| name == node).map(|(.., id)| *id)
        };
        let votes = |id| voters.iter().any(|(name, _, voter)| name == node && *voter == id);
        Peer {
            role,
            node,
            address: status.map_or(&one.known.address, |status| &status.address),
            id: status.map(|status| status.id).or_else(|| of(voters)).or_else(|| of(learners)),
            voter: of(voters).is_some() || (voters.is_empty() && of(learners).is_none()),
            up: status.is_some_and(|status| of(voters).is_none() || votes(status.id)),
            status,
            lag: status.zip(end).map(|(status, end)| end.saturating_sub(status.last_log_index)),
            error: one.error(),
        }
    };
    let mut rows: Vec<_> = replies.iter().map(peer).collect();
    // If two processes have the same name, only the one with the voter's Raft id is a voter.
    let up: Vec<&str> = rows.iter().filter(|row| row.up).map(|row| row.node).collect();
    for row in rows.iter_mut().filter(|row| !row.up && up.contains(&row.node)) {
        row.voter = false;
    }
    rows
}

/// Returns a warning for each non-voting process that has the same name as a voter.
fn duplicate_name_warnings<'a>(rows: &'a [Peer<'_>]) -> impl Iterator<Item = String> + 'a {
    let is_twin = |row: &&Peer<'_>| {
        !row.voter
            && rows.iter().any(|one| one.voter && (one.role, one.node) == (row.role, row.node))
    };
    rows.iter().filter(is_twin).map(|row| {
        let node = row.node;
        let address = row.address;
        format!(
            "two nodes have the NODE_ID {node}: stop the one at {address}, which does not vote."
        )
    })
}

/// Returns a sentence that says how many voters of a group are down, and how many more may fail.
fn describe_group_health(group: &Group, one_of_several: bool) -> String {
    if group.elsewhere {
        return format!("{}.", group::no_raft_text(group.role));
    }
    let answers = group.replies.iter().filter_map(|one| one.answer.as_ref().ok());
    let clusters: BTreeSet<_> = answers.filter_map(|status| status.cluster).collect();
    if clusters.len() > 1 {
        let role = group.role;
        let count = clusters.len();
        return format!(
            "the {role} nodes belong to {count} clusters: see `dsctl doctor cluster health`."
        );
    }
    let rows = peers_of(group);
    let voters = rows.iter().filter(|row| row.voter).count();
    let led = verdict::find_leader(group).is_ok();
    let counts = |row: &&Peer<'_>| {
        row.up && (!led || row.status.is_some_and(verdict::is_in_contact_with_leader))
    };
    let up = rows.iter().filter(|row| row.voter).filter(counts).count();
    let summary = verdict::fault_tolerance_summary(voters, voters - up, led);
    if one_of_several { format!("{}: {summary}", group.role) } else { summary }
}

/// The voters and learners of Raft groups.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RaftPeers {
    /// The peers, sorted by role and name.
    items: Vec<RaftPeer>,
    #[serde(skip)]
    notes: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RaftPeer {
    /// The Raft id of the peer, if any node knows it.
    id: Option<Long>,
    /// NODE_ID, or its address if no node knows its name.
    node: String,
    /// The address at which the node is reached.
    address: String,
    /// `leader`, `follower`, `candidate`, `learner`, `forming`, `stopped`, or `down` if it did not answer.
    state: String,
    /// Whether the peer is a voter.
    voter: bool,
    /// The latest term that the node has seen.
    term: Option<Long>,
    /// Last index in the node's log.
    last_log_index: Option<Long>,
    /// Last index that the node knows to be committed.
    committed: Option<Long>,
    /// Last index that the node has applied.
    applied: Option<Long>,
    /// Number of entries by which its log is shorter than the longest.
    lag: Option<u64>,
    /// Whether the node answered.
    reachable: bool,
    /// For a leader: time since a quorum last acknowledged it.
    quorum_ack_age_ms: Option<u64>,
    /// For a follower: time since it last heard its leader.
    leader_contact_age_ms: Option<u64>,
    /// Why the peer did not answer.
    error: Option<String>,
    /// The role of the group's nodes.
    role: &'static str,
}

impl RaftPeer {
    fn from_peer(peer: Peer<'_>) -> Self {
        let status = peer.status;
        Self {
            id: peer.id.map(Long),
            node: peer.node.to_owned(),
            address: peer.address.to_owned(),
            state: status.map_or("down", |s| &s.state).to_owned(),
            voter: peer.voter,
            term: status.map(|s| Long(s.term)),
            last_log_index: status.map(|s| Long(s.last_log_index)),
            committed: status.map(|s| Long(s.committed)),
            applied: status.map(|s| Long(s.applied)),
            lag: peer.lag,
            reachable: status.is_some(),
            quorum_ack_age_ms: status.and_then(|s| s.quorum_ack_age_ms),
            leader_contact_age_ms: status.and_then(|s| s.leader_contact_age_ms),
            error: peer.error,
            role: peer.role.as_str(),
        }
    }

    fn state_cell(&self) -> Cell {
        let severity = match self.state.as_str() {
            "leader" => Severity::Good,
            "down" => Severity::Bad,
            _ => Severity::Plain,
        };
        Cell::State(self.state.clone(), severity)
    }

    /// Returns the text of the LAST CONTACT column: the time since a leader heard from a quorum,
    /// the time since a follower heard from its leader, or why the peer did not answer.
    fn last_contact_text(&self) -> String {
        if self.state == "leader" {
            let quorum = |age| format!("quorum {}", human::ms(age));
            return self.quorum_ack_age_ms.map_or_else(|| "no quorum yet".to_owned(), quorum);
        }
        let heard = self.leader_contact_age_ms.map(human::ms);
        heard.or_else(|| self.error.clone()).unwrap_or_else(|| "-".to_owned())
    }
}

impl RaftPeers {
    /// Builds the answer from the groups. Fails if none of them uses Raft.
    pub fn from_groups(groups: &[Group]) -> Result<Self> {
        group::first_raft_group(groups)?;
        let rows: Vec<_> = groups.iter().flat_map(peers_of).collect();
        let lines = groups.iter().map(|group| describe_group_health(group, groups.len() > 1));
        let notes = lines.chain(duplicate_name_warnings(&rows)).collect();
        Ok(Self { items: rows.into_iter().map(RaftPeer::from_peer).collect(), notes })
    }
}

impl Answer for RaftPeers {
    const KIND: &'static str = "RaftPeers";
    const ITEM_KIND: Option<&'static str> = Some("RaftPeer");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "NODE:node,ADDRESS:address,STATE,TERM:term,LOG:last_log_index,\
                       COMMITTED:committed,APPLIED:applied,LAG:lag,LAST CONTACT,ROLE:role";
        let table = Table::from_documents(document.records(), columns)
            .fill("STATE", self.items.iter().map(RaftPeer::state_cell))
            .fill("LAST CONTACT", self.items.iter().map(|one| Cell::text(one.last_contact_text())))
            .style_columns("COMMITTED,APPLIED,ADDRESS", Look::Spare);
        self.notes
            .iter()
            .fold(View::from(document).table(table), View::note)
            .with_name_field("node")
    }

    fn verdict(&self) -> Verdict {
        if self.items.iter().any(|one| one.reachable) { Verdict::Done } else { Verdict::Incomplete }
    }
}
