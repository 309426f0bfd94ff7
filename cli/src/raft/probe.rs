//! `dsctl raft probe`: any number of writes, with a progress bar.

use clap::Args;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::output::progress;
use crate::verbs::{Execute, print};

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Probe {
    /// Number of writes
    #[arg(long, short = 'n', value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000), allow_negative_numbers = true)]
    count: u32,
    #[command(flatten)]
    verb: dsync_ops::raft::Probe,
}

impl Execute for Probe {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let bar =
            progress::step_progress_bar(&ctx.out, u64::from(self.count), "probing".to_owned());
        let probes = self.verb.measure(ctx, self.count, &|| bar.inc(1)).await;
        bar.finish_and_clear();
        print(ctx, &probes?)
    }
}
