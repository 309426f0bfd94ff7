//! Finds the node of a Raft group that a request goes to: the leader, if there is one.
//!
//! Questions about all nodes can go to any endpoint. Requests that read or change the state of one
//! group must reach a node of that group, and not another node that answered first.

use dsync_core::Code;
use dsync_core::node::Role;

use super::group::{self, Group};
use super::verdict;
use crate::node::{NodeRef, NodeRoute};
use crate::{Backend, Error, Result};

/// A group, and the connection to one of its nodes.
#[derive(Debug)]
pub struct GroupRoute {
    /// The role of its nodes.
    pub role: Role,
    /// To the leader, or else to any of its nodes.
    pub route: NodeRoute,
}

/// The group of this role; without a role that of the lock nodes, or else of the queue nodes.
///
/// # Errors
/// `WrongRole`: the nodes have no Raft group. `Unavailable`: none of its nodes answers.
pub async fn of(role: Option<Role>, backend: &dyn Backend) -> Result<GroupRoute> {
    place(&group::group(backend, role).await?, backend)
}

/// Returns a route to every Raft group if any node has all roles, because a change to such a node
/// applies to each group. Otherwise returns an empty list.
///
/// # Errors
/// `Unavailable`: one of the groups has no node that answers.
pub async fn all_groups_if_colocated(backend: &dyn Backend) -> Result<Vec<GroupRoute>> {
    let known = backend.nodes().await?;
    let has = |node: &NodeRef, role| known.contains(&NodeRef { role: Some(role), ..node.clone() });
    if !known.iter().any(|node| Role::ALL.into_iter().all(|role| has(node, role))) {
        return Ok(Vec::new());
    }
    let groups = group::groups(backend, None).await?;
    groups.iter().filter(|group| !group.elsewhere).map(|group| place(group, backend)).collect()
}

/// The group that a node belongs to.
///
/// # Errors
/// Those of [`of`]. `InvalidArgument`: `named` is another role.
pub(super) async fn of_node(
    node: &str,
    named: Option<Role>,
    backend: &dyn Backend,
) -> Result<GroupRoute> {
    let groups = group::groups(backend, None).await?;
    let role = agreed(
        &format!("{node} is"),
        role_of_node(&groups, node, named),
        named,
        &backend.spell("role"),
    )?;
    let Some(role) = role else { return place(group::main(&groups)?, backend) };
    match groups.into_iter().find(|group| group.role == role) {
        Some(found) => place(group::main(&[found])?, backend),
        None => of(Some(role), backend).await,
    }
}

/// Checks that a node has the role that the user named.
///
/// # Errors
/// `InvalidArgument`: it has another one.
pub(super) async fn is_of(node: &str, named: Option<Role>, backend: &dyn Backend) -> Result<()> {
    if named.is_some() {
        let groups = group::groups(backend, None).await?;
        agreed(
            &format!("{node} is"),
            role_of_node(&groups, node, named),
            named,
            &backend.spell("role"),
        )?;
    }
    Ok(())
}

/// Returns the role of `node`, preferring `named` if the node has several roles.
fn role_of_node(groups: &[Group], node: &str, named: Option<Role>) -> Option<Role> {
    let mut roles = groups.iter().filter(|group| group.has(node)).map(|group| group.role);
    roles.clone().find(|role| Some(*role) == named).or_else(|| roles.next())
}

fn place(group: &Group, backend: &dyn Backend) -> Result<GroupRoute> {
    Ok(GroupRoute { role: group.role, route: backend.route_to(chosen(group)?) })
}

/// The leader; without a leader any node, which then reports that. Pure.
fn chosen(group: &Group) -> Result<&NodeRef> {
    let leader = verdict::leader(group);
    let name = leader.as_ref().ok().map(|status| status.node.as_str());
    let answering = || group.replies.iter().filter(|one| one.answer.is_ok());
    // Prefer nodes that know a leader. This skips a node that is still waiting to be added, even if
    // it has the same name as the leader.
    let members =
        || answering().filter(|one| one.answer.as_ref().is_ok_and(|it| it.leader.is_some()));
    let known = members().find(|one| one.known.node.as_deref() == name);
    match (known.or_else(|| members().next()).or_else(|| answering().next()), leader) {
        (Some(one), _) => Ok(&one.known),
        (None, Err(why)) if !group.replies.is_empty() => Err(Error::new(Code::Unavailable, why)),
        (None, _) => {
            let role = group.role;
            let why = format!("no {role} node is known to the endpoints");
            let hint = "`dsctl raft peers` shows every Raft group; choose one with --role";
            Err(Error::new(Code::Unavailable, why)
                .hint(hint)
                .http_hint("GET /v1/cluster/topology shows every Raft group; choose one with role"))
        }
    }
}

/// The role, if the known one and the one that the caller named in `parameter` are the same. Pure.
pub fn agreed(
    what: &str,
    known: Option<Role>,
    named: Option<Role>,
    parameter: &str,
) -> Result<Option<Role>> {
    match (known, named) {
        (Some(is), Some(named)) if is != named => {
            Err(Error::usage(format!("{what} a {is} node, but {parameter} is {named}"))
                .hint(format!("nothing was done; leave {parameter} out")))
        }
        _ => Ok(known.or(named)),
    }
}

#[cfg(test)]
mod tests {
    use dsync::api::RaftStatus;
    use dsync_core::Fault;

    use crate::node::NodeReply;
    use crate::raft::sample::status;

    use super::*;

    fn reply(node: &str, leads: bool) -> NodeReply<RaftStatus> {
        let (state, ack) = if leads { ("leader", Some(5)) } else { ("follower", None) };
        let status = RaftStatus { state: state.to_owned(), quorum_ack_age_ms: ack, ..status(node) };
        NodeReply { known: known(node), answer: Ok(status) }
    }

    fn silent(node: &str) -> NodeReply<RaftStatus> {
        NodeReply { known: known(node), answer: Err(Fault::unavailable("connection refused")) }
    }

    fn known(node: &str) -> NodeRef {
        let address = format!("{node}:9001");
        NodeRef { node: Some(node.to_owned()), role: Some(Role::Queue), address }
    }

    fn group(replies: Vec<NodeReply<RaftStatus>>) -> Group {
        Group { role: Role::Queue, replies, elsewhere: false }
    }

    #[test]
    fn the_leader_is_asked_or_anyone_that_answers() {
        let led = group(vec![silent("a"), reply("b", false), reply("c", true)]);
        assert_eq!(chosen(&led).unwrap().label(), "c");
        let leaderless = group(vec![silent("a"), reply("b", false)]);
        assert_eq!(chosen(&leaderless).unwrap().label(), "b");
        let down = chosen(&group(vec![silent("a")])).unwrap_err();
        assert!(down.fault.message.contains("0 of 1 queue nodes answered"), "{down:?}");
        let unknown = chosen(&group(Vec::new())).unwrap_err();
        assert!(unknown.fault.message.contains("no queue node is known"), "{unknown:?}");
    }

    #[test]
    fn a_role_that_is_not_the_one_of_the_node_is_refused() {
        let lock = Some(Role::Lock);
        let queue = Some(Role::Queue);
        assert_eq!(agreed("a is", queue, None, "--role").unwrap(), queue);
        assert_eq!(agreed("a is", queue, queue, "--role").unwrap(), queue);
        assert_eq!(agreed("a is", None, lock, "--role").unwrap(), lock);
        let failure = agreed("a is", queue, lock, "--role").unwrap_err();
        assert_eq!(failure.fault.message, "a is a queue node, but --role is lock");
    }
}
