//! `dsctl cluster init`, which first waits for a recently started node to become reachable, and
//! refuses to found a cluster a second time.

use std::time::Duration;

use clap::Args;
use dsync::api::AdminRequest;
use dsync_core::Code;

use super::founded::{Records, node_info};
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::settings::Settings;
use crate::verbs::Execute;

/// Time between two attempts to reach a node.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum timeout once a node responds. Founding a cluster takes about a dozen sequential
/// fsyncs.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(25);

/// Found the cluster of nodes that have JOIN, once
///
/// Every address of JOIN must answer. Each role on Raft whose listed nodes are all empty gets its
/// cluster, with those as its voters. Exit code 73 if all have one already, or if the nodes are
/// empty although this machine knows of an earlier cluster.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cluster init -e 10.0.0.1:8001")]
pub(crate) struct Init {
    /// Found a new, empty cluster in place of an earlier one that is lost for good
    #[arg(long)]
    again: bool,
}

impl Execute for Init {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let is_down = async || {
            let answer = ctx.admin(AdminRequest::Ping, None).await;
            answer.is_err_and(|failure| failure.fault.code == Code::Unavailable)
        };
        while ctx.time_left() > 2 * RETRY_INTERVAL && is_down().await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let before = node_info(ctx).await?;
        let records = Records::find(&ctx.settings);
        if let Some((cluster, place)) = records.cluster_of(before.role).filter(|_| !self.again)
            && before.cluster.is_none()
        {
            let text = format!(
                "{} is empty, but {place} records the {} cluster {cluster}: nothing was founded",
                before.node, before.role
            );
            return Err(Failure::new(Code::Conflict, text).hint(
                "start the nodes with the DATA_DIR that has their data; if that cluster is lost \
                 for good, add --again",
            ));
        }
        let timeout = ctx.settings.timeout.max(FOUNDING_TIMEOUT);
        let ctx = Ctx::new(Settings { timeout, ..ctx.settings.clone() }, ctx.out.clone());
        let exit = dsync_ops::cluster::Init.execute(&ctx).await?;
        records.save_cluster_of_node(&ctx).await;
        Ok(exit)
    }
}
