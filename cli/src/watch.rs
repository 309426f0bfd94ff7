//! Prints a view again and again, as with `--watch`.

use std::time::Duration;

use clap::Args;
use dsync_ops::parse;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::output::View;

/// Flags of a command that can print statistics repeatedly.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Keep running, and print them repeatedly
    #[arg(long)]
    pub(crate) watch: bool,
    /// Time between refreshes, with --watch
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse::positive_duration, requires = "watch", allow_hyphen_values = true)]
    pub(crate) interval: Duration,
}

/// Prints what `look` returns, at every interval, until stdout has no reader any more.
pub(crate) async fn repeat(
    ctx: &Ctx,
    interval: Duration,
    mut look: impl AsyncFnMut() -> Result<View>,
) -> Result<Exit> {
    let mut tick = tokio::time::interval(interval);
    let mut first = true;
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = ctx.out.wait_until_reader_gone() => return Ok(Exit::Done),
        }
        ctx.renew_time();
        match look().await {
            Ok(view) => ctx.out.show_next(&view)?,
            // A node that is briefly unreachable does not end the command.
            Err(failure) if failure.fault.retryable && !first => {
                ctx.out.note(&failure.fault.message);
            }
            Err(failure) => return Err(failure),
        }
        first = false;
    }
}
