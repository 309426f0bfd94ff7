//! The end of an upgrade: a new format is activated when all members support it and an operator
//! requests it.

use std::time::Duration;

use dsync::api::AdminReply;
use dsync_core::compat::format::Format;
use dsync_core::protocol::error::{Cause, CausedFault};

use super::RoleService;
use crate::raft::RaftNode;

/// How long a request for the upgrade status waits for a fresh discovery round.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(400);

impl RoleService {
    /// Returns whether `member`, which has this node's role, has announced `format` or a later one.
    pub(super) fn has_announced(&self, member: &RaftNode, format: Format) -> bool {
        let parts = self.parts();
        let role = parts.me.config.role;
        let heard = parts.discovery.announced_version(role, &member.node, &member.address);
        heard.format.is_some_and(|its| its >= format)
    }

    /// Returns the upgrade status, with the formats that the nodes of this role support.
    pub(super) async fn report_upgrade_status(&self) -> Result<AdminReply, CausedFault> {
        let parts = self.parts();
        let mut upgrade = parts.storage.upgrade_status(&parts.discovery).await?;
        if upgrade.check().is_err() {
            // A member may have been upgraded since its last hello. The timeout keeps an
            // unresponsive member from delaying the answer.
            drop(tokio::time::timeout(REFRESH_TIMEOUT, self.send_hellos()).await);
            upgrade = parts.storage.upgrade_status(&parts.discovery).await?;
        }
        Ok(AdminReply::Formats(Box::new(upgrade)))
    }

    /// Activates the latest format.
    ///
    /// # Errors
    /// `Conflict`: some members have not announced it; the text lists them.
    pub(super) async fn finish_upgrade(&self, within: Duration) -> Result<AdminReply, CausedFault> {
        // An old announcement may be wrong, because the node may have gone back to the earlier
        // version.
        self.send_hellos().await;
        let parts = self.parts();
        parts.storage.advance_redis_format_upgrade(&parts.discovery).await;
        let upgrade = parts.storage.upgrade_status(&parts.discovery).await?;
        upgrade.check()?;
        if !upgrade.is_finished() {
            let raised = parts.storage.set_format(upgrade.latest, within).await;
            raised.map_err(add_upgrade_in_doubt_hint)?;
            tracing::info!(format = %upgrade.latest, "the upgrade is finished");
        }
        self.report_upgrade_status().await
    }
}

/// Adds a hint to `fault` that the new format may still become active. An existing cause is
/// preserved, so that a gateway can still detect that this node is partitioned.
fn add_upgrade_in_doubt_hint(fault: CausedFault) -> CausedFault {
    let fault = fault.hint(Cause::FormatInDoubt.to_string());
    if fault.cause.is_some() { fault } else { fault.because(Cause::FormatInDoubt) }
}
