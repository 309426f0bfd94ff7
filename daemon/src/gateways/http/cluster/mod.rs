//! Nodes, and all of them together.

mod health;

use dsync::api::{AdminReply, AdminRequest, NodeInfo, RaftStatus};
use dsync::documents::{cluster, node, raft};
use dsync_core::Code;
use dsync_core::node::Role;

use super::context::Asked;
use super::parameters::{Kind, Takes};
use super::problem::{Problem, Result};
use super::reply::Reply;
use super::route::Route;
use super::survey::{ask_one, directory, of_each};

const NODE: Takes = &[("node", Kind::Text)];

/// The routes.
pub(super) const ROUTES: &[Route] = &[
    Route::get("/v1/cluster/status", &[], |asked| Box::pin(status(asked))),
    Route::get("/v1/doctor/cluster/health", &[], |asked| Box::pin(health::health(asked))),
    Route::get("/v1/node/info", NODE, |asked| Box::pin(info(asked))),
    Route::get("/v1/raft/peers", &[("role", Kind::Text)], |asked| Box::pin(peers(asked))),
    Route::get("/readyz", &[], |asked| Box::pin(readiness(asked))),
];

fn node_info(reply: AdminReply) -> Option<NodeInfo> {
    if let AdminReply::Node(info) = reply { Some(*info) } else { None }
}

fn raft_status(reply: AdminReply) -> Option<RaftStatus> {
    if let AdminReply::Raft(status) = reply { Some(*status) } else { None }
}

/// Every node with its state.
async fn status(asked: Asked) -> Result<Reply> {
    let (known, by) = directory(&asked).await?;
    let mut said = of_each(&asked, known, &AdminRequest::NodeInfo, node_info).await;
    said.sort_by_key(|one| (one.known.role, one.known.label().to_owned()));
    Ok(Reply::of(cluster::status(&said), by))
}

/// One node: that which answers, or the one that is named.
async fn info(asked: Asked) -> Result<Reply> {
    let target = asked.parameters.text("node")?;
    let said = ask_one(&asked, target, AdminRequest::NodeInfo, asked.until).await?;
    let info = node_info(said.reply).ok_or_else(|| Problem::unexpected(&said.by))?;
    Ok(Reply::of(node::info(&info), said.by))
}

/// The Raft group of a role.
async fn peers(asked: Asked) -> Result<Reply> {
    let roles = [Role::Lock, Role::Queue, Role::Cache];
    let role = asked.parameters.word("role", &roles.map(|role| (role.as_str(), role)))?;
    let role = role.unwrap_or(Role::Lock);
    let (known, by) = directory(&asked).await?;
    let known: Vec<_> = known.into_iter().filter(|one| one.role == Some(role)).collect();
    let mut said = of_each(&asked, known, &AdminRequest::RaftStatus, raft_status).await;
    said.sort_by_key(|one| one.known.label().to_owned());
    let has_none = |one: &node::NodeReply<RaftStatus>| {
        one.answer.as_ref().is_err_and(|fault| fault.code == Code::WrongRole)
    };
    if said.iter().any(has_none) {
        let text = format!("the {role} nodes have no Raft: their state is in Redis");
        return Err(Problem::new(Code::NotFound, text));
    }
    Ok(Reply::of(raft::peers(&raft::peers_of(role, &said)), by))
}

/// Whether this node serves requests, for load balancers.
async fn readiness(asked: Asked) -> Result<Reply> {
    let said = ask_one(&asked, None, AdminRequest::NodeInfo, asked.until).await?;
    let info = node_info(said.reply).ok_or_else(|| Problem::unexpected(&said.by))?;
    if info.state == "serving" {
        return Ok(Reply::text("ok\n").by(said.by));
    }
    let text = format!("{} is {}", info.node, info.state);
    Err(Problem::new(Code::Unavailable, text).retryable())
}
