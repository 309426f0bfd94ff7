//! `dsctl cache invalidate`. Unlike the HTTP API, it accepts an empty `--prefix` together with
//! `--all`.

use clap::Args;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::verbs::Execute;

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Invalidate {
    #[command(flatten)]
    verb: dsync_ops::cache::Invalidate,
}

impl Execute for Invalidate {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let mut verb = self.verb;
        verb.prefix.take_if(|prefix| prefix.is_empty() && verb.all);
        verb.execute(ctx).await
    }
}
