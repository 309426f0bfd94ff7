//! Results about queues: counts, limits, findings, the ring.

use dsync::api::Ring;
use dsync::documents::{Document, queue as document};
use dsync_core::name::Name;
use dsync_core::queue::{Limits, Stats};

use crate::output::view::Severity;
use crate::output::{Cell, Table, View, human};

pub(crate) use document::{Rate, Rates, Seen};

/// Fields of a queue's limits.
const LIMITS: &str = "max jobs:limits.max_jobs,overflow:limits.overflow,\
                      max in flight:limits.max_in_flight,rate per second:limits.rate_per_s,\
                      burst:limits.burst,dedup window:limits.dedup_ms";

/// A table with the columns of the rates at its end, if there are any.
fn with_rates(table: Table, document: &Document, rates: Option<&Rates>) -> Table {
    let columns = "PUSHED/S:pushed_per_s,ACKED/S:acked_per_s";
    rates.map(|_| Table::of(document.records(), columns)).into_iter().fold(table, Table::beside)
}

/// The result of `queue list`, and of `queue stats` without a name; with rates if it is printed
/// repeatedly.
pub(crate) fn list(queues: &[Stats], rates: Option<&Rates>) -> View {
    let document = document::list(queues, rates);
    let columns = "QUEUE:queue,READY:ready,DELAYED:delayed,LEASED:leased,DEAD:dead,OLDEST:oldest_ms,\
                   BYTES:bytes,STATE";
    let table = Table::of(document.records(), columns).fill("STATE", queues.iter().map(state));
    let table = with_rates(table, &document, rates);
    View::from(document).table(table).named("queue")
}

/// The result of `queue stats Q`; with rates if it is printed repeatedly.
pub(crate) fn stats(seen: &Seen, rates: Option<&Rates>) -> View {
    let document = document::stats("QueueStats", seen, rates);
    let columns = "QUEUE:queue,READY:ready,DELAYED:delayed,LEASED:leased,DEAD:dead,OLDEST:oldest_ms,\
                   STATE,OWNER:owner,STORE:store";
    let table = Table::of(document.records(), columns).fill("STATE", [state(&seen.stats)]);
    let table = with_rates(table, &document, rates);
    View::from(document).table(table).named("queue")
}

/// The result of `queue show`.
pub(crate) fn show(seen: &Seen) -> View {
    let document = document::stats("Queue", seen, None);
    let columns = "queue:queue,state,ready:ready,delayed:delayed,leased:leased,dead:dead,\
                   oldest ready:oldest_ms,payloads,owner:owner,store:store";
    let totals = "pushed:totals.pushed,duplicates:totals.duplicates,refused:totals.refused,\
                  delivered:totals.delivered,acked:totals.acked,failed:totals.failed,\
                  expired:totals.expired,died:totals.died,redriven:totals.redriven,purged:totals.purged";
    let fields = Table::of(document.records(), columns)
        .fill("state", [state(&seen.stats)])
        .fill("payloads", [Cell::text(human::bytes(seen.stats.bytes))]);
    let totals = Table::of(document.records(), totals);
    let fields = fields.beside(limit_table(&document)).beside(totals);
    View::from(document).upright(fields).named("queue")
}

/// The result of `queue limit`.
pub(crate) fn limits(queue: &Name, limits: &Limits) -> View {
    let document = document::limits(queue, limits);
    let fields = Table::of(document.records(), "queue:queue").beside(limit_table(&document));
    View::from(document).upright(fields).named("queue")
}

fn limit_table(document: &Document) -> Table {
    let mut table = Table::of(document.records(), LIMITS);
    for (name, cell) in table.columns.iter().zip(table.rows.iter_mut().flatten()) {
        if *cell == Cell::Number(0) && *name != "burst" {
            *cell = Cell::text("no limit");
        }
    }
    table
}

/// The result of `queue pause` and `resume`.
pub(crate) fn paused(queue: &Name, reason: Option<&str>) -> View {
    View::from(document::paused(queue, reason))
        .columns("QUEUE:queue,PAUSED:paused,REASON:reason")
        .named("queue")
}

/// The result of `queue purge`, `dlq redrive`, `dlq purge`: how many jobs.
pub(crate) fn moved(queue: &Name, what: &'static str, jobs: u64) -> View {
    View::from(document::moved(queue, what, jobs))
        .columns("QUEUE:queue,ACTION:action,JOBS:jobs")
        .named("queue")
}

/// The result of `queue export` to a file.
pub(crate) fn exported(queue: &Name, file: &str, jobs: u64) -> View {
    View::from(document::exported(queue, file, jobs))
        .columns("QUEUE:queue,FILE:file,JOBS:jobs")
        .named("file")
}

/// The result of `queue audit`.
pub(crate) fn audit(queue: &Name, findings: &[String]) -> View {
    let (verdict, severity) =
        if findings.is_empty() { ("healthy", Severity::Good) } else { ("failed", Severity::Bad) };
    let document = document::audit(queue, findings);
    let count = u64::try_from(findings.len()).unwrap_or(u64::MAX);
    let table = Table::of(document.records(), "QUEUE:queue,VERDICT,FINDINGS")
        .fill("VERDICT", [Cell::State(verdict.to_owned(), severity)])
        .fill("FINDINGS", [Cell::Number(count)]);
    let view = View::from(document).table(table).names(findings.iter().cloned());
    findings.iter().fold(view, |view, finding| view.note(format!("- {finding}")))
}

/// The result of `queue ring`.
pub(crate) fn ring(ring: &Ring, queue: Option<&Name>) -> View {
    let view = View::from(document::ring(ring, queue))
        .columns("NODE:node,ADDRESS:address,PARTITIONS:partitions,LIVE:live");
    let Some(queue) = queue else { return view.named("node") };
    let owner = ring.owner.as_deref().unwrap_or("nobody");
    let partition = ring.partition.map_or_else(String::new, |p| format!(" (partition {p})"));
    view.note(format!("{queue}{partition}: {owner} is in charge, store {}", ring.store))
        .names(ring.owner.clone())
}

pub(crate) fn state(stats: &Stats) -> Cell {
    match &stats.paused {
        Some(reason) if reason.is_empty() => Cell::State("paused".to_owned(), Severity::Bad),
        Some(reason) => Cell::State(format!("paused: {reason}"), Severity::Bad),
        None => Cell::State("open".to_owned(), Severity::Good),
    }
}
