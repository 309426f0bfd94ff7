//! `cluster members`, `cluster add` and `cluster remove`.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest};
use dsync_core::node::{Role, same_node};
use dsync_core::raft::change::{MemberRequest, MemberState, MemberView};
use schemars::JsonSchema;
use serde::Serialize;

use crate::node::NodeRef;
use crate::raft::{OfRole, group_route};
use crate::view::{Table, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, Served};

/// Show the members of a Raft group, and a change of them that is under way
#[derive(Debug, Clone, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cluster members --role queue")]
pub struct Members {
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Members {
    const ROUTE: Route = Route::get("/v1/cluster/members");
    type Answer = ClusterMembers;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterMembers> {
        ClusterMembers::of(self.of.role(), backend).await
    }
}

/// Begin to add nodes to a Raft group; they vote once all of them have caught up
#[derive(Debug, Clone, Args, Parameters)]
pub struct Add {
    /// Addresses or names of nodes that run with an empty DATA_DIR, and JOIN or a member in PEER_ADDRESSES
    #[arg(required = true, value_name = "ADDRESS")]
    #[param(name = "node")]
    nodes: Vec<String>,
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Add {
    const ROUTE: Route = Route::post("/v1/cluster/add").without_idempotency_key();
    type Answer = ClusterMembers;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterMembers> {
        let role = role_of(&self.nodes, self.of, backend).await?;
        ask(role, MemberRequest::Add(self.nodes), backend).await
    }
}

/// Begin to remove members from a Raft group; they stop by themselves
#[derive(Debug, Clone, Args, Parameters)]
pub struct Remove {
    /// Names or addresses of members, which need not run
    #[arg(required = true, value_name = "NODE")]
    #[param(name = "node")]
    nodes: Vec<String>,
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Remove {
    const ROUTE: Route = Route::post("/v1/cluster/remove").without_idempotency_key();
    type Answer = ClusterMembers;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterMembers> {
        let role = role_of(&self.nodes, self.of, backend).await?;
        ask(role, MemberRequest::Remove(self.nodes), backend).await
    }
}

/// The role of these nodes, as far as any node knows them.
async fn role_of(nodes: &[String], of: OfRole, backend: &dyn Backend) -> Result<Option<Role>> {
    let (known, mut role) = (backend.nodes().await?, None);
    for given in nodes {
        let is_it = |one: &&NodeRef| one.address == *given || same_node(one.label(), given);
        let its = known.iter().filter(is_it).find_map(|one| one.role);
        role = role.or(group_route::agreed(
            &format!("{given} is"),
            its,
            of.role(),
            &backend.spell("role"),
        )?);
    }
    Ok(role)
}

async fn ask(
    role: Option<Role>,
    request: MemberRequest,
    backend: &dyn Backend,
) -> Result<ClusterMembers> {
    let group = group_route::of(role, backend).await?;
    let Served { reply, by } =
        backend.admin_at(&group.route, AdminRequest::Members(request)).await?;
    let AdminReply::Members(list) = reply else { return Err(Error::unexpected(&by)) };
    let last_index = list.last_index;
    let item = |MemberView { node, address, state, is_live, matched }| ClusterMember {
        node,
        address,
        state: match state {
            MemberState::Voter => "voter",
            MemberState::Joining => "joining",
            MemberState::Leaving => "leaving",
        },
        answers: is_live,
        behind: last_index.saturating_sub(matched.unwrap_or(0)),
    };
    Ok(ClusterMembers {
        items: list.members.into_iter().map(item).collect(),
        role_name: group.role.as_str(),
        role: group.role,
        leader: by,
        last_index,
        pending: list.pending,
        stuck: list.stuck,
        advice: list.advice,
    })
}

/// The members of a Raft group, as its leader sees them.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterMembers {
    items: Vec<ClusterMember>,
    /// The role of its nodes.
    #[serde(rename = "role")]
    role_name: &'static str,
    /// The same, for further requests.
    #[serde(skip)]
    pub role: Role,
    /// NODE_ID of the leader.
    leader: String,
    /// The last entry of its log.
    pub last_index: u64,
    /// The state of the change that is under way; null: there is none.
    pub pending: Option<String>,
    /// If that change needs a node that does not answer, or gets no entries: what to do.
    pub stuck: Option<String>,
    /// What an operator should know after this request.
    pub advice: Vec<String>,
}

/// One member.
#[derive(Debug, Serialize, JsonSchema)]
struct ClusterMember {
    /// NODE_ID.
    node: String,
    /// Its address in the log.
    address: String,
    /// `voter`, `joining` or `leaving`.
    state: &'static str,
    /// It answers the leader.
    answers: bool,
    /// The number of log entries that it lacks.
    behind: u64,
}

impl ClusterMembers {
    /// The members of the group of this role, or else of the lock nodes.
    pub async fn of(role: Option<Role>, backend: &dyn Backend) -> Result<Self> {
        ask(role, MemberRequest::Show, backend).await
    }

    /// The addresses of the members that are not being removed.
    pub fn staying(&self) -> Vec<String> {
        self.items
            .iter()
            .filter(|one| one.state != "leaving")
            .map(|one| one.address.clone())
            .collect()
    }

    /// The most entries that a newcomer lacks.
    pub fn behind(&self) -> u64 {
        let joining = self.items.iter().filter(|one| one.state == "joining");
        joining.map(|one| one.behind).max().unwrap_or(0)
    }
}

impl Answer for ClusterMembers {
    const KIND: &'static str = "ClusterMembers";
    const ITEM_KIND: Option<&'static str> = Some("ClusterMember");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "NODE:node,ADDRESS:address,STATE:state,ANSWERS:answers,BEHIND:behind";
        let table = Table::of(document.records(), columns);
        let notes = self.pending.iter().chain(&self.stuck).chain(&self.advice);
        notes.fold(View::from(document).table(table).named("node"), |view, note| {
            view.note(note.clone())
        })
    }
}
