//! Results about the whole cache: where a key is, statistics, the view, lost changes.

use dsync::cache::{CacheStats, Inspected, Key, LineView, LostKey, ViewReport};
use dsync::documents::cache as document;
use serde_json::Value;

use crate::output::view::{Severity, listed};
use crate::output::{Cell, Table, View, human};
use crate::survey::NodeReply;

pub(crate) use document::{Rate, Rates};

/// The result of `cache inspect`.
pub(crate) fn inspected(key: &Key, seen: &Inspected) -> View {
    let document = document::inspected(key, seen);
    let part = |(node, _): &(String, Result<LineView, String>)| {
        if seen.home.as_ref() == Some(node) { Cell::text("home") } else { Cell::None }
    };
    let table =
        Table::of(document.each("lines"), "NODE:node,PART,STATE,VERSION:version,LEASE:lease_ms")
            .fill("PART", seen.lines.iter().map(part))
            .fill("STATE", seen.lines.iter().map(|(_, line)| line_state(line.as_ref())));
    View::from(document)
        .note(memory_words(key, seen))
        .note(home_words(seen))
        .table(table)
        .names(seen.home.clone())
}

fn line_state(line: Result<&LineView, &String>) -> Cell {
    match line.map(|line| (line.lapsed, line.state.as_str())) {
        Err(why) => Cell::State(format!("down: {why}"), Severity::Bad),
        Ok((true, state)) => Cell::State(format!("{state}, expired"), Severity::Bad),
        Ok((false, state @ ("S" | "E" | "M"))) => Cell::State(state.to_owned(), Severity::Good),
        Ok((false, state)) => Cell::text(state),
    }
}

fn memory_words(key: &Key, seen: &Inspected) -> String {
    let Some((version, bytes)) = seen.memory else { return format!("{key} does not exist") };
    let ttl = seen.ttl_ms.map(|ms| format!(", expires in {}", human::ms(ms))).unwrap_or_default();
    let tags = match seen.tags.as_slice() {
        [] => String::new(),
        tags => format!(", tags {}", listed(tags.iter().map(String::as_str))),
    };
    format!("{key}: version {version}, {}{ttl}{tags}", human::bytes(bytes))
}

fn home_words(seen: &Inspected) -> String {
    let place = format!("partition {}, epoch {}", seen.partition, seen.epoch);
    let Some(home) = &seen.home else { return format!("no node is its home ({place})") };
    let holders = match seen.holders.as_slice() {
        [] => String::new(),
        holders => format!(" at {}", holders.join(",")),
    };
    let waiting = match seen.waiting {
        0 => String::new(),
        1 => ", 1 waiting request".to_owned(),
        some => format!(", {some} waiting requests"),
    };
    format!("home {home} ({place}), directory: {}{holders}{waiting}", seen.directory)
}

/// The result of `cache stats`; with rates if it is printed repeatedly.
pub(crate) fn stats(said: &[NodeReply<CacheStats>], rates: Option<&Rates>) -> View {
    let document = document::stats(said, rates);
    let columns = "NODE,STATE,ENTRIES:entries,BYTES:bytes,HITS:hits,MISSES:misses,HIT %:hit_percent,\
                   WRITES:writes,EVICTED:evictions,REJECTED:rejections,REVOKED:revoked,\
                   HOME OF:partitions,DIRTY:dirty,LOST:lost,STORE:store";
    let mut table = Table::of(document.records(), columns)
        .fill("NODE", said.iter().map(|one| Cell::text(one.known.label())))
        .fill("STATE", said.iter().map(up));
    if rates.is_some() {
        let columns = "READS/S:reads_per_s,WRITES/S:writes_per_s";
        table = table.beside(Table::of(document.records(), columns));
    }
    with_silent(View::from(document).table(table), said)
        .names(said.iter().map(|one| one.known.label().to_owned()))
}

pub(crate) fn up<T>(one: &NodeReply<T>) -> Cell {
    let (state, severity) =
        if one.answer.is_ok() { ("up", Severity::Good) } else { ("down", Severity::Bad) };
    Cell::State(state.to_owned(), severity)
}

/// Adds every node that did not answer, with the reason.
fn with_silent<T>(view: View, said: &[NodeReply<T>]) -> View {
    silent(said).fold(view, |view, (node, why)| view.note(format!("{node}: {why}")))
}

/// Nodes that did not answer, and why.
pub(crate) fn silent<T>(said: &[NodeReply<T>]) -> impl Iterator<Item = (&str, String)> {
    said.iter().filter_map(|one| Some((one.known.label(), one.error()?)))
}

/// The result of `cache lost`; `now_ms` is the time since 1970.
pub(crate) fn lost(said: &[NodeReply<Vec<LostKey>>], now_ms: u64) -> View {
    let document = document::lost(said);
    let ago = |one: &Value| {
        let at_ms = one.get("at_ms").and_then(Value::as_u64);
        Cell::or_none(at_ms, |at_ms| Cell::Ms(now_ms.saturating_sub(at_ms)))
    };
    let columns = "KEY:key,VERSION:version,NODE:node,CERTAIN:certain,AGO";
    let table =
        Table::of(document.records(), columns).fill("AGO", document.records().iter().map(ago));
    with_silent(View::from(document).table(table).named("key"), said)
}

/// The result of `cache view`.
pub(crate) fn members(view: &ViewReport) -> View {
    let document = document::view(view);
    let columns = "NODE:node,ADDRESS:address,INCARNATION:incarnation,HOME OF:partitions,LIVE:live";
    let mut table = Table::of(document.records(), columns);
    for node in &view.silent {
        // For a node that was restarted, its previous run is listed.
        let back = view.members.iter().any(|member| member.node == *node);
        let words = if back { "an earlier run, excluded" } else { "excluded" };
        table.row([
            Cell::text(node),
            Cell::None,
            Cell::None,
            Cell::Number(0),
            Cell::State(words.to_owned(), if back { Severity::Plain } else { Severity::Bad }),
        ]);
    }
    let words = match view.epoch {
        0 => "no cache view exists yet".to_owned(),
        epoch if view.serving => format!("epoch {epoch}, store {}", view.store),
        epoch if view.lease_ms.is_some() => format!(
            "epoch {epoch}, store {}; the node that answered waits until earlier leases have expired",
            view.store
        ),
        epoch => {
            format!("epoch {epoch}, store {}; the node that answered is not part of it", view.store)
        }
    };
    View::from(document).table(table).note(words).named("node")
}
