//! Nodes, and all of them together.

mod health;

use dsync::api::{AdminReply, AdminRequest, NodeInfo, RaftStatus};
use dsync_core::Code;
use dsync_core::node::Role;
use dsync_ops::documents::{cluster, node, raft};
use dsync_ops::{Backend as _, Error, Parameters, Result, Route};

use super::context::Context;
use super::reply::Reply;
use super::route::Endpoint;
use super::survey::of_each;

/// Show every node, including unreachable ones
#[derive(Parameters)]
struct Status;

/// Find out what is wrong with the cluster, and how to fix it
#[derive(Parameters)]
struct Health;

/// Show the state of a node
#[derive(Parameters)]
struct Info {
    /// NODE_ID [default: the node that answers]
    node: Option<String>,
}

/// Show the voters and learners of a Raft group
#[derive(Parameters)]
struct Peers {
    /// lock, queue or cache
    #[param(default = "lock")]
    role: String,
}

/// Check that this node serves requests
#[derive(Parameters)]
struct Ready;

/// The routes.
pub(super) fn endpoints() -> [Endpoint; 5] {
    [
        Endpoint::new::<Status>(
            Route::get("/v1/cluster/status"),
            |to| to.any_object(),
            |context| Box::pin(status(context)),
        ),
        Endpoint::new::<Health>(
            Route::get("/v1/doctor/cluster/health"),
            |to| to.any_object(),
            |context| Box::pin(health::health(context)),
        ),
        Endpoint::new::<Info>(
            Route::get("/v1/node/info"),
            |to| to.any_object(),
            |context| Box::pin(info(context)),
        ),
        Endpoint::new::<Peers>(
            Route::get("/v1/raft/peers"),
            |to| to.any_object(),
            |context| Box::pin(peers(context)),
        ),
        Endpoint::new::<Ready>(
            Route::get("/readyz"),
            |to| to.text(),
            |context| Box::pin(readiness(context)),
        ),
    ]
}

fn node_info(reply: AdminReply) -> Option<NodeInfo> {
    if let AdminReply::Node(info) = reply { Some(*info) } else { None }
}

fn raft_status(reply: AdminReply) -> Option<RaftStatus> {
    if let AdminReply::Raft(status) = reply { Some(*status) } else { None }
}

/// Every node with its state.
async fn status(context: Context) -> Result<Reply> {
    let backend = &context.backend;
    let (known, by) = (backend.nodes().await?, backend.served_by());
    let mut served = of_each(backend, known, &AdminRequest::NodeInfo, node_info).await;
    served.sort_by_key(|one| (one.known.role, one.known.label().to_owned()));
    Ok(Reply::of(cluster::status(&served), by))
}

/// One node: that which answers, or the one that is named.
async fn info(context: Context) -> Result<Reply> {
    let backend = &context.backend;
    let target = context.parameters::<Info>()?.node;
    let served = backend.send_to(target, AdminRequest::NodeInfo, backend.until).await?;
    let info = node_info(served.reply).ok_or_else(|| Error::unexpected(&served.by))?;
    Ok(Reply::of(node::info(&info), served.by))
}

/// The Raft group of a role.
async fn peers(context: Context) -> Result<Reply> {
    let backend = &context.backend;
    let role = Role::parse(&context.parameters::<Peers>()?.role);
    let role = role.ok_or_else(|| Error::usage("role is not one of lock, queue, cache"))?;
    let (known, by) = (backend.nodes().await?, backend.served_by());
    let known: Vec<_> = known.into_iter().filter(|one| one.role == Some(role)).collect();
    let mut served = of_each(backend, known, &AdminRequest::RaftStatus, raft_status).await;
    served.sort_by_key(|one| one.known.label().to_owned());
    let has_none = |one: &node::NodeReply<RaftStatus>| {
        one.answer.as_ref().is_err_and(|fault| fault.code == Code::WrongRole)
    };
    if served.iter().any(has_none) {
        let text = format!("the {role} nodes have no Raft: their state is in Redis");
        return Err(Error::new(Code::NotFound, text));
    }
    Ok(Reply::of(raft::peers(&raft::peers_of(role, &served)), by))
}

/// Whether this node serves requests, for load balancers.
async fn readiness(context: Context) -> Result<Reply> {
    let backend = &context.backend;
    let served = backend.send_to(None, AdminRequest::NodeInfo, backend.until).await?;
    let info = node_info(served.reply).ok_or_else(|| Error::unexpected(&served.by))?;
    if info.state == "serving" {
        return Ok(Reply::text("ok\n").by(served.by));
    }
    let text = format!("{} is {}", info.node, info.state);
    Err(Error::new(Code::Unavailable, text).retryable())
}
