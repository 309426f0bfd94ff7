//! `dsctl cluster init`: it waits for a node that was started a moment ago.

use std::time::Duration;

use clap::Args;
use dsync::api::AdminRequest;
use dsync_core::Code;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::settings::Settings;
use crate::verbs::Execute;

/// Time between two attempts to reach a node.
const PAUSE: Duration = Duration::from_millis(200);
/// The minimum timeout once a node answers. Founding takes about a dozen syncs in a row.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(25);

/// Found the cluster of nodes that have JOIN, once
///
/// Every address of JOIN must answer. Each role on Raft whose listed nodes are all empty gets its
/// cluster, with those as its voters. Exit code 73 if all have one already.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cluster init -e 10.0.0.1:8001")]
pub(crate) struct Init;

impl Execute for Init {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let is_down = async || {
            let answer = ctx.admin(AdminRequest::Ping, None).await;
            answer.is_err_and(|failure| failure.fault.code == Code::Unavailable)
        };
        while ctx.left() > 2 * PAUSE && is_down().await {
            tokio::time::sleep(PAUSE).await;
        }
        if ctx.left() <= 2 * PAUSE {
            return dsync_ops::cluster::Init.execute(ctx).await;
        }
        let timeout = ctx.settings.timeout.max(FOUNDING_TIMEOUT);
        let ctx = Ctx::new(Settings { timeout, ..ctx.settings.clone() }, ctx.out.clone());
        dsync_ops::cluster::Init.execute(&ctx).await
    }
}
