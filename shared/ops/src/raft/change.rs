//! `raft transfer` and `raft replace`. Nodes do not store request ids for them, so they take no `Idempotency-Key`.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest};
use dsync_core::Code;
use dsync_core::node::{ALL_ROLES, Role};
use schemars::JsonSchema;
use serde::Serialize;

use super::{OfRole, group, group_route};
use crate::view::View;
use crate::{Answer, Backend, Error, Operation, Parameters, Result, Route, Served, human};

const COLUMNS: &str = "NODE:node,RESULT:message,SERVED BY:served_by,ROLE:role";
/// A node whose fsync takes at least this long loses elections to nodes with fast disks.
const SLOW_SYNC_US: u64 = 200_000;

/// Transfer leadership to a node
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl raft transfer node-lock-2")]
pub struct Transfer {
    /// NODE_ID
    #[param(path)]
    node: String,
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Transfer {
    const ROUTE: Route = Route::post("/v1/raft/transfer/{name}").without_idempotency_key();
    type Answer = RaftTransfer;

    async fn run(self, backend: &dyn Backend) -> Result<RaftTransfer> {
        let request = AdminRequest::RaftTransfer { to: self.node.clone() };
        Ok(RaftTransfer { change: apply_to_groups(backend, request, self.node, self.of).await? })
    }
}

/// Leadership was transferred.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RaftTransfer {
    /// What was done.
    #[serde(flatten)]
    pub change: Change,
}

impl Answer for RaftTransfer {
    const KIND: &'static str = "RaftTransfer";

    fn view(&self) -> View {
        View::from(self.document()).with_column_table(COLUMNS).with_name_field("node")
    }
}

/// Replace a voter that lost its data by the empty node with the same NODE_ID
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl raft replace node-lock-3")]
pub struct Replace {
    /// NODE_ID
    #[param(path)]
    node: String,
    #[command(flatten)]
    of: OfRole,
}

impl Operation for Replace {
    const ROUTE: Route = Route::post("/v1/raft/replace/{name}").without_idempotency_key();
    type Answer = RaftReplacement;

    async fn run(self, backend: &dyn Backend) -> Result<RaftReplacement> {
        let request = AdminRequest::RaftReplace { node: self.node.clone() };
        Ok(RaftReplacement { change: apply_to_groups(backend, request, self.node, self.of).await? })
    }
}

/// A voter was replaced.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RaftReplacement {
    /// What was done.
    #[serde(flatten)]
    pub change: Change,
}

impl Answer for RaftReplacement {
    const KIND: &'static str = "RaftReplacement";

    fn view(&self) -> View {
        View::from(self.document()).with_column_table(COLUMNS).with_name_field("node")
    }
}

/// A change to a Raft group.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Change {
    /// The node that was named.
    pub node: String,
    /// A human-readable description of the result.
    pub message: String,
    /// The node that made the change.
    pub served_by: String,
    /// The role of the group's nodes, or `all`.
    pub role: &'static str,
}

/// Refuses a transfer to the only node with a slow disk. It would stop all writes for an election
/// that another node wins.
async fn refuse_slow_target(backend: &dyn Backend, role: Role, node: &str) -> Result<()> {
    let Ok(group) = group::fetch_raft_group(backend, Some(role)).await else { return Ok(()) };
    let statuses = group.replies.iter().filter_map(|reply| reply.answer.as_ref().ok());
    let (targets, others): (Vec<_>, Vec<_>) = statuses.partition(|status| status.node == node);
    let Some(target) = targets.first().filter(|it| it.leader.as_deref() != Some(node)) else {
        return Ok(());
    };
    let are_others_fast = others.iter().all(|other| other.fsync_p99_us < target.fsync_p50_us / 4);
    if target.fsync_p50_us < SLOW_SYNC_US || !are_others_fast {
        return Ok(());
    }
    let sync = human::ms(target.fsync_p50_us / 1_000);
    let text = format!("the disk of {node} is slow: a sync takes {sync}; nothing was changed");
    Err(Error::new(Code::Unavailable, text).hint("choose another node, or repair its disk first"))
}

async fn apply_to_groups(
    backend: &dyn Backend,
    request: AdminRequest,
    node: String,
    of: OfRole,
) -> Result<Change> {
    let mut groups = if of.role().is_none() {
        group_route::all_groups_if_colocated(backend).await?
    } else {
        Vec::new()
    };
    if groups.is_empty() {
        groups.push(group_route::route_to_group_of_node(&node, of.role(), backend).await?);
    }
    let mut done = Vec::new();
    let mut served_by = String::new();
    let mut failure = None;
    // Continue after an error. When the command is repeated, a group that already made the change
    // may refuse it, and the remaining groups must still get the request.
    for group in &groups {
        // On slow disks, one group can use most of the timeout.
        backend.renew_time();
        let sent = async {
            if matches!(request, AdminRequest::RaftTransfer { .. }) {
                refuse_slow_target(backend, group.role, &node).await?;
                backend.renew_time();
            }
            backend.admin_at(&group.route, request.clone()).await
        };
        let label = if groups.len() > 1 { format!("{}: ", group.role) } else { String::new() };
        match sent.await {
            Ok(Served { reply: AdminReply::Done(message), by }) => {
                done.push(format!("{label}{message}"));
                served_by = by;
            }
            Ok(Served { by, .. }) => return Err(Error::unexpected_reply(&by)),
            Err(mut error) => {
                error.fault.message.insert_str(0, &label);
                failure.get_or_insert(error);
            }
        }
    }
    let message = done.join("; ");
    let role = if let [one] = &groups[..] { one.role.as_str() } else { ALL_ROLES };
    match failure {
        None => Ok(Change { node, message, served_by, role }),
        Some(error) if done.is_empty() => Err(error),
        Some(mut error) => {
            error.fault.message =
                format!("{}; the change succeeded for other roles: {message}", error.fault.message);
            error.is_partial = true;
            Err(error.with_effect_done())
        }
    }
}
