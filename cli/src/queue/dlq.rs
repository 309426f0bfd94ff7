//! `dsctl queue dlq …`.

use clap::Args;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::verbs::{Execute, subcommands};

dsync_ops::dlq_verbs!(subcommands);

/// Show, redrive and purge dead letters
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl queue dlq list mails")]
pub(crate) struct Dlq {
    #[command(subcommand)]
    verb: Verb,
}

impl Execute for Dlq {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        self.verb.run(ctx).await
    }
}
