//! The Raft groups: the lock nodes form one; the queue nodes and the cache nodes form others unless
//! their store is Redis.

use dsync::api::{AdminReply, AdminRequest, RaftStatus};
use dsync_core::Code;
use dsync_core::node::{RaftId, Role};
use futures::future::join_all;

use crate::cluster::survey::{
    ROUNDS, ask_itself, configured, learn, node_info, strangers, without_doubles,
};
use crate::node::{NodeRef, NodeReply};
use crate::{Backend, Error, Reason, Result};

/// The roles whose nodes can have a Raft group.
const ROLES: [Role; 3] = [Role::Lock, Role::Queue, Role::Cache];

/// The nodes of one role.
#[derive(Debug, Clone)]
pub struct Group {
    /// Their role.
    pub role: Role,
    /// The Raft status of each node.
    pub replies: Vec<NodeReply<RaftStatus>>,
    /// Their state is in Redis, so they have no Raft group.
    pub elsewhere: bool,
}

impl Group {
    fn of(role: Role, mut replies: Vec<NodeReply<RaftStatus>>) -> Self {
        let no_raft = |one: &NodeReply<RaftStatus>| matches!(&one.answer, Err(fault) if fault.code == Code::WrongRole);
        let elsewhere =
            replies.iter().any(no_raft) && replies.iter().all(|one| one.answer.is_err());
        replies.retain(|one| elsewhere || !no_raft(one));
        Self { role, replies, elsewhere }
    }

    /// Whether a node belongs to the group.
    pub(super) fn has(&self, node: &str) -> bool {
        self.replies.iter().any(|one| one.known.node.as_deref() == Some(node))
    }

    /// Whether there is anything to show.
    fn is_there(&self) -> bool {
        self.elsewhere || !self.replies.is_empty()
    }

    /// Whether at least one of its nodes is known to have this role.
    fn is_known(&self) -> bool {
        self.elsewhere
            || self.replies.iter().any(|one| one.known.role.is_some() || one.answer.is_ok())
    }
}

/// The failure for a Raft command to nodes without a Raft group.
fn no_raft(role: Role) -> Error {
    Error::new(Code::WrongRole, no_raft_text(role))
        .because(Reason::NoRaftGroup)
        .hint("lock nodes have a Raft group, and so do queue and cache nodes with STORE=raft")
}

/// Its text.
pub fn no_raft_text(role: Role) -> String {
    match role {
        Role::Queue => "the queue nodes keep jobs in Redis and have no Raft group".to_owned(),
        Role::Cache => "the cache nodes keep values in Redis and have no Raft group".to_owned(),
        Role::Lock => format!("the {role} nodes keep their state in Redis and have no Raft group"),
    }
}

/// The group of this role; without a role that of the lock nodes, or else of the queue nodes, or
/// else of the cache nodes.
///
/// # Errors
/// `WrongRole`: the nodes have no Raft group.
pub(super) async fn group(backend: &dyn Backend, role: Option<Role>) -> Result<Group> {
    main(&groups(backend, role).await?).cloned()
}

/// The first of the groups that has Raft.
pub(super) fn main(groups: &[Group]) -> Result<&Group> {
    let role = groups.first().map_or(Role::Lock, |group| group.role);
    groups.iter().find(|group| !group.elsewhere).ok_or_else(|| no_raft(role))
}

/// Every group, or that of one role. The result has at least one group, which may be empty.
pub async fn groups(backend: &dyn Backend, only: Option<Role>) -> Result<Vec<Group>> {
    let known = everyone(backend).await?;
    let roles = ROLES.into_iter().filter(|role| only.is_none_or(|only| only == *role));
    let mut groups = join_all(roles.map(|role| ask_group(backend, role, &known))).await;
    if only.is_none() {
        // Addresses that do not answer and whose role is unknown count as lock nodes only if no
        // other group is known.
        let others = groups.iter().any(Group::is_known);
        groups.retain(|group| if others { group.is_known() } else { group.is_there() });
    }
    if groups.is_empty() {
        groups.push(Group { role: Role::Lock, replies: Vec::new(), elsewhere: false });
    }
    Ok(groups)
}

/// The nodes of the directory, and endpoints that answer but are not in it, with their roles.
async fn everyone(backend: &dyn Backend) -> Result<Vec<NodeRef>> {
    let mut all = backend.nodes().await?;
    let mut unclear = strangers(backend, &all);
    unclear.extend(all.iter().filter(|one| one.role.is_none()).cloned());
    for one in join_all(unclear.into_iter().map(|one| node_info(backend, one))).await {
        if one.answer.is_ok() {
            learn(&mut all, one.known);
        }
    }
    Ok(all)
}

/// Asks every node of a role for its Raft status. Voters that only others name are asked too.
async fn ask_group(backend: &dyn Backend, role: Role, known: &[NodeRef]) -> Group {
    // A node whose role is unknown may be a lock node.
    let is_one = |one: &&NodeRef| one.role.map_or(role == Role::Lock, |its| its == role);
    let mut known: Vec<NodeRef> = known.iter().filter(is_one).cloned().collect();
    let mut replies: Vec<NodeReply<RaftStatus>> = Vec::new();
    for _ in 0..ROUNDS {
        let unasked = known.get(replies.len()..).unwrap_or_default().to_vec();
        if unasked.is_empty() {
            break;
        }
        let answers = join_all(unasked.into_iter().map(|one| status(backend, one))).await;
        let first = replies.len();
        replies.extend(answers);
        for one in members(role, replies.get(first..).unwrap_or_default()) {
            learn(&mut known, one);
        }
        if replies.iter().all(|one| one.answer.as_ref().map_or(true, |s| s.voters.is_empty())) {
            for one in configured_peers(backend, role, &replies).await {
                learn(&mut known, one);
            }
        }
    }
    let members = members(role, &replies);
    if !members.is_empty() {
        let mut peers = configured_peers(backend, role, &replies).await;
        peers.extend(members);
        let planned = backend.expected();
        let expected = |one: &NodeRef| planned.iter().any(|plan| plan.address == one.address);
        replies.retain(|one| belongs(&one.known, &peers) || expected(&one.known));
    }
    let mut replies = without_doubles(replies);
    replies.extend(hidden_voters(backend, role, &replies).await);
    replies.sort_by_key(|one| one.known.label().to_owned());
    Group::of(role, replies)
}

/// Voters that still answer at their own address, although another process answered to their name.
async fn hidden_voters(
    backend: &dyn Backend,
    role: Role,
    replies: &[NodeReply<RaftStatus>],
) -> Vec<NodeReply<RaftStatus>> {
    let voters = shadowed(replies);
    let ask = |(_, address)| status(backend, NodeRef { node: None, role: Some(role), address });
    let answers = join_all(voters.clone().into_iter().map(ask)).await;
    let is_it = |one: &NodeReply<RaftStatus>, id| one.answer.as_ref().is_ok_and(|s| s.id == id);
    let all = answers.into_iter().zip(voters);
    all.filter_map(|(one, (id, _))| is_it(&one, id).then_some(one)).collect()
}

/// The ids and addresses of voters to whose name another process answered.
fn shadowed(replies: &[NodeReply<RaftStatus>]) -> Vec<(RaftId, String)> {
    let answers = || replies.iter().filter_map(|one| one.answer.as_ref().ok());
    let newest = answers().max_by_key(|status| (status.term, status.voters.len()));
    let hidden = newest.into_iter().flat_map(|status| &status.voters).filter(|(node, at, id)| {
        answers().any(|other| other.node == *node && other.id != *id && other.address != *at)
    });
    hidden.map(|(_, address, id)| (*id, address.clone())).collect()
}

/// Whether a node is a member or a configured peer. A node that only greeted the cluster with a
/// name of its choice is not part of its Raft group.
fn belongs(one: &NodeRef, members_and_peers: &[NodeRef]) -> bool {
    members_and_peers.iter().any(|other| other.same(one) || other.address == one.address)
}

/// The voters and learners in the answers.
fn members(role: Role, replies: &[NodeReply<RaftStatus>]) -> Vec<NodeRef> {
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

/// The peers in the configuration of the first node that answers. While the group is forming, there
/// is no other source.
async fn configured_peers(
    backend: &dyn Backend,
    role: Role,
    replies: &[NodeReply<RaftStatus>],
) -> Vec<NodeRef> {
    let Some(one) = replies.iter().find(|one| one.answer.is_ok()) else { return Vec::new() };
    match node_info(backend, one.known.clone()).await.answer {
        Ok(info) => configured(&info).filter(|one| one.role == Some(role)).collect(),
        Err(_) => Vec::new(),
    }
}

/// The Raft status of one node.
async fn status(backend: &dyn Backend, mut known: NodeRef) -> NodeReply<RaftStatus> {
    let status = |reply| {
        let AdminReply::Raft(status) = reply else { return None };
        Some((status.address.clone(), *status))
    };
    let answer = ask_itself(backend, &known, AdminRequest::RaftStatus, status).await;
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

    fn known(node: Option<&str>, address: &str) -> NodeRef {
        NodeRef { node: node.map(str::to_owned), role: None, address: address.to_owned() }
    }

    fn reply(
        role: Option<Role>,
        answer: std::result::Result<RaftStatus, Fault>,
    ) -> NodeReply<RaftStatus> {
        NodeReply { known: NodeRef { role, ..known(Some("a"), "h:1") }, answer }
    }

    fn in_redis() -> NodeReply<RaftStatus> {
        reply(Some(Role::Queue), Err(Fault::new(Code::WrongRole, "it has no Raft")))
    }

    #[test]
    fn who_only_greeted_the_cluster_is_no_part_of_its_raft() {
        let cluster = [known(Some("a"), "h:1"), known(None, "h:2")];
        assert!(belongs(&known(Some("a"), "elsewhere:1"), &cluster));
        assert!(belongs(&known(Some("b"), "h:2"), &cluster));
        assert!(!belongs(&known(Some("wrong"), "h:9"), &cluster));
    }

    #[test]
    fn nodes_with_redis_are_no_raft_group_and_hide_none() {
        let silent = reply(Some(Role::Queue), Err(Fault::unavailable("refused")));
        let redis = Group::of(Role::Queue, vec![in_redis(), silent]);
        assert!(redis.elsewhere);
        let mixed = Group::of(Role::Queue, vec![in_redis(), reply(None, Ok(sample::status("b")))]);
        assert!(!mixed.elsewhere);
        assert_eq!(mixed.replies.len(), 1);
    }

    #[test]
    fn the_main_group_is_the_first_that_has_a_raft() {
        let group = |role, elsewhere| Group { role, replies: Vec::new(), elsewhere };
        let lock = group(Role::Lock, false);
        let queue = group(Role::Queue, false);
        assert_eq!(main(&[lock, queue]).unwrap().role, Role::Lock);
        assert_eq!(main(&[group(Role::Queue, false)]).unwrap().role, Role::Queue);
        let failure = main(&[group(Role::Queue, true)]).unwrap_err();
        assert_eq!(failure.fault.code, Code::WrongRole);
        assert!(failure.fault.message.contains("jobs in Redis"), "{}", failure.fault.message);
    }
}
