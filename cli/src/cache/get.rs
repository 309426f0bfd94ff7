//! `dsctl cache get`: with `-o plain`, the value byte for byte.

use clap::Args;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::output::style::Format;
use crate::verbs::Execute;

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Get {
    #[command(flatten)]
    verb: dsync_ops::cache::Get,
}

impl Execute for Get {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        if ctx.settings.output != Format::Plain {
            return self.verb.execute(ctx).await;
        }
        ctx.out.bytes(self.verb.fetch(ctx).await?.as_bytes().unwrap_or_default())?;
        Ok(Exit::Done)
    }
}
