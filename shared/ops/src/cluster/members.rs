//! `cluster members`, `cluster add` and `cluster remove`.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest};
use dsync_core::node::{ALL_ROLES, Role, same_node};
use dsync_core::raft::change::{MemberRequest, MemberState, MemberView};
use dsync_core::{Code, Effect};
use schemars::JsonSchema;
use serde::Serialize;

use crate::node::NodeRef;
use crate::raft::OfRole;
use crate::raft::group_route::{self, GroupRoute};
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
        ClusterMembers::fetch(self.of.role(), backend).await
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
        change_members(&self.nodes, self.of, MemberRequest::Add(self.nodes.clone()), backend).await
    }
}

/// Begin to remove members from a Raft group; they stop by themselves
#[derive(Debug, Clone, Args, Parameters)]
pub struct Remove {
    /// Names or addresses of members, which need not run
    #[arg(required = true, value_name = "NODE")]
    #[param(name = "node")]
    pub nodes: Vec<String>,
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Remove {
    const ROUTE: Route = Route::post("/v1/cluster/remove").without_idempotency_key();
    type Answer = ClusterMembers;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterMembers> {
        change_members(&self.nodes, self.of, MemberRequest::Remove(self.nodes.clone()), backend)
            .await
    }
}

/// Returns the role of the given nodes, if the cluster knows them or the caller specified it. Fails
/// if the two disagree.
async fn role_of_nodes(
    nodes: &[String],
    of: OfRole,
    backend: &dyn Backend,
) -> Result<Option<Role>> {
    let known = backend.nodes().await?;
    let mut role = None;
    for given in nodes {
        let is_it = |one: &&NodeRef| one.address == *given || same_node(one.label(), given);
        let its = known.iter().filter(is_it).find_map(|one| one.role);
        role = role.or(group_route::resolve_role(
            &format!("{given} is"),
            its,
            of.role(),
            &backend.spell("role"),
        )?);
    }
    Ok(role)
}

async fn change_members(
    nodes: &[String],
    of: OfRole,
    request: MemberRequest,
    backend: &dyn Backend,
) -> Result<ClusterMembers> {
    let all = group_route::all_groups_if_colocated(backend).await?;
    if all.is_empty() {
        let group =
            group_route::route_for_role(role_of_nodes(nodes, of, backend).await?, backend).await?;
        return send_member_request(&group, request, backend).await;
    }
    if of.role().is_some() {
        return Err(Error::usage("a node with all roles can only be added or removed as a whole")
            .hint(format!("nothing was done; leave {} out", backend.spell("role"))));
    }
    send_to_all_groups(&all, request, backend).await
}

/// Sends the request to each Raft group in turn, and merges the replies. After a partial failure,
/// repeating the request completes the change.
async fn send_to_all_groups(
    groups: &[GroupRoute],
    request: MemberRequest,
    backend: &dyn Backend,
) -> Result<ClusterMembers> {
    let mut answers = Vec::new();
    let mut unknown = None;
    let mut lacking = Vec::new();
    let is_removal = matches!(request, MemberRequest::Remove(_));
    for group in groups {
        match send_member_request(group, request.clone(), backend).await {
            Ok(members) => answers.push(members),
            // A partly completed add or remove can leave a node in only some of the groups.
            Err(error) if is_removal && error.fault.code == Code::NotFound => {
                unknown.get_or_insert(error);
                lacking.push(group);
            }
            Err(mut error) if !answers.is_empty() && request != MemberRequest::Show => {
                let more = format!(
                    "; only the {} nodes accepted the request: repeat it",
                    join_role_names(&answers)
                );
                error.fault.message.push_str(&more);
                error.fault.effect = Effect::Unknown;
                return Err(error);
            }
            Err(error) => return Err(error),
        }
    }
    if let MemberRequest::Remove(nodes) = &request
        && !answers.is_empty()
    {
        for group in lacking {
            answers.push(remove_existing_members(group, nodes, backend).await?);
        }
    }
    merge_member_lists(answers)
        .ok_or_else(|| unknown.unwrap_or_else(|| Error::unexpected_reply("the cluster")))
}

/// Removes `nodes` from `group`, skipping any that are not members of it.
async fn remove_existing_members(
    group: &GroupRoute,
    nodes: &[String],
    backend: &dyn Backend,
) -> Result<ClusterMembers> {
    let members = send_member_request(group, MemberRequest::Show, backend).await?;
    let is_member = |given: &&String| {
        members.items.iter().any(|one| one.address == **given || same_node(&one.node, given))
    };
    let nodes: Vec<String> = nodes.iter().filter(is_member).cloned().collect();
    if nodes.is_empty() {
        return Ok(members);
    }
    send_member_request(group, MemberRequest::Remove(nodes), backend).await
}

fn join_role_names<'a>(groups: impl IntoIterator<Item = &'a ClusterMembers>) -> String {
    groups.into_iter().map(|group| group.role_name).collect::<Vec<_>>().join(" and ")
}

/// Merges the member lists of several Raft groups, for nodes that have all roles. A node is shown
/// as a voter only if it is a voter in every group that lists it.
fn merge_member_lists(groups: Vec<ClusterMembers>) -> Option<ClusterMembers> {
    let mut items: Vec<ClusterMember> = Vec::new();
    for member in groups.iter().flat_map(|group| &group.items) {
        let Some(known) = items.iter_mut().find(|known| known.node == member.node) else {
            items.push(member.clone());
            continue;
        };
        known.state = if known.state == "voter" { member.state } else { known.state };
        known.answers &= member.answers;
        known.behind = known.behind.max(member.behind);
    }
    let mut advice: Vec<String> = groups.first()?.advice.clone();
    let pending = groups.iter().find(|group| group.stuck.is_some());
    let pending = pending.or_else(|| groups.iter().find(|group| group.pending.is_some()));
    for ClusterMember { node, .. } in items.iter().filter(|_| pending.is_none()) {
        let has = |group: &&ClusterMembers| group.items.iter().any(|one| one.node == *node);
        if !groups.iter().all(|group| has(&group)) {
            let roles = join_role_names(groups.iter().filter(has));
            advice
                .push(format!("{node} is a member for only some of its roles ({roles}): repeat the command that added or removed it"));
        }
    }
    let stuck = pending.and_then(|group| group.stuck.clone());
    let pending =
        pending.and_then(|it| Some(format!("{}: {}", it.role_name, it.pending.as_ref()?)));
    let first = groups.into_iter().next()?;
    Some(ClusterMembers {
        items,
        role_name: ALL_ROLES,
        role: None,
        pending,
        stuck,
        advice,
        ..first
    })
}

async fn send_member_request(
    group: &GroupRoute,
    request: MemberRequest,
    backend: &dyn Backend,
) -> Result<ClusterMembers> {
    let Served { reply, by } =
        backend.admin_at(&group.route, AdminRequest::Members(request)).await?;
    let AdminReply::Members(list) = reply else { return Err(Error::unexpected_reply(&by)) };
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
        role: Some(group.role),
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
    /// The role of the group's nodes, or `all`.
    #[serde(rename = "role")]
    role_name: &'static str,
    /// The role to use in follow-up requests. `None` means all roles.
    #[serde(skip)]
    pub role: Option<Role>,
    /// NODE_ID of the leader.
    leader: String,
    /// Index of the last entry in the leader's log.
    pub last_index: u64,
    /// The state of the membership change in progress; null if there is none.
    pub pending: Option<String>,
    /// What to do if the pending change is blocked by a node that does not answer or receives no
    /// log entries.
    pub stuck: Option<String>,
    /// What an operator should know after this request.
    pub advice: Vec<String>,
}

/// One member.
#[derive(Debug, Clone, Serialize, JsonSchema)]
struct ClusterMember {
    /// NODE_ID.
    node: String,
    /// The member's address, as recorded in the Raft log.
    address: String,
    /// `voter`, `joining` or `leaving`.
    state: &'static str,
    /// Whether the member responds to the leader.
    answers: bool,
    /// Number of log entries by which the member is behind the leader.
    behind: u64,
}

impl ClusterMembers {
    /// Fetches the members of the Raft group of `role`. Without a role, merges all groups if any
    /// node has all roles, and otherwise uses the default group, normally that of the lock nodes.
    pub async fn fetch(role: Option<Role>, backend: &dyn Backend) -> Result<Self> {
        let all = if role.is_none() {
            group_route::all_groups_if_colocated(backend).await?
        } else {
            Vec::new()
        };
        if !all.is_empty() {
            return send_to_all_groups(&all, MemberRequest::Show, backend).await;
        }
        send_member_request(
            &group_route::route_for_role(role, backend).await?,
            MemberRequest::Show,
            backend,
        )
        .await
    }

    /// Returns the addresses of the members that are not being removed.
    pub fn remaining_addresses(&self) -> Vec<String> {
        self.items
            .iter()
            .filter(|one| one.state != "leaving")
            .map(|one| one.address.clone())
            .collect()
    }

    /// Returns the largest number of log entries by which a joining member is behind the leader.
    pub fn max_joining_lag(&self) -> u64 {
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
        let table = Table::from_documents(document.records(), columns);
        let notes = self.pending.iter().chain(&self.stuck).chain(&self.advice);
        notes.fold(View::from(document).table(table).with_name_field("node"), |view, note| {
            view.note(note.clone())
        })
    }
}
