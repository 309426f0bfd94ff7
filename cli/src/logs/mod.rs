//! `dsctl logs` and `dsctl events`. Adds `--follow` to the verbs in `dsync_ops`.

pub(crate) mod args;
mod follow;
#[cfg(test)]
mod view_tests;

use dsync_ops::logs::source::{self, LogFilter};
use dsync_ops::logs::{Events, Latest, Logs, Tail};

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;
use crate::verbs::Execute as _;

/// Runs `dsctl logs`, which prints the log lines of the nodes.
pub(super) async fn show_log_lines(verb: Logs, ctx: &Ctx) -> Result<Exit> {
    if verb.tail.follow {
        print_and_follow(&verb.tail, verb.filter(), ctx).await
    } else {
        verb.execute(ctx).await
    }
}

/// Runs `dsctl events`, which prints the events that the nodes have logged.
pub(super) async fn show_events(verb: Events, ctx: &Ctx) -> Result<Exit> {
    if verb.tail.follow {
        print_and_follow(&verb.tail, Events::FILTER, ctx).await
    } else {
        verb.execute(ctx).await
    }
}

/// Prints the most recent log lines, and then streams new lines as the nodes log them.
async fn print_and_follow(tail: &Tail, filter: LogFilter, ctx: &Ctx) -> Result<Exit> {
    let Latest { lines, sources, .. } = tail.fetch_latest(filter, ctx).await?;
    let width = source::max_label_width(&sources);
    for one in &lines {
        ctx.out.show_next(&one.view(filter.kind, width))?;
    }
    follow::run(sources, tail.nodes.is_empty(), filter, ctx).await
}
