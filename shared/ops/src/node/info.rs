//! `node info`.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest, NodeInfo, PeerView};
use dsync_core::node::{ALL_ROLES, Role};
use schemars::JsonSchema;
use serde::Serialize;

use super::NodeRoute;
use super::config::NodeSetting;
use crate::view::{Table, View};
use crate::{Answer, Backend, Error, Long, Operation, Parameters, Result, Route, Served};

/// Selects a node. `dsctl` has several endpoints, so it needs to be told; a caller by HTTP has chosen one already.
#[derive(Debug, Default, Args, Parameters)]
pub struct WhichNode {
    /// NODE_ID, or HOST:PORT to connect to directly
    #[arg(required = true)]
    #[param(skip)]
    addr: Option<String>,
    /// NODE_ID [default: the node that answers]
    #[arg(skip)]
    node: Option<String>,
}

impl WhichNode {
    /// Fetches the `NodeInfo` of the selected node.
    pub async fn fetch_info(&self, backend: &dyn Backend) -> Result<NodeInfo> {
        let route = match self.addr.as_ref().or(self.node.as_ref()) {
            Some(node) => backend.route_to_named(node)?,
            None => NodeRoute::default(),
        };
        let ask = async |role| {
            let route = route.clone().with_role(role);
            let Served { reply, by } = backend.admin_at(&route, AdminRequest::NodeInfo).await?;
            if let AdminReply::Node(info) = reply {
                Ok(*info)
            } else {
                Err(Error::unexpected_reply(&by))
            }
        };
        let mut info = ask(None).await?;
        // A forwarded request reports on only one role, so query each role and merge the replies.
        if info.has_all_roles() && route.target.is_some() {
            info = ask(Some(Role::Lock)).await?;
            for role in [Role::Queue, Role::Cache] {
                info.merge_role_info(ask(Some(role)).await?);
            }
        }
        Ok(info)
    }
}

/// Show the state of a node, and how it sees the other nodes; needs no quorum
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl node info 127.0.0.1:8001")]
pub struct Info {
    #[command(flatten)]
    node: WhichNode,
}

impl Operation for Info {
    const ROUTE: Route = Route::get("/v1/node/info");
    type Answer = NodeDetails;

    async fn run(self, backend: &dyn Backend) -> Result<NodeDetails> {
        let info = self.node.fetch_info(backend).await?;
        let role = if info.has_all_roles() { ALL_ROLES } else { info.role.as_str() };
        Ok(NodeDetails { role, ..NodeDetails::from_info(&info) })
    }
}

/// The state of a node, as reported by that node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeDetails {
    /// NODE_ID of the node.
    node: String,
    /// The role of the node: `lock`, `queue`, `cache` or `all`.
    role: &'static str,
    /// `serving`, or why it does not serve: `forming`, `joining`, `no-leader`, …
    state: String,
    /// The address at which the node is reached.
    address: String,
    /// The address on which the node listens.
    listen: String,
    /// Version of the program.
    version: String,
    /// Id of the cluster that the node belongs to.
    cluster: Option<String>,
    /// A number that increases with every start of the node.
    incarnation: Long,
    /// Time since the process started.
    uptime_ms: u64,
    /// Number of open client connections.
    connections: u32,
    /// Process id.
    pid: u32,
    /// The current problems of the node.
    problems: Vec<String>,
    /// The last warnings in its log, oldest first.
    warnings: Vec<String>,
    /// The other nodes, as this node sees them.
    peers: Vec<NodePeer>,
    /// The effective configuration of the node.
    settings: Vec<NodeSetting>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct NodePeer {
    /// NODE_ID, once it has answered.
    node: Option<String>,
    /// The address that is configured or learned.
    address: String,
    /// Time since the peer last answered a hello message.
    last_hello_age_ms: Option<u64>,
    /// Why the last hello message failed.
    last_error: Option<String>,
}

impl NodeDetails {
    /// Builds the answer from the information that a node reported.
    pub fn from_info(info: &NodeInfo) -> Self {
        let peer = |peer: &PeerView| NodePeer {
            node: peer.node.clone(),
            address: peer.address.clone(),
            last_hello_age_ms: peer.last_hello_ms_ago,
            last_error: peer.last_error.clone(),
        };
        Self {
            node: info.node.clone(),
            role: info.role.as_str(),
            state: info.state.clone(),
            address: info.address.clone(),
            listen: info.listen.clone(),
            version: info.version.clone(),
            cluster: info.cluster.map(|id| id.to_string()),
            incarnation: Long(info.incarnation),
            uptime_ms: info.uptime_ms,
            connections: info.connections,
            pid: info.pid,
            problems: info.problems.clone(),
            warnings: info.warnings.clone(),
            peers: info.peers.iter().map(peer).collect(),
            settings: info.settings.iter().map(NodeSetting::from_setting).collect(),
        }
    }
}

impl Answer for NodeDetails {
    const KIND: &'static str = "NodeInfo";

    fn view(&self) -> View {
        let document = self.document();
        let columns = "node:node,role:role,state:state,address:address,listens on:listen,version:version,\
                   cluster:cluster,incarnation:incarnation,uptime:uptime_ms,connections:connections,pid:pid";
        let peers = "PEER:node,ADDRESS:address,LAST HELLO:last_hello_age_ms,LAST ERROR:last_error";
        let peers = Table::from_documents(document.array_field("peers"), peers);
        let fields = Table::from_documents(document.records(), columns);
        let mut view = View::from(document).with_vertical_table(fields).with_name_field("node");
        if !self.peers.is_empty() {
            view = view.note("").table(peers);
        }
        view = self.problems.iter().fold(view, |view, one| view.note(format!("problem: {one}")));
        self.warnings.iter().fold(view, |view, one| view.note(format!("warning: {one}")))
    }
}
