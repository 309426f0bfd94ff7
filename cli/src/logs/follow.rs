//! `dsctl logs --follow`: prints new lines as the nodes log them.

use std::time::Duration;

use dsync_ops::logs::source::{self, LogFilter, Source, max_label_width};
use dsync_ops::logs::{Logged, sort_by_time};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;

use crate::ctx::Ctx;
use crate::error::Result;
use crate::exit::Exit;

/// Maximum wait of one long poll.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two requests to a node that does not answer.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long to wait for the lines of other nodes before sorting and printing them.
const SORT_WINDOW: Duration = Duration::from_millis(100);
/// Time between two searches for new nodes.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// Prints new lines until stdout has no reader any more; with `all`, also those of nodes that join
/// later.
pub(super) async fn run(
    sources: Vec<Source>,
    all: bool,
    filter: LogFilter,
    ctx: &Ctx,
) -> Result<Exit> {
    let width = max_label_width(&sources);
    // The channel holds one page per node, so a fast reader waits until earlier pages are printed.
    let (sender, arrived) = mpsc::channel(sources.len().max(1));
    let reading = async {
        let mut known: Vec<String> = sources.iter().map(|one| one.address().to_owned()).collect();
        let mut reading: FuturesUnordered<_> =
            sources.into_iter().map(|one| follow_node_log(one, filter, &sender, ctx)).collect();
        loop {
            let newcomers = tokio::select! {
                _ = reading.next() => return,
                newcomers = discover_new_nodes(&known, ctx), if all => newcomers,
            };
            for one in newcomers {
                ctx.out.note(&format!("{} has joined", one.label()));
                known.push(one.address().to_owned());
                reading.push(follow_node_log(one, filter, &sender, ctx));
            }
        }
    };
    tokio::select! {
        () = reading => Ok(Exit::Done),
        printed = print_sorted_lines(arrived, filter, width, ctx) => printed,
        () = ctx.out.wait_until_reader_gone() => Ok(Exit::Done),
    }
}

/// Waits a while, and returns nodes that answer at addresses not in `known`.
async fn discover_new_nodes(known: &[String], ctx: &Ctx) -> Vec<Source> {
    tokio::time::sleep(DISCOVERY_INTERVAL).await;
    ctx.renew_time();
    // Nodes that did not answer are asked again in the next round.
    let mut found = source::all(&[], ctx).await.unwrap_or_default();
    found
        .retain(|one| one.was_reachable() && !known.iter().any(|address| address == one.address()));
    found
}

/// Reads the log of one node, also across restarts.
async fn follow_node_log(
    mut source: Source,
    filter: LogFilter,
    to: &mpsc::Sender<Vec<Logged>>,
    ctx: &Ctx,
) {
    loop {
        // This runs until it is stopped, so the time limit applies to each request.
        ctx.renew_time();
        ctx.extend_deadline(LONG_POLL_TIMEOUT);
        match source.fetch_new_lines(filter, LONG_POLL_TIMEOUT, ctx).await {
            Ok(lines) => {
                if std::mem::take(&mut source.silent) {
                    ctx.out.note(&format!("{} answers again", source.label()));
                }
                if !lines.is_empty() && to.send(lines).await.is_err() {
                    return;
                }
            }
            Err(fault) => {
                if !std::mem::replace(&mut source.silent, true) {
                    let text = format!("{} does not answer: {}", source.label(), fault.message);
                    ctx.out.note(&text);
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Prints lines as they arrive, sorted by time within each group.
async fn print_sorted_lines(
    mut arrived: mpsc::Receiver<Vec<Logged>>,
    filter: LogFilter,
    width: usize,
    ctx: &Ctx,
) -> Result<Exit> {
    while let Some(mut lines) = arrived.recv().await {
        tokio::time::sleep(SORT_WINDOW).await;
        while let Ok(more) = arrived.try_recv() {
            lines.extend(more);
        }
        sort_by_time(&mut lines);
        for one in &lines {
            ctx.out.show_next(&one.view(filter.kind, width))?;
        }
    }
    Ok(Exit::Done)
}
