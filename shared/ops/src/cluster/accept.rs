//! `cluster accept`.

use std::time::Duration;

use clap::Args;
use dsync::api::{AdminReply, AdminRequest, NodeInfo, RoleRequest};
use dsync_core::node::Role;
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use super::survey;
use crate::node::NodeReply;
use crate::raft::OfRole;
use crate::view::{Table, View};
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, Verdict};

/// Timeout for the request to one node. The node contacts the other nodes before it replies.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Make the nodes of the other roles use the successor of a lost cluster
///
/// A node forwards requests only to the cluster that it has served before. After this, it serves
/// the only one of that role that runs. Run it again for nodes that were down.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl cluster accept --role lock")]
pub struct Accept {
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Accept {
    const ROUTE: Route = Route::post("/v1/cluster/accept").without_idempotency_key();
    type Answer = ClusterAcceptance;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterAcceptance> {
        let role = self.of.role().unwrap_or(Role::Lock);
        let mut nodes = survey::node_infos(backend).await?;
        let mut seen = std::collections::BTreeSet::new();
        // A node with all roles is listed once per role, so deduplicate by address.
        nodes.retain(|one| one.known.role != Some(role) && seen.insert(one.known.address.clone()));
        let results =
            join_all(nodes.iter().map(|one| ask_node_to_accept_cluster(one, role, backend))).await;
        let mut items = Vec::new();
        let mut failure = None;
        for (one, result) in nodes.iter().zip(results) {
            let node = one.known.label().to_owned();
            let accepted = result.is_ok();
            let message = result.unwrap_or_else(|error| {
                let message = error.fault.message.clone();
                failure.get_or_insert(error);
                message
            });
            items.push(NodeAcceptance { node, accepted, message });
        }
        match failure {
            Some(error) if items.iter().all(|one| !one.accepted) => Err(error),
            failure => Ok(ClusterAcceptance { items, role: role.as_str(), failure }),
        }
    }
}

async fn ask_node_to_accept_cluster(
    one: &NodeReply<NodeInfo>,
    role: Role,
    backend: &dyn Backend,
) -> Result<String> {
    let route = backend.route_to(&one.known);
    let request = AdminRequest::Accept(RoleRequest { role });
    let reply = backend.admin_within(&route, request, NODE_TIMEOUT).await?.reply;
    if let AdminReply::Done(message) = reply {
        Ok(message)
    } else {
        Err(Error::unexpected_reply(one.known.label()))
    }
}

/// The result of `cluster accept` for each node of the other roles.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterAcceptance {
    items: Vec<NodeAcceptance>,
    /// The role of the cluster.
    role: &'static str,
    #[serde(skip)]
    failure: Option<Error>,
}

/// The result of `cluster accept` for one node.
#[derive(Debug, Serialize, JsonSchema)]
struct NodeAcceptance {
    /// The NODE_ID of the node, or its address if the id is unknown.
    node: String,
    /// Whether the node now serves the running cluster.
    accepted: bool,
    /// The cluster that the node serves, or the reason why the request failed.
    message: String,
}

impl Answer for ClusterAcceptance {
    const KIND: &'static str = "ClusterAcceptance";
    const ITEM_KIND: Option<&'static str> = Some("NodeAcceptance");

    fn view(&self) -> View {
        let document = self.document();
        let table =
            Table::from_documents(document.records(), "NODE:node,ACCEPTED:accepted,RESULT:message");
        View::from(document).table(table).with_name_field("node")
    }

    fn verdict(&self) -> Verdict {
        self.failure.clone().map_or(Verdict::Done, Verdict::Partly)
    }
}
