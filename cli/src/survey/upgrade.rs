//! The progress of an upgrade for each role.

use dsync::api::{AdminReply, AdminRequest, NodeInfo};
use dsync_core::format::Upgrade;
use dsync_core::node::Role;
use futures::future::join_all;

use crate::ctx::Ctx;

use super::{NodeRef, NodeReply, ask};

/// The progress that a node reported for its role.
#[derive(Debug)]
pub(crate) struct Told {
    /// The node.
    pub(crate) by: NodeRef,
    /// The progress.
    pub(crate) upgrade: Upgrade,
    /// The node does not support the format at which the upgrade ends, so it cannot finish it.
    pub(crate) is_earlier: bool,
}

/// Asks nodes of each role, or of one role, until one can tell the progress. Nodes of the first
/// version cannot, so a role that has only such nodes is left out.
pub(crate) async fn upgrades(
    ctx: &Ctx,
    said: &[NodeReply<NodeInfo>],
    only: Option<Role>,
) -> Vec<Told> {
    let roles = [Role::Lock, Role::Queue, Role::Cache].into_iter();
    let roles = roles.filter(|role| only.is_none_or(|only| only == *role));
    let told = roles.map(async |role| {
        let its = said.iter().filter(|one| one.answer.as_ref().is_ok_and(|i| i.role == role));
        for one in its {
            let answer = ask(ctx, &one.known, AdminRequest::Formats).await;
            if let Ok(AdminReply::Formats(upgrade)) = answer {
                let latest = upgrade.goal();
                let is_earlier = upgrade.latest < latest;
                let upgrade = Upgrade { latest, ..*upgrade };
                return Some(Told { by: one.known.clone(), upgrade, is_earlier });
            }
        }
        None
    });
    join_all(told).await.into_iter().flatten().collect()
}
