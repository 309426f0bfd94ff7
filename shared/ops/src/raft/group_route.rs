//! Finds the node of a Raft group that a request goes to: the leader, if there is one.
//!
//! Queries about all nodes can go to any endpoint. Requests that read or change the state of one
//! group must reach a node of that group, not whichever node answers first.

use dsync_core::Code;
use dsync_core::node::Role;

use super::group::{self, Group};
use super::verdict;
use crate::node::{NodeRef, NodeRoute};
use crate::{Backend, Error, Result};

/// A group, and the connection to one of its nodes.
#[derive(Debug)]
pub struct GroupRoute {
    /// The role of the group's nodes.
    pub role: Role,
    /// The route to the leader, or to any reachable node of the group if there is no leader.
    pub route: NodeRoute,
}

/// Returns the route to the Raft group of `role`. Without a role, uses the first Raft group that
/// exists, in the order lock, queue, cache.
///
/// # Errors
/// `WrongRole`: the nodes have no Raft group. `Unavailable`: none of its nodes answers.
pub async fn route_for_role(role: Option<Role>, backend: &dyn Backend) -> Result<GroupRoute> {
    route_to_group(&group::fetch_raft_group(backend, role).await?, backend)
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
    let groups = group::fetch_groups(backend, None).await?;
    groups
        .iter()
        .filter(|group| !group.elsewhere)
        .map(|group| route_to_group(group, backend))
        .collect()
}

/// Returns the route to the Raft group that `node` belongs to.
///
/// # Errors
/// Fails like `route_for_role`, and with `InvalidArgument` if the node's role is not `named`.
pub(super) async fn route_to_group_of_node(
    node: &str,
    named: Option<Role>,
    backend: &dyn Backend,
) -> Result<GroupRoute> {
    let groups = group::fetch_groups(backend, None).await?;
    let role = resolve_role(
        &format!("{node} is"),
        role_of_node(&groups, node, named),
        named,
        &backend.spell("role"),
    )?;
    let Some(role) = role else {
        return route_to_group(group::first_raft_group(&groups)?, backend);
    };
    match groups.into_iter().find(|group| group.role == role) {
        Some(found) => route_to_group(group::first_raft_group(&[found])?, backend),
        None => route_for_role(Some(role), backend).await,
    }
}

/// Checks that a node has the role that the user named.
///
/// # Errors
/// Returns `InvalidArgument` if the node has a different role.
pub(super) async fn check_node_role(
    node: &str,
    named: Option<Role>,
    backend: &dyn Backend,
) -> Result<()> {
    if named.is_some() {
        let groups = group::fetch_groups(backend, None).await?;
        resolve_role(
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

fn route_to_group(group: &Group, backend: &dyn Backend) -> Result<GroupRoute> {
    Ok(GroupRoute { role: group.role, route: backend.route_to(choose_target_node(group)?) })
}

/// Chooses the node to send a request to: the leader, or else any reachable node, which will then
/// report that there is no leader.
fn choose_target_node(group: &Group) -> Result<&NodeRef> {
    let leader = verdict::find_leader(group);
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

/// Returns the node's known role, or else the role that the caller named in `parameter`. Fails if
/// the two differ.
pub fn resolve_role(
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
    use crate::raft::sample::sample_status;

    use super::*;

    fn reply(node: &str, leads: bool) -> NodeReply<RaftStatus> {
        let (state, ack) = if leads { ("leader", Some(5)) } else { ("follower", None) };
        let status =
            RaftStatus { state: state.to_owned(), quorum_ack_age_ms: ack, ..sample_status(node) };
        NodeReply { known: node_ref(node), answer: Ok(status) }
    }

    fn unreachable_reply(node: &str) -> NodeReply<RaftStatus> {
        NodeReply { known: node_ref(node), answer: Err(Fault::unavailable("connection refused")) }
    }

    fn node_ref(node: &str) -> NodeRef {
        let address = format!("{node}:9001");
        NodeRef { node: Some(node.to_owned()), role: Some(Role::Queue), address }
    }

    fn group(replies: Vec<NodeReply<RaftStatus>>) -> Group {
        Group { role: Role::Queue, replies, elsewhere: false }
    }

    #[test]
    fn requests_go_to_the_leader_or_else_to_any_reachable_node() {
        let led = group(vec![unreachable_reply("a"), reply("b", false), reply("c", true)]);
        assert_eq!(choose_target_node(&led).unwrap().label(), "c");
        let leaderless = group(vec![unreachable_reply("a"), reply("b", false)]);
        assert_eq!(choose_target_node(&leaderless).unwrap().label(), "b");
        let down = choose_target_node(&group(vec![unreachable_reply("a")])).unwrap_err();
        assert!(down.fault.message.contains("0 of 1 queue nodes answered"), "{down:?}");
        let unknown = choose_target_node(&group(Vec::new())).unwrap_err();
        assert!(unknown.fault.message.contains("no queue node is known"), "{unknown:?}");
    }

    #[test]
    fn role_parameter_that_contradicts_the_node_is_rejected() {
        let lock = Some(Role::Lock);
        let queue = Some(Role::Queue);
        assert_eq!(resolve_role("a is", queue, None, "--role").unwrap(), queue);
        assert_eq!(resolve_role("a is", queue, queue, "--role").unwrap(), queue);
        assert_eq!(resolve_role("a is", None, lock, "--role").unwrap(), lock);
        let failure = resolve_role("a is", queue, lock, "--role").unwrap_err();
        assert_eq!(failure.fault.message, "a is a queue node, but --role is lock");
    }
}
