//! `dsctl cache invalidate`. Unlike the HTTP API, it accepts an empty `--prefix` together with
//! `--all`, and asks before it deletes all data.

use clap::Args;
use dsync_core::Code;
use dsync_core::cache::places::Places;

use super::policy::count_data;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::output;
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
        if verb.all && verb.prefix.is_none() && !ctx.settings.yes {
            confirm_if_data(ctx).await?;
        }
        verb.execute(ctx).await
    }
}

async fn confirm_if_data(ctx: &Ctx) -> Result<()> {
    let everywhere = Places { prefixes: [String::new()].into(), ..Places::default() };
    let count = match count_data(everywhere, ctx).await {
        Ok(data) if data.keys == 0 => return Ok(()),
        Ok(data) => data.keys.to_string(),
        // A node of format 7 does not know which keys are data.
        Err(failure) if failure.fault.code == Code::Incompatible => "any".to_owned(),
        Err(failure) => return Err(failure),
    };
    let question = format!(
        "This also deletes the keys that are data ({count}), such as jobs, locks and sessions, from \
         {}. Delete them?",
        ctx.settings.describe_cluster()
    );
    output::confirm(&question, false).inspect(|()| ctx.renew_time())
}
