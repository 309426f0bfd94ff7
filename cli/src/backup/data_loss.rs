//! Asks the queue nodes whether their Redis has lost its data. The store id cannot show that,
//! because the nodes write the same id again.

use dsync::api::AdminRequest;
use dsync_core::Code;
use dsync_core::node::Role;
use dsync_ops::Backend as _;
use dsync_ops::cluster::survey::node_infos;
use dsync_ops::node::NodeRoute;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};

/// Returns a description of the loss, if the queues have lost their data.
pub(crate) async fn find(ctx: &Ctx) -> Result<Option<String>> {
    let route = route_to_queue_node(ctx).await?;
    match ctx.admin_at(&route, AdminRequest::CheckDataLoss).await {
        Ok(_) => Ok(None),
        Err(error) if error.fault.code == Code::Conflict => Ok(Some(error.into_fault().message)),
        // Nodes of earlier versions do not know this request.
        Err(error) if error.fault.code == Code::Incompatible => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Fails if the queues have lost their data. Their backup would displace those that have the jobs,
/// even under a new name, because old backups are rotated out.
pub(super) async fn refuse_backup(ctx: &Ctx) -> Result<()> {
    let Some(loss) = find(ctx).await? else { return Ok(()) };
    Err(Failure::new(Code::Conflict, format!("no backup was written: {loss}")).hint(
        "run `dsctl restore FILE --role queue`, which also deletes the jobs pushed since; to \
         continue without the lost jobs, restart Redis with its current files",
    ))
}

/// Tells the nodes that the queues were restored.
pub(super) async fn clear(ctx: &Ctx) -> Result<()> {
    let route = route_to_queue_node(ctx).await?;
    match ctx.admin_at(&route, AdminRequest::ClearDataLoss).await {
        Err(error) if error.fault.code != Code::Incompatible => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) async fn route_to_queue_node(ctx: &Ctx) -> Result<NodeRoute> {
    ctx.renew_time();
    let nodes = node_infos(ctx).await?;
    let serving = nodes.iter().find(|node| {
        node.answer.as_ref().is_ok_and(|info| info.role == Role::Queue && info.state == "serving")
    });
    ctx.renew_time();
    let route = serving.map_or_default(|node| ctx.route_to(&node.known));
    Ok(route.with_role(Some(Role::Queue)))
}
