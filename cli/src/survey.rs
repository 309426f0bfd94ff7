//! Lists the nodes of a cluster and chooses routes to them, using the endpoints and node files that
//! only `dsctl` knows.

use dsync::Client;
use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::protocol::name::Name;
use dsync_ops::cluster::survey::add_or_merge_node;
use dsync_ops::node::{NodeRef, NodeReply, NodeRoute};
use dsync_ops::{Error, parse};

use crate::connect;
use crate::ctx::{Ctx, unexpected_reply_failure};
use crate::error::Result;

/// Returns the user-specified endpoints that are not in `nodes` and do not respond.
pub(crate) async fn find_unresponsive_endpoints(
    nodes: &[NodeReply<NodeInfo>],
    ctx: &Ctx,
) -> Vec<String> {
    if ctx.settings.has_default_endpoints {
        return Vec::new();
    }
    dsync_ops::cluster::survey::find_unreachable_endpoints(ctx, nodes).await
}

/// Returns every node that the cluster or a node file names.
pub(crate) async fn list_known_nodes(ctx: &Ctx) -> Result<Vec<NodeRef>> {
    let mut all: Vec<NodeRef> = Vec::new();
    let answer = ctx.admin(AdminRequest::Directory, None).await;
    match answer {
        Ok(answer) => match answer.result {
            Ok(AdminReply::Directory(entries)) => {
                for entry in entries {
                    let node = Some(entry.node.to_string());
                    add_or_merge_node(
                        &mut all,
                        NodeRef { node, role: Some(entry.role), address: entry.address },
                    );
                }
                let node = Some(answer.served_by);
                add_or_merge_node(&mut all, NodeRef { node, role: None, address: answer.address });
            }
            _ => return Err(unexpected_reply_failure(&answer.served_by)),
        },
        // With node files there is a list to show even if no node answers.
        Err(failure) if ctx.settings.expected.is_empty() => return Err(failure),
        Err(_) => {}
    }
    for one in expected_nodes(ctx) {
        add_or_merge_node(&mut all, one);
    }
    Ok(all)
}

/// Returns the nodes in the node files.
pub(crate) fn expected_nodes(ctx: &Ctx) -> Vec<NodeRef> {
    let all = ctx.settings.expected.iter();
    all.map(|one| NodeRef { node: one.node.clone(), role: one.role, address: one.address.clone() })
        .collect()
}

/// Returns the route to a node that the user named. An address is connected to directly, and a node
/// name is reached through any node.
pub(crate) fn route_to_named(ctx: &Ctx, node: &str) -> dsync_ops::Result<NodeRoute> {
    if !node.contains(':') {
        return Ok(NodeRoute::forwarded(Name::parse("node", node)?));
    }
    let endpoint = parse::endpoint(node).map_err(Error::usage)?;
    let client = connect::fail_fast_client(ctx.net(), &[endpoint], ctx.settings.timeout);
    Ok(NodeRoute { direct: Some(client), ..NodeRoute::default() })
}

/// Returns the route to a known node.
///
/// An endpoint that the user named is connected to directly, so that an error describes the
/// connection from this machine. Other addresses may be reachable only inside the cluster's
/// network, so they are reached through a node.
pub(crate) fn route_to(ctx: &Ctx, known: &NodeRef) -> NodeRoute {
    let is_named = ctx.settings.endpoints.contains(&known.address)
        || ctx.settings.expected.iter().any(|one| one.address == known.address);
    if !is_named {
        return NodeRoute::forwarded(known.label()).with_role(known.role);
    }
    let address = std::slice::from_ref(&known.address);
    NodeRoute {
        direct: Some(connect::fail_fast_client(ctx.net(), address, connect::HANDSHAKE_TIMEOUT)),
        target: None,
        role: known.role,
    }
}

/// Returns the client that sends requests on a route.
pub(crate) fn client_for_route<'a>(ctx: &'a Ctx, route: &'a NodeRoute) -> &'a Client {
    route.direct.as_ref().unwrap_or_else(|| ctx.client())
}
