//! `cluster topology`.

use clap::Args;
use dsync::api::RaftStatus;
use dsync_core::node::{RaftId, Role};
use schemars::JsonSchema;
use serde::Serialize;

use super::survey;
use crate::node::NodeRef;
use crate::raft::group::{self, Group, no_raft_text};
use crate::raft::verdict::leader_or_reason;
use crate::view::{Table, View};
use crate::{Answer, Backend, Long, Operation, Parameters, Result, Route};

/// Show the members by role: voters, learners, leader
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cluster topology -o yaml")]
pub struct Topology;

impl Operation for Topology {
    const ROUTE: Route = Route::get("/v1/cluster/topology");
    type Answer = ClusterTopology;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterTopology> {
        let mut known = survey::known_and_planned_nodes(backend).await?;
        let groups = group::fetch_groups(backend, None).await?;
        for one in groups.iter().flat_map(|group| &group.replies) {
            survey::add_or_merge_node(&mut known, one.known.clone());
        }
        Ok(ClusterTopology::from_groups(&known, &groups, &backend.expected()))
    }
}

/// The Raft state of the nodes of one role.
struct RoleState<'a> {
    role: Role,
    /// Whether the nodes have a Raft group. False if their state is in Redis.
    raft: bool,
    leader: Option<&'a RaftStatus>,
    /// The status of the leader, or else of the node that has seen the highest term.
    newest: Option<&'a RaftStatus>,
}

fn role_state(group: &Group) -> RoleState<'_> {
    let leader = leader_or_reason(group).ok();
    let answers = group.replies.iter().filter_map(|one| one.answer.as_ref().ok());
    let newest = leader.or_else(|| answers.max_by_key(|status| status.term));
    RoleState { role: group.role, raft: !group.elsewhere, leader, newest }
}

impl RoleState<'_> {
    fn membership_of(&self, node: &str) -> Option<&'static str> {
        let status = self.newest?;
        let is_in = |list: &[(String, String, RaftId)]| list.iter().any(|(name, ..)| name == node);
        match () {
            () if self.leader.is_some_and(|leader| leader.node == node) => Some("leader"),
            () if is_in(&status.voters) => Some("voter"),
            () if is_in(&status.learners) => Some("learner"),
            () => None,
        }
    }

    fn state(&self) -> GroupState {
        GroupState {
            cluster: self.newest.and_then(|status| status.cluster).map(|id| id.to_string()),
            leader: self.leader.map(|status| status.node.clone()),
            term: self.newest.map(|status| Long(status.term)),
            joint: self.newest.is_some_and(|status| status.joint),
        }
    }
}

fn describe_leader(part: &RoleState<'_>, one_of_several: bool) -> String {
    if !part.raft {
        return no_raft_text(part.role);
    }
    let who = part.leader.map_or_else(
        || "no leader".to_owned(),
        |leader| format!("{} leads in term {}", leader.node, leader.term),
    );
    if one_of_several { format!("{}: {who}", part.role) } else { who }
}

/// The nodes and their groups. The top-level state fields describe the first group that uses Raft.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterTopology {
    #[serde(flatten)]
    first: GroupState,
    /// Every node that is known or configured, by role and name.
    nodes: Vec<TopologyNode>,
    /// One group for each role that has nodes.
    groups: Vec<TopologyGroup>,
    #[serde(skip)]
    notes: Vec<String>,
    #[serde(skip)]
    labels: Vec<String>,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
struct GroupState {
    /// Id of the cluster.
    cluster: Option<String>,
    /// NODE_ID of the leader.
    leader: Option<String>,
    /// The term of the leader, or the latest term if there is no leader.
    term: Option<Long>,
    /// A membership change is in progress.
    joint: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TopologyGroup {
    #[serde(flatten)]
    state: GroupState,
    /// The role of the group's nodes.
    role: &'static str,
    /// False if the nodes keep their state in Redis.
    raft: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TopologyNode {
    /// NODE_ID, if any node knows it.
    node: Option<String>,
    /// `lock`, `queue` or `cache`, if any node knows it.
    role: Option<&'static str>,
    /// The address at which the node is reached.
    address: String,
    /// `leader`, `voter` or `learner`, if it is in a Raft group.
    part: Option<&'static str>,
    /// False only if `dsctl` was given node files, and none of them names it.
    expected: bool,
}

impl ClusterTopology {
    /// Builds the answer from the known nodes and their Raft groups. `expected` lists the nodes in
    /// the caller's node files.
    pub fn from_groups(known: &[NodeRef], groups: &[Group], expected: &[NodeRef]) -> Self {
        let parts: Vec<RoleState<'_>> = groups.iter().map(role_state).collect();
        let planned = |one: &NodeRef| {
            expected.is_empty()
                || expected.iter().any(|plan| {
                    plan.address == one.address || (plan.node.is_some() && plan.node == one.node)
                })
        };
        let node = |one: &NodeRef| TopologyNode {
            node: one.node.clone(),
            role: one.role.map(Role::as_str),
            address: one.address.clone(),
            part: parts
                .iter()
                .filter(|part| one.role.is_none_or(|role| role == part.role))
                .find_map(|part| part.membership_of(one.node.as_deref()?)),
            expected: planned(one),
        };
        let group = |part: &RoleState<'_>| TopologyGroup {
            state: part.state(),
            role: part.role.as_str(),
            raft: part.raft,
        };
        let mut sorted: Vec<&NodeRef> = known.iter().collect();
        sorted.sort_by_key(|one| (one.role, one.label()));
        let first = parts.iter().find(|part| part.raft).or(parts.first());
        Self {
            first: first.map_or_default(RoleState::state),
            nodes: sorted.into_iter().map(node).collect(),
            groups: parts.iter().map(group).collect(),
            notes: parts.iter().map(|part| describe_leader(part, parts.len() > 1)).collect(),
            labels: known.iter().map(|one| one.label().to_owned()).collect(),
        }
    }
}

impl Answer for ClusterTopology {
    const KIND: &'static str = "ClusterTopology";

    fn view(&self) -> View {
        let document = self.document();
        let columns = "NODE:node,ROLE:role,ADDRESS:address,IN GROUP:part,EXPECTED:expected";
        let table = Table::from_documents(document.array_field("nodes"), columns);
        let view = View::from(document).table(table).names(self.labels.clone());
        self.notes.iter().fold(view, View::note)
    }
}
