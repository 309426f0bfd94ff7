//! Asks for the progress of upgrades in each role.

use dsync::api::{AdminReply, AdminRequest};
use dsync_core::format::Upgrade;
use dsync_core::node::Role;
use futures::future::join_all;

use crate::ctx::Ctx;

use super::node_client::ReachedNode;
use super::observe::EACH;

/// The first answer for each role. Nodes of the first version cannot answer.
pub(super) async fn examine(ctx: &Ctx, met: &[ReachedNode]) -> Vec<Upgrade> {
    let of_role = async |role| {
        for one in met.iter().filter(|one| one.info.role == role) {
            if let Ok(AdminReply::Formats(upgrade)) =
                one.route.ask(ctx, AdminRequest::Formats, EACH).await
            {
                return Some(*upgrade);
            }
        }
        None
    };
    let all = join_all([Role::Lock, Role::Queue, Role::Cache].map(of_role)).await;
    all.into_iter().flatten().collect()
}
