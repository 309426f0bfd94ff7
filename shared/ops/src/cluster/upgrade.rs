//! Implements `cluster upgrade`, which shows the progress of an upgrade or finishes it.

use clap::Args;
use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::Code;
use dsync_core::compat::format;
use dsync_core::node::Role;
use dsync_core::protocol::error::Cause;
use serde_json::Value;

use super::formats::{UpgradeReport, fetch_upgrade_reports};
use super::survey;
use super::upgrade_progress::{ClusterUpgrade, Pending};
use crate::node::NodeReply;
use crate::parameters::Parameter;
use crate::raft::RoleArg;
use crate::{Backend, Error, Operation, Parameters, Result, Route, Served};

/// Selects the nodes of an upgrade.
#[derive(Debug, Args, Parameters)]
struct OnlyRole {
    /// Only nodes of this role: lock, queue or cache
    #[arg(long, value_name = "ROLE", value_parser = parse_role)]
    role: Option<Role>,
}

fn parse_role(text: &str) -> std::result::Result<Role, String> {
    Role::parse(text).ok_or_else(|| format!("{text:?} is not a role; write lock, queue or cache"))
}

impl Parameter for Role {
    fn schema() -> Value {
        RoleArg::schema()
    }

    fn parse(name: &str, value: &Value) -> Result<Self> {
        RoleArg::parse(name, value).map(Self::from)
    }
}

/// Show the progress of an upgrade
#[derive(Debug, Args, Parameters)]
pub struct Upgrade {
    /// Activate the latest format; after that you cannot go back to the earlier version
    #[arg(long)]
    #[param(skip)]
    pub finish: bool,
    #[command(flatten)]
    only: OnlyRole,
}

impl Operation for Upgrade {
    const ROUTE: Route = Route::get("/v1/cluster/upgrade");
    type Answer = ClusterUpgrade;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterUpgrade> {
        report_or_finish(&self, backend).await
    }
}

/// Activate the latest format; after that you cannot go back to the earlier version
#[derive(Debug, Parameters)]
pub struct FinishUpgrade {
    #[param(flatten)]
    only: OnlyRole,
}

impl Operation for FinishUpgrade {
    const ROUTE: Route = Route::post("/v1/cluster/upgrade/finish");
    type Answer = ClusterUpgrade;

    async fn run(self, backend: &dyn Backend) -> Result<ClusterUpgrade> {
        report_or_finish(&Upgrade { finish: true, only: self.only }, backend).await
    }
}

/// Reports which formats the nodes support. With `finish`, also activates the latest format.
async fn report_or_finish(args: &Upgrade, backend: &dyn Backend) -> Result<ClusterUpgrade> {
    let replies = survey::node_infos(backend).await?;
    let (mut told, mut refused) = (Vec::new(), Vec::new());
    for answer in fetch_upgrade_reports(backend, &replies, args.only.role).await {
        match answer {
            Ok(one) => told.push(one),
            Err(fault) => refused.push(Error::from(fault)),
        }
    }
    if told.is_empty() && refused.is_empty() {
        let whose = args.only.role.map_or_else(String::new, |role| format!("{role} "));
        let text = format!("no {whose}node that answered can report its upgrade status");
        return Err(Error::new(Code::Unavailable, text).hint("see `dsctl cluster status`"));
    }
    if args.finish {
        // Activate nothing if any role has failed, so that the operator can still roll back every
        // role.
        if !refused.is_empty() {
            return Err(refused.swap_remove(0));
        }
        let roles: Vec<_> = told.iter().map(|one| one.upgrade.clone()).collect();
        format::Upgrade::check_roles(&roles)?;
        if args.only.role.is_none() {
            check_no_role_is_down(&roles, &replies, backend)?;
        }
        for one in &mut told {
            match finish_role_upgrade(one, backend).await {
                Ok(()) => {}
                // The upgrade can no longer be undone, so finish as much of it as possible.
                Err(failure) => refused.push(failure),
            }
        }
    }
    // The roles of one node often fail for the same reason.
    refused.dedup();
    let mut refused = refused.into_iter();
    if let Some(mut first) = refused.next() {
        for more in refused {
            first.fault.message = format!("{}; {}", first.fault.message, more.fault.message);
            if more.cause.as_deref() == Some(&Cause::FormatInDoubt) {
                first = mark_upgrade_outcome_unknown(first);
            }
        }
        return Err(first);
    }
    let upgrades: Vec<_> = told.into_iter().map(|one| one.upgrade).collect();
    Ok(ClusterUpgrade::from_upgrades(upgrades, &pending_upgrades(&replies)))
}

/// Refuses to activate a format while a role that has not reported may have nodes. They could have
/// the earlier version, and the other roles could then no longer go back to it.
fn check_no_role_is_down(
    reported: &[format::Upgrade],
    replies: &[NodeReply<NodeInfo>],
    backend: &dyn Backend,
) -> Result<()> {
    let is_reported = |role: &Role| reported.iter().any(|one| one.role == *role);
    if reported.iter().all(format::Upgrade::is_finished) || Role::ALL.iter().all(is_reported) {
        return Ok(());
    }
    let others = replies.iter().filter(|one| !one.known.role.as_ref().is_some_and(is_reported));
    let mut down: Vec<_> = others.map(|one| one.known.label().to_owned()).collect();
    down.extend(survey::never_reached_addresses(replies));
    if down.is_empty() {
        return Ok(());
    }
    let text = format!("the version of these nodes is unknown: {}", down.join(", "));
    Err(Error::new(Code::Conflict, text).hint(format!(
        "nothing was changed; start them, or finish the other roles one at a time with {}",
        backend.spell("role")
    )))
}

/// Returns the format upgrades that are in the logs of the reachable nodes, but not yet committed.
fn pending_upgrades(replies: &[NodeReply<NodeInfo>]) -> Vec<Pending<'_>> {
    let infos = replies.iter().filter_map(|one| one.answer.as_ref().ok());
    let pending = infos.filter_map(|info| {
        let format = info.pending_format?;
        Some(Pending { role: info.role, node: &info.node, format })
    });
    pending.collect()
}

fn mark_upgrade_outcome_unknown(mut error: Error) -> Error {
    error.cause = Some(Box::new(Cause::FormatInDoubt));
    error.hint(Cause::FormatInDoubt.to_string())
}

async fn finish_role_upgrade(told: &mut UpgradeReport, backend: &dyn Backend) -> Result<()> {
    if told.upgrade.is_finished() {
        return Ok(());
    }
    let answer = backend.admin_at(&backend.route_to(&told.by), AdminRequest::FinishUpgrade).await;
    // After a timeout or an outage the outcome is unknown, because an earlier attempt may have left
    // the upgrade in the log.
    let explain = |error: Error| {
        let is_lost = matches!(error.fault.code, Code::Timeout | Code::Unavailable);
        if is_lost { mark_upgrade_outcome_unknown(error) } else { error }
    };
    let Served { reply, by } = answer.map_err(explain)?;
    let AdminReply::Formats(upgrade) = reply else { return Err(Error::unexpected_reply(&by)) };
    told.upgrade = *upgrade;
    Ok(())
}
