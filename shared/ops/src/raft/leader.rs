//! `raft leader`.

use clap::Args;
use dsync::api::RaftStatus;
use dsync_core::Code;
use dsync_core::node::Role;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::group::{self, Group};
use super::{OfRole, verdict};
use crate::view::{Table, View};
use crate::{Answer, Backend, Error, Long, Operation, Parameters, Result, Route};

/// Show the leader, after asking every node
///
/// The leader must lead the highest term, and a quorum must have acknowledged it within the
/// election timeout. Exit code 69 if there is none.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl raft leader -o name")]
pub struct Leader {
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Leader {
    const ROUTE: Route = Route::get("/v1/raft/leader");
    type Answer = RaftLeader;

    async fn run(self, backend: &dyn Backend) -> Result<RaftLeader> {
        RaftLeader::from_groups(&group::fetch_groups(backend, self.of.role()).await?)
    }
}

/// The leader of the first Raft group, and those of all groups.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RaftLeader {
    #[serde(flatten)]
    first: RaftLeadership,
    /// One entry for each requested role.
    groups: Vec<RaftGroupLeader>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RaftLeadership {
    /// The node that leads.
    leader: RaftMember,
    /// The term of the leader.
    term: Long,
    /// Time since a quorum last acknowledged the leader.
    quorum_ack_age_ms: Option<u64>,
    /// The role of the group's nodes.
    role: &'static str,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
enum RaftGroupLeader {
    Led(RaftLeadership),
    Leaderless {
        /// The role of the group's nodes.
        role: &'static str,
        /// Always null, because the group has no leader.
        #[schemars(with = "Option<String>")]
        leader: (),
        /// Why there is no leader.
        error: String,
    },
}

/// A voter or a learner.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct RaftMember {
    /// The Raft id of the node, which changes if the node loses its data.
    pub(super) id: Long,
    /// NODE_ID of the node.
    pub(super) node: String,
    /// The address at which the node is reached.
    pub(super) address: String,
}

impl RaftLeadership {
    fn from_status(role: Role, leader: &RaftStatus) -> Self {
        let node = leader.node.clone();
        let address = leader.address.clone();
        Self {
            leader: RaftMember { id: Long(leader.id), node, address },
            term: Long(leader.term),
            quorum_ack_age_ms: leader.quorum_ack_age_ms,
            role: role.as_str(),
        }
    }
}

impl RaftLeader {
    /// Builds the answer from the groups. Fails if the first group that uses Raft has no leader.
    pub fn from_groups(groups: &[Group]) -> Result<Self> {
        let first = group::first_raft_group(groups)?;
        let leader = verdict::find_leader(first).map_err(|why| {
            Error::new(Code::Unavailable, why)
                .hint(
                    "`dsctl raft peers` shows every voter; `dsctl cluster wait --for leader` waits",
                )
                .http_hint("GET /v1/raft/peers shows every voter")
                .retryable()
        })?;
        let of_group = |group: &Group| match verdict::leader_or_reason(group) {
            Ok(leader) => RaftGroupLeader::Led(RaftLeadership::from_status(group.role, leader)),
            Err(error) => {
                RaftGroupLeader::Leaderless { role: group.role.as_str(), leader: (), error }
            }
        };
        let first = RaftLeadership::from_status(first.role, leader);
        Ok(Self { first, groups: groups.iter().map(of_group).collect() })
    }
}

impl Answer for RaftLeader {
    const KIND: &'static str = "RaftLeader";

    fn view(&self) -> View {
        let document = self.document();
        let groups = document.array_field("groups").iter();
        let led = groups.filter(|group| group.get("leader").is_some_and(Value::is_object));
        let columns = "NODE:leader.node,ADDRESS:leader.address,TERM:term,\
                   LAST QUORUM ACK:quorum_ack_age_ms,ROLE:role";
        let table = Table::from_documents(led, columns);
        let view = View::from(document).table(table);
        let notes = self.groups.iter().filter_map(|group| match group {
            RaftGroupLeader::Led(_) => None,
            RaftGroupLeader::Leaderless { role, error, .. } => Some(format!("{role}: {error}")),
        });
        notes.fold(view, View::note).names([self.first.leader.node.clone()])
    }
}
