//! The Raft groups: the nodes of each role form one, except for queue nodes whose store is Redis.

use dsync::api::{AdminReply, AdminRequest, RaftStatus};
use dsync_core::Code;
use dsync_core::node::{RaftId, Role};
use futures::future::join_all;

use crate::cluster::survey::{
    ROUNDS, add_or_merge_node, configured_nodes, deduplicate_replies, node_info,
    query_node_about_itself, unknown_endpoints,
};
use crate::node::{NodeRef, NodeReply};
use crate::{Backend, Error, Reason, Result};

/// The roles whose nodes can have a Raft group.
const ROLES: [Role; 3] = [Role::Lock, Role::Queue, Role::Cache];

/// The nodes of one role, with their Raft status.
#[derive(Debug, Clone)]
pub struct Group {
    /// The role of the nodes.
    pub role: Role,
    /// The Raft status of each node.
    pub replies: Vec<NodeReply<RaftStatus>>,
    /// Whether the nodes keep their state in Redis, and therefore have no Raft group.
    pub elsewhere: bool,
}

impl Group {
    fn from_replies(role: Role, mut replies: Vec<NodeReply<RaftStatus>>) -> Self {
        let no_raft = |one: &NodeReply<RaftStatus>| matches!(&one.answer, Err(fault) if fault.code == Code::WrongRole);
        let elsewhere =
            replies.iter().any(no_raft) && replies.iter().all(|one| one.answer.is_err());
        replies.retain(|one| elsewhere || !no_raft(one));
        Self { role, replies, elsewhere }
    }

    /// Returns whether the node with this name belongs to the group.
    pub(super) fn has(&self, node: &str) -> bool {
        self.replies.iter().any(|one| one.known.node.as_deref() == Some(node))
    }

    /// Returns whether any node was found for this role.
    fn has_nodes(&self) -> bool {
        self.elsewhere || !self.replies.is_empty()
    }

    /// Returns whether at least one node of the group is confirmed to have this role.
    fn has_confirmed_role(&self) -> bool {
        self.elsewhere
            || self.replies.iter().any(|one| one.known.role.is_some() || one.answer.is_ok())
    }
}

/// Returns the error for a Raft command that is sent to nodes without a Raft group.
fn no_raft_error(role: Role) -> Error {
    Error::new(Code::WrongRole, no_raft_text(role))
        .with_reason(Reason::NoRaftGroup)
        .hint("lock and cache nodes have a Raft group, and so do queue nodes with STORE=raft")
}

/// Returns the message that says that the nodes of `role` have no Raft group.
pub fn no_raft_text(role: Role) -> String {
    match role {
        Role::Queue => "the queue nodes keep jobs in Redis and have no Raft group".to_owned(),
        Role::Lock | Role::Cache => format!("the {role} nodes have no Raft group"),
    }
}

/// Fetches the Raft group of `role`. Without a role, uses the first Raft group that exists, in the
/// order lock, queue, cache.
///
/// # Errors
/// `WrongRole`: the nodes have no Raft group.
pub(super) async fn fetch_raft_group(backend: &dyn Backend, role: Option<Role>) -> Result<Group> {
    first_raft_group(&fetch_groups(backend, role).await?).cloned()
}

/// Returns the first group that uses Raft. Fails if there is none.
pub(super) fn first_raft_group(groups: &[Group]) -> Result<&Group> {
    let role = groups.first().map_or(Role::Lock, |group| group.role);
    groups.iter().find(|group| !group.elsewhere).ok_or_else(|| no_raft_error(role))
}

/// Fetches the groups of all roles, or only that of `only`. The result has at least one group,
/// which may be empty.
pub async fn fetch_groups(backend: &dyn Backend, only: Option<Role>) -> Result<Vec<Group>> {
    let known = discover_all_nodes(backend).await?;
    let roles = ROLES.into_iter().filter(|role| only.is_none_or(|only| only == *role));
    let mut groups = join_all(roles.map(|role| fetch_group(backend, role, &known))).await;
    if only.is_none() {
        // Addresses that do not answer and whose role is unknown count as lock nodes only if no
        // other group is known.
        let others = groups.iter().any(Group::has_confirmed_role);
        groups.retain(|group| if others { group.has_confirmed_role() } else { group.has_nodes() });
    }
    if groups.is_empty() {
        groups.push(Group { role: Role::Lock, replies: Vec::new(), elsewhere: false });
    }
    Ok(groups)
}

/// Returns the nodes in the node directory, and any other endpoints that answer. Queries the nodes
/// whose role is unknown.
async fn discover_all_nodes(backend: &dyn Backend) -> Result<Vec<NodeRef>> {
    let mut all = backend.nodes().await?;
    let mut unclear = unknown_endpoints(backend, &all);
    unclear.extend(all.iter().filter(|one| one.role.is_none()).cloned());
    for one in join_all(unclear.into_iter().map(|one| node_info(backend, one))).await {
        if one.answer.is_ok() {
            add_or_merge_node(&mut all, one.known);
        }
    }
    Ok(all)
}

/// Fetches the Raft status of every node of a role, including voters that are known only from the
/// replies of other nodes.
async fn fetch_group(backend: &dyn Backend, role: Role, known: &[NodeRef]) -> Group {
    // A node whose role is unknown may be a lock node.
    let is_one = |one: &&NodeRef| one.role.map_or(role == Role::Lock, |its| its == role);
    let mut known: Vec<NodeRef> = known.iter().filter(is_one).cloned().collect();
    let mut replies: Vec<NodeReply<RaftStatus>> = Vec::new();
    for _ in 0..ROUNDS {
        let unasked = known.get(replies.len()..).unwrap_or_default().to_vec();
        if unasked.is_empty() {
            break;
        }
        let answers = join_all(unasked.into_iter().map(|one| fetch_status(backend, one))).await;
        let first = replies.len();
        replies.extend(answers);
        for one in listed_members(role, replies.get(first..).unwrap_or_default()) {
            add_or_merge_node(&mut known, one);
        }
        if replies.iter().all(|one| one.answer.as_ref().map_or(true, |s| s.voters.is_empty())) {
            for one in configured_peers(backend, role, &replies).await {
                add_or_merge_node(&mut known, one);
            }
        }
    }
    let members = listed_members(role, &replies);
    if !members.is_empty() {
        let mut peers = configured_peers(backend, role, &replies).await;
        peers.extend(members);
        let planned = backend.expected();
        let expected = |one: &NodeRef| planned.iter().any(|plan| plan.address == one.address);
        replies.retain(|one| is_member_or_peer(&one.known, &peers) || expected(&one.known));
    }
    let mut replies = deduplicate_replies(replies);
    replies.extend(fetch_shadowed_voters(backend, role, &replies).await);
    replies.sort_by_key(|one| one.known.label().to_owned());
    Group::from_replies(role, replies)
}

/// Queries by address the voters whose name was answered by a different process, and returns those
/// that are still running.
async fn fetch_shadowed_voters(
    backend: &dyn Backend,
    role: Role,
    replies: &[NodeReply<RaftStatus>],
) -> Vec<NodeReply<RaftStatus>> {
    let voters = shadowed_voters(replies);
    let ask =
        |(_, address)| fetch_status(backend, NodeRef { node: None, role: Some(role), address });
    let answers = join_all(voters.clone().into_iter().map(ask)).await;
    let is_it = |one: &NodeReply<RaftStatus>, id| one.answer.as_ref().is_ok_and(|s| s.id == id);
    let all = answers.into_iter().zip(voters);
    all.filter_map(|(one, (id, _))| is_it(&one, id).then_some(one)).collect()
}

/// Returns the ids and addresses of the voters whose name was answered by a different process.
fn shadowed_voters(replies: &[NodeReply<RaftStatus>]) -> Vec<(RaftId, String)> {
    let answers = || replies.iter().filter_map(|one| one.answer.as_ref().ok());
    let newest = answers().max_by_key(|status| (status.term, status.voters.len()));
    let hidden = newest.into_iter().flat_map(|status| &status.voters).filter(|(node, at, id)| {
        answers().any(|other| other.node == *node && other.id != *id && other.address != *at)
    });
    hidden.map(|(_, address, id)| (*id, address.clone())).collect()
}

/// Returns whether a node is a member or a configured peer. A node that only sent a hello to the
/// cluster, under a name of its own choice, is not part of the Raft group.
fn is_member_or_peer(one: &NodeRef, members_and_peers: &[NodeRef]) -> bool {
    members_and_peers.iter().any(|other| other.is_same_node(one) || other.address == one.address)
}

/// Returns the voters and learners that the replies list.
fn listed_members(role: Role, replies: &[NodeReply<RaftStatus>]) -> Vec<NodeRef> {
    replies
        .iter()
        .filter_map(|one| one.answer.as_ref().ok())
        .flat_map(|status| status.voters.iter().chain(&status.learners))
        .map(|(node, address, _)| NodeRef {
            node: Some(node.clone()),
            role: Some(role),
            address: address.clone(),
        })
        .collect()
}

/// Fetches the configured peers of the first node that answered. While the group is forming, there
/// is no other list of its members.
async fn configured_peers(
    backend: &dyn Backend,
    role: Role,
    replies: &[NodeReply<RaftStatus>],
) -> Vec<NodeRef> {
    let Some(one) = replies.iter().find(|one| one.answer.is_ok()) else { return Vec::new() };
    match node_info(backend, one.known.clone()).await.answer {
        Ok(info) => configured_nodes(&info).filter(|one| one.role == Some(role)).collect(),
        Err(_) => Vec::new(),
    }
}

/// Fetches the Raft status of one node.
async fn fetch_status(backend: &dyn Backend, mut known: NodeRef) -> NodeReply<RaftStatus> {
    let status = |reply| {
        let AdminReply::Raft(status) = reply else { return None };
        Some((status.address.clone(), *status))
    };
    let answer = query_node_about_itself(backend, &known, AdminRequest::RaftStatus, status).await;
    if let Ok(status) = &answer {
        known.node = Some(status.node.clone());
    }
    NodeReply { known, answer }
}

#[cfg(test)]
mod tests {
    use dsync_core::Fault;

    use crate::raft::sample;

    use super::*;

    fn node_ref(node: Option<&str>, address: &str) -> NodeRef {
        NodeRef { node: node.map(str::to_owned), role: None, address: address.to_owned() }
    }

    fn reply(
        role: Option<Role>,
        answer: std::result::Result<RaftStatus, Fault>,
    ) -> NodeReply<RaftStatus> {
        NodeReply { known: NodeRef { role, ..node_ref(Some("a"), "h:1") }, answer }
    }

    fn redis_node_reply() -> NodeReply<RaftStatus> {
        reply(Some(Role::Queue), Err(Fault::new(Code::WrongRole, "it has no Raft")))
    }

    #[test]
    fn node_that_only_sent_a_hello_is_not_in_the_raft_group() {
        let cluster = [node_ref(Some("a"), "h:1"), node_ref(None, "h:2")];
        assert!(is_member_or_peer(&node_ref(Some("a"), "elsewhere:1"), &cluster));
        assert!(is_member_or_peer(&node_ref(Some("b"), "h:2"), &cluster));
        assert!(!is_member_or_peer(&node_ref(Some("wrong"), "h:9"), &cluster));
    }

    #[test]
    fn redis_nodes_form_no_raft_group_and_do_not_mask_raft_nodes() {
        let silent = reply(Some(Role::Queue), Err(Fault::unavailable("refused")));
        let redis = Group::from_replies(Role::Queue, vec![redis_node_reply(), silent]);
        assert!(redis.elsewhere);
        let mixed = Group::from_replies(
            Role::Queue,
            vec![redis_node_reply(), reply(None, Ok(sample::sample_status("b")))],
        );
        assert!(!mixed.elsewhere);
        assert_eq!(mixed.replies.len(), 1);
    }

    #[test]
    fn default_group_is_the_first_that_uses_raft() {
        let group = |role, elsewhere| Group { role, replies: Vec::new(), elsewhere };
        let lock = group(Role::Lock, false);
        let queue = group(Role::Queue, false);
        assert_eq!(first_raft_group(&[lock, queue]).unwrap().role, Role::Lock);
        assert_eq!(first_raft_group(&[group(Role::Queue, false)]).unwrap().role, Role::Queue);
        let failure = first_raft_group(&[group(Role::Queue, true)]).unwrap_err();
        assert_eq!(failure.fault.code, Code::WrongRole);
        assert!(failure.fault.message.contains("jobs in Redis"), "{}", failure.fault.message);
    }
}
