//! The Raft groups: the lock nodes form one; the queue nodes and the cache nodes form others unless
//! their store is Redis.

use dsync::api::{AdminReply, AdminRequest, RaftStatus};
use dsync_core::Code;
use dsync_core::node::Role;
use futures::future::join_all;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};

use super::{
    NodeRef, NodeReply, ROUNDS, ask_itself, configured, directory, learn, node_info, strangers,
    without_doubles,
};

/// The roles whose nodes can have a Raft group.
const ROLES: [Role; 3] = [Role::Lock, Role::Queue, Role::Cache];

/// The nodes of one role.
#[derive(Debug)]
pub(crate) struct Group {
    /// Their role.
    pub(crate) role: Role,
    /// The Raft status of each node.
    pub(crate) said: Vec<NodeReply<RaftStatus>>,
    /// Their state is in Redis, so they have no Raft group.
    pub(crate) elsewhere: bool,
}

impl Group {
    fn of(role: Role, mut said: Vec<NodeReply<RaftStatus>>) -> Self {
        let no_raft = |one: &NodeReply<RaftStatus>| matches!(&one.answer, Err(fault) if fault.code == Code::WrongRole);
        let elsewhere = said.iter().any(no_raft) && said.iter().all(|one| one.answer.is_err());
        said.retain(|one| elsewhere || !no_raft(one));
        Self { role, said, elsewhere }
    }

    /// Whether a node belongs to the group.
    pub(crate) fn has(&self, node: &str) -> bool {
        self.said.iter().any(|one| one.known.node.as_deref() == Some(node))
    }

    /// Whether there is anything to show.
    fn is_there(&self) -> bool {
        self.elsewhere || !self.said.is_empty()
    }

    /// Whether at least one of its nodes is known to have this role.
    fn is_known(&self) -> bool {
        self.elsewhere || self.said.iter().any(|one| one.known.role.is_some() || one.answer.is_ok())
    }
}

/// The failure for a Raft command to nodes without a Raft group.
pub(crate) fn no_raft(role: Role) -> Failure {
    Failure::new(Code::WrongRole, no_raft_text(role))
        .hint("lock nodes have a Raft group, and so do queue and cache nodes with STORE=raft")
}

/// Its text.
pub(crate) fn no_raft_text(role: Role) -> String {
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
pub(crate) async fn group(ctx: &Ctx, role: Option<Role>) -> Result<Group> {
    main(groups(ctx, role).await?)
}

/// The first of the groups that has Raft.
pub(crate) fn main(groups: Vec<Group>) -> Result<Group> {
    let role = groups.first().map_or(Role::Lock, |group| group.role);
    groups.into_iter().find(|group| !group.elsewhere).ok_or_else(|| no_raft(role))
}

/// Every group, or that of one role. The result has at least one group, which may be empty.
pub(crate) async fn groups(ctx: &Ctx, only: Option<Role>) -> Result<Vec<Group>> {
    let known = everyone(ctx).await?;
    let roles = ROLES.into_iter().filter(|role| only.is_none_or(|only| only == *role));
    let known = &known;
    let asked = roles.map(async |role| Group::of(role, statuses(ctx, role, known).await));
    let mut groups = join_all(asked).await;
    if only.is_none() {
        // Addresses that do not answer and whose role is unknown count as lock nodes only if no
        // other group is known.
        let others = groups.iter().any(Group::is_known);
        groups.retain(|group| if others { group.is_known() } else { group.is_there() });
    }
    if groups.is_empty() {
        groups.push(Group { role: Role::Lock, said: Vec::new(), elsewhere: false });
    }
    Ok(groups)
}

/// The nodes of the directory, and endpoints that answer but are not in it, with their roles.
async fn everyone(ctx: &Ctx) -> Result<Vec<NodeRef>> {
    let mut all = directory(ctx).await?;
    let mut unclear = strangers(ctx, &all);
    unclear.extend(all.iter().filter(|one| one.role.is_none()).cloned());
    for one in join_all(unclear.into_iter().map(|one| node_info(ctx, one))).await {
        if one.answer.is_ok() {
            learn(&mut all, one.known);
        }
    }
    Ok(all)
}

/// The Raft status of every node of a role. Voters that only others name are asked too.
async fn statuses(ctx: &Ctx, role: Role, known: &[NodeRef]) -> Vec<NodeReply<RaftStatus>> {
    // A node whose role is unknown may be a lock node.
    let is_one = |one: &&NodeRef| one.role.map_or(role == Role::Lock, |its| its == role);
    let mut known: Vec<NodeRef> = known.iter().filter(is_one).cloned().collect();
    let mut said: Vec<NodeReply<RaftStatus>> = Vec::new();
    for _ in 0..ROUNDS {
        let unasked = known.get(said.len()..).unwrap_or_default().to_vec();
        if unasked.is_empty() {
            break;
        }
        let answers = join_all(unasked.into_iter().map(|one| status(ctx, one))).await;
        let first = said.len();
        said.extend(answers);
        for one in members(role, said.get(first..).unwrap_or_default()) {
            learn(&mut known, one);
        }
        if said.iter().all(|one| one.answer.as_ref().map_or(true, |s| s.voters.is_empty())) {
            for one in configured_peers(ctx, role, &said).await {
                learn(&mut known, one);
            }
        }
    }
    let members = members(role, &said);
    if !members.is_empty() {
        let mut peers = configured_peers(ctx, role, &said).await;
        peers.extend(members);
        let expected =
            |one: &NodeRef| ctx.settings.expected.iter().any(|e| e.address == one.address);
        said.retain(|one| belongs(&one.known, &peers) || expected(&one.known));
    }
    let mut said = without_doubles(said);
    said.extend(hidden_voters(ctx, role, &said).await);
    said.sort_by_key(|one| one.known.label().to_owned());
    said
}

/// Voters that still answer at their own address, although another process answered to their name.
async fn hidden_voters(
    ctx: &Ctx,
    role: Role,
    said: &[NodeReply<RaftStatus>],
) -> Vec<NodeReply<RaftStatus>> {
    let answers = || said.iter().filter_map(|one| one.answer.as_ref().ok());
    let newest = answers().max_by_key(|status| (status.term, status.voters.len()));
    let hidden = newest.into_iter().flat_map(|status| &status.voters).filter(|(node, at, id)| {
        answers().any(|other| other.node == *node && other.id != *id && other.address != *at)
    });
    let asked = hidden.map(async |(_, address, id)| {
        let at = NodeRef { node: None, role: Some(role), address: address.clone() };
        Some(status(ctx, at).await).filter(|one| one.answer.as_ref().is_ok_and(|s| s.id == *id))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Whether a node is a member or a configured peer. A node that only greeted the cluster with a
/// name of its choice is not part of its Raft group.
fn belongs(one: &NodeRef, members_and_peers: &[NodeRef]) -> bool {
    members_and_peers.iter().any(|other| other.same(one) || other.address == one.address)
}

/// The voters and learners in the answers.
fn members(role: Role, said: &[NodeReply<RaftStatus>]) -> Vec<NodeRef> {
    said.iter()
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
async fn configured_peers(ctx: &Ctx, role: Role, said: &[NodeReply<RaftStatus>]) -> Vec<NodeRef> {
    let Some(one) = said.iter().find(|one| one.answer.is_ok()) else { return Vec::new() };
    match node_info(ctx, one.known.clone()).await.answer {
        Ok(info) => configured(&info).filter(|one| one.role == Some(role)).collect(),
        Err(_) => Vec::new(),
    }
}

/// The Raft status of one node.
async fn status(ctx: &Ctx, mut known: NodeRef) -> NodeReply<RaftStatus> {
    let status = |reply| match reply {
        AdminReply::Raft(status) => Some((status.address.clone(), *status)),
        _ => None,
    };
    let answer = ask_itself(ctx, &known, AdminRequest::RaftStatus, status).await;
    if let Ok(status) = &answer {
        known.node = Some(status.node.clone());
    }
    NodeReply { known, answer }
}

#[cfg(test)]
mod tests {
    use dsync_core::Fault;

    use crate::raft::view::sample;

    use super::*;

    fn known(node: Option<&str>, address: &str) -> NodeRef {
        NodeRef { node: node.map(str::to_owned), role: None, address: address.to_owned() }
    }

    fn said(
        role: Option<Role>,
        answer: std::result::Result<RaftStatus, Fault>,
    ) -> NodeReply<RaftStatus> {
        NodeReply { known: NodeRef { role, ..known(Some("a"), "h:1") }, answer }
    }

    fn in_redis() -> NodeReply<RaftStatus> {
        said(Some(Role::Queue), Err(Fault::new(Code::WrongRole, "it has no Raft")))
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
        let silent = said(Some(Role::Queue), Err(Fault::unavailable("refused")));
        let redis = Group::of(Role::Queue, vec![in_redis(), silent]);
        assert!(redis.elsewhere);
        let mixed = Group::of(Role::Queue, vec![in_redis(), said(None, Ok(sample::status("b")))]);
        assert!(!mixed.elsewhere);
        assert_eq!(mixed.said.len(), 1);
    }

    #[test]
    fn the_main_group_is_the_first_that_has_a_raft() {
        let group = |role, elsewhere| Group { role, said: Vec::new(), elsewhere };
        let (lock, queue) = (group(Role::Lock, false), group(Role::Queue, false));
        assert_eq!(main(vec![lock, queue]).unwrap().role, Role::Lock);
        assert_eq!(main(vec![group(Role::Queue, false)]).unwrap().role, Role::Queue);
        let failure = main(vec![group(Role::Queue, true)]).unwrap_err();
        assert_eq!(failure.fault.code, Code::WrongRole);
        assert!(failure.fault.message.contains("jobs in Redis"), "{}", failure.fault.message);
    }
}
