//! Results about keys: values, changes, lists.

use dsync::cache::{Changed, IncrementResult, Key, KeyView, Read, Selector, Source};
use dsync::documents::cache as document;

use crate::output::view::Severity;
use crate::output::{Cell, Table, View, human};
use crate::queue::view::payload_cell;

pub(crate) use document::KeyOutcome;

/// Maximum number of characters of a value in a table with several keys.
const SHOWN: usize = 60;

/// The result of `cache get`.
pub(crate) fn read(key: &Key, read: &Read) -> View {
    let document = document::read(key, read);
    let columns = "KEY:key,VALUE,VERSION,STATE,TTL:ttl_ms,SERVED BY:served_by";
    let table = Table::of(document.records(), columns)
        .fill("VALUE", [Cell::or_none(read.as_bytes(), payload_cell)])
        .fill("VERSION", [Cell::Number(read.version)])
        .fill("STATE", [state_cell(read.source)]);
    View::from(document).table(table).named("key")
}

/// The result of `cache mget`.
pub(crate) fn read_many(keys: &[Key], read: &[Read]) -> View {
    let state = |read: &Read| match read.value {
        Some(_) => state_cell(read.source),
        None => Cell::State("missing".to_owned(), Severity::Bad),
    };
    let document = document::read_many(keys, read);
    let table = Table::of(document.records(), "KEY:key,VALUE,VERSION:version,STATE,TTL:ttl_ms")
        .fill("VALUE", read.iter().map(|read| Cell::or_none(read.as_bytes(), short_value)))
        .fill("STATE", read.iter().map(state));
    let there = keys.iter().zip(read).filter(|(_, read)| read.value.is_some());
    View::from(document).table(table).names(there.map(|(key, _)| key.to_string()))
}

fn state_cell(source: Source) -> Cell {
    match source {
        Source::Stale(ms) => {
            Cell::State(format!("{} ({} old)", source.as_str(), human::ms(ms)), Severity::Bad)
        }
        Source::Shared
        | Source::Exclusive
        | Source::Modified
        | Source::Fetched
        | Source::Memory => Cell::text(source.as_str()),
    }
}

fn short_value(value: &[u8]) -> Cell {
    let Ok(text) = std::str::from_utf8(value) else {
        return Cell::text(format!("({} bytes)", value.len()));
    };
    match text.char_indices().nth(SHOWN) {
        Some((end, _)) => Cell::text(format!("{}…", text.get(..end).unwrap_or_default())),
        None => Cell::text(text),
    }
}

/// The result of `cache set`.
pub(crate) fn set(key: &Key, changed: &Changed) -> View {
    View::from(document::set(key, changed))
        .columns("KEY:key,VERSION:version,SERVED BY:served_by")
        .named("key")
}

/// Of `cache incr`.
pub(crate) fn sum(key: &Key, sum: &IncrementResult) -> View {
    View::from(document::sum(key, sum))
        .columns("KEY:key,NUMBER:number,VERSION:version,SERVED BY:served_by")
        .named("number")
}

/// The result of `cache mset` and `cache del`.
pub(crate) fn fates(kind: &'static str, item: &'static str, fates: &[(&Key, KeyOutcome)]) -> View {
    let result = |(_, fate): &(&Key, KeyOutcome)| {
        let severity = match fate.result {
            "set" | "deleted" => Severity::Good,
            "missing" => Severity::Plain,
            _ => Severity::Bad,
        };
        Cell::State(fate.result.to_owned(), severity)
    };
    let document = document::outcomes(kind, item, fates);
    let columns = match (
        fates.iter().any(|(_, fate)| fate.version.is_some()),
        fates.iter().any(|(_, fate)| fate.error.is_some()),
    ) {
        (false, false) => "KEY:key,RESULT",
        (true, false) => "KEY:key,RESULT,VERSION:version",
        (false, true) => "KEY:key,RESULT,ERROR:error",
        (true, true) => "KEY:key,RESULT,VERSION:version,ERROR:error",
    };
    let table = Table::of(document.records(), columns).fill("RESULT", fates.iter().map(result));
    let done =
        fates.iter().filter(|(_, fate)| matches!(fate.result, "set" | "deleted" | "missing"));
    View::from(document).table(table).names(done.map(|(key, _)| key.to_string()))
}

/// The result of `cache invalidate`.
pub(crate) fn invalidated(of: &Selector, count: u64) -> View {
    let words = match of {
        Selector::Prefix(prefix) if prefix.is_empty() => "all".to_owned(),
        Selector::Prefix(prefix) => format!("prefix {prefix}"),
        Selector::Tag(tag) => format!("tag {tag}"),
    };
    let document = document::invalidated(of, count);
    let table =
        Table::of(document.records(), "KEYS,DELETED:deleted").fill("KEYS", [Cell::text(words)]);
    View::from(document).table(table).names([count.to_string()])
}

/// The result of `cache keys`: all keys, or one page.
pub(crate) fn keys(keys: &[KeyView]) -> View {
    View::from(document::keys(keys))
        .columns("KEY:key,VERSION:version,BYTES:bytes,TTL:ttl_ms,TAGS:tags")
        .named("key")
}
