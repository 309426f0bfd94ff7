//! `dsctl cluster upgrade`, which exits with code 73 if an upgrade has left nodes behind.

use clap::Args;
use dsync_ops::{Answer as _, Operation as _};

use super::founded::Records;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::verbs::Execute;

/// Show the progress of an upgrade; --finish activates its new format
///
/// Until an upgrade is finished, the nodes write only what the earlier version can
/// read, so that you can go back to it. --finish ends that. It fails with exit code 73 while
/// some node has not announced the new format; nodes that have announced it may be down.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cluster upgrade --finish")]
#[group(skip)]
pub(crate) struct Upgrade {
    #[command(flatten)]
    verb: dsync_ops::cluster::Upgrade,
}

impl Execute for Upgrade {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let finishes = self.verb.finish;
        let progress = self.verb.run(ctx).await?;
        if finishes {
            // An earlier release has not recorded the clusters that it founded.
            Records::find(&ctx.settings).save_cluster_of_node(ctx).await;
        }
        ctx.out.show(&progress.view())?;
        Ok(if progress.leaves_nodes_behind() { Exit::Conflict } else { Exit::Done })
    }
}
