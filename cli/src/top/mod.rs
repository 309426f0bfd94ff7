//! `dsctl top`: shows the whole cluster, and refreshes the view.

pub(crate) mod args;
mod fetch;
mod live;
mod sample;
pub(crate) mod screen;
pub(crate) mod view;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::style::Format;

use self::args::{Tab, Top};

pub(crate) use sample::{Caches, Cluster, Fetched, Locks, PartUpdate, Queues, Sample};

/// Runs the live view until the user quits, or prints one sample with `--once`.
pub(super) async fn run(args: &Top, ctx: &Ctx) -> Result<Exit> {
    if args.once {
        return Box::pin(print_once(args, ctx)).await;
    }
    if !screen::has_interactive_terminal() {
        return Err(Failure::usage("there is no terminal to draw on")
            .hint("`dsctl top --once` prints one sample, in every format"));
    }
    if ctx.out.format() != Format::Table {
        return Err(Failure::usage("-o does not work with the live view")
            .hint("add --once for one sample in that format, or -o table to see the live view"));
    }
    Box::pin(live::run(args, ctx)).await
}

/// Prints one sample. Exit code 69 if no node answers.
async fn print_once(args: &Top, ctx: &Ctx) -> Result<Exit> {
    let wanted = |tab| args.view.is_none_or(|view| view == tab);
    let (cluster, locks, queues, caches, usage, diagnosis) = tokio::join!(
        fetch::cluster(ctx, &[]),
        fetch::fetch_if_shown(wanted(Tab::Locks), fetch::fetch_locks(ctx)),
        fetch::fetch_if_shown(wanted(Tab::Queues), fetch::fetch_queues(ctx)),
        fetch::fetch_if_shown(wanted(Tab::Cache), fetch::fetch_caches(ctx)),
        fetch::fetch_if_shown(wanted(Tab::Usage), fetch::fetch_usage(ctx)),
        fetch::diagnose(ctx),
    );
    // If the cluster cannot be reached, this is reported once, and not for each part.
    let cluster = cluster?;
    let up = cluster.nodes.iter().any(|one| one.answer.is_ok());
    let mut sample = Sample::default();
    sample.apply_update(PartUpdate::Cluster(Fetched::now(Ok(cluster))));
    let news = [
        locks.map(PartUpdate::Locks),
        queues.map(PartUpdate::Queues),
        caches.map(PartUpdate::Caches),
        usage.map(PartUpdate::Usage),
        Some(PartUpdate::Diagnosis(diagnosis)),
    ];
    news.into_iter().flatten().for_each(|one| sample.apply_update(one));
    ctx.out.show(&view::once(&sample, args.view))?;
    Ok(if up { Exit::Done } else { Exit::Unavailable })
}
