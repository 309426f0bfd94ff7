//! Fetches the upgrade progress of each role from the nodes.

use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::compat::format::Upgrade;
use dsync_core::node::Role;
use dsync_core::{Code, Fault};
use futures::future::join_all;

use super::survey::send_admin_request;
use crate::Backend;
use crate::node::{NodeRef, NodeReply};

/// The progress that a node reported for its role.
#[derive(Debug)]
pub(super) struct UpgradeReport {
    /// The node that reported the progress.
    pub(super) by: NodeRef,
    /// The upgrade progress of the node's role.
    pub(super) upgrade: Upgrade,
}

/// Fetches the upgrade progress of each role, or of `only`, from the first node that can report it.
///
/// A role without a reachable node is omitted. If all nodes of a role fail, the result for that
/// role is the first fault.
pub(super) async fn fetch_upgrade_reports(
    backend: &dyn Backend,
    replies: &[NodeReply<NodeInfo>],
    only: Option<Role>,
) -> Vec<Result<UpgradeReport, Fault>> {
    let roles = [Role::Lock, Role::Queue, Role::Cache].into_iter();
    let roles = roles.filter(|role| only.is_none_or(|only| only == *role));
    let reports = join_all(roles.map(|role| fetch_role_upgrade(backend, replies, role))).await;
    reports.into_iter().flatten().collect()
}

async fn fetch_role_upgrade(
    backend: &dyn Backend,
    replies: &[NodeReply<NodeInfo>],
    role: Role,
) -> Option<Result<UpgradeReport, Fault>> {
    let has_role = |one: &&NodeReply<NodeInfo>| one.answer.as_ref().is_ok_and(|i| i.role == role);
    let its: Vec<_> = replies.iter().filter(has_role).collect();
    let mut failed = None;
    for one in its {
        match send_admin_request(backend, &one.known, AdminRequest::Formats).await {
            Ok(AdminReply::Formats(upgrade)) => {
                let latest = upgrade.goal();
                let upgrade = Upgrade { latest, ..*upgrade };
                return Some(Ok(UpgradeReport { by: one.known.clone(), upgrade }));
            }
            Err(fault) if is_outage(&fault) => {
                failed.get_or_insert_with(|| with_node_problems(one, fault));
            }
            Err(fault) => {
                failed.get_or_insert(fault);
            }
            Ok(_) => {}
        }
    }
    failed.map(Err)
}

/// Returns whether the fault means that the node is temporarily unable to answer.
fn is_outage(fault: &Fault) -> bool {
    matches!(fault.code, Code::Unavailable | Code::Timeout)
}

/// Appends the node's reported problems to the fault, because a timeout alone does not say what the
/// node is waiting for.
fn with_node_problems(one: &NodeReply<NodeInfo>, fault: Fault) -> Fault {
    let problems = one.answer.iter().flat_map(|info| &info.problems);
    let more = problems.filter(|problem| !fault.message.contains(*problem));
    let why: Vec<&str> = [&fault.message].into_iter().chain(more).map(String::as_str).collect();
    let node = one.known.label();
    let message = format!("{node} cannot report its formats: {}", why.join("; "));
    Fault { code: Code::Unavailable, message, ..fault }
}
