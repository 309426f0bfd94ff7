//! Lines of the nodes' logs.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Map, Value};

use super::Document;
use super::ids::long;
use dsync::api::LogLine;

/// The end of the year 9999, ms since 1970: later than that no format has a place for.
const LAST_MS: u64 = 253_402_300_799_999;

/// What to show of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Its lines.
    Lines,
    /// What they tell of that happened.
    Events,
}

/// A line and who logged it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Logged {
    /// NODE_ID.
    pub node: String,
    /// The line.
    pub line: LogLine,
}

/// Of `logs` and `events`.
pub fn list(kind: Kind, lines: &[Logged]) -> Document {
    let of_all = match kind {
        Kind::Lines => "LogLineList",
        Kind::Events => "NodeEventList",
    };
    Document::list(of_all, kind_of_one(kind), lines.iter().map(fields))
}

/// One more line.
pub fn next(kind: Kind, one: &Logged) -> Document {
    Document::new(kind_of_one(kind), fields(one))
}

const fn kind_of_one(kind: Kind) -> &'static str {
    match kind {
        Kind::Lines => "LogLine",
        Kind::Events => "NodeEvent",
    }
}

/// A line without version and kind.
pub fn fields(one: &Logged) -> Value {
    let line = &one.line;
    let fields = line.fields.iter().map(|(name, value)| (name.clone(), value.as_str().into()));
    object!({
        "node": one.node,
        "at": utc(line.at_ms),
        "at_ms": line.at_ms,
        "seq": long(line.seq),
        "level": line.level.as_str(),
        "event": line.event(),
        "target": line.target,
        "message": line.message,
        "fields": Value::Object(fields.collect::<Map<_, _>>()),
    })
}

/// A point in time in ms since 1970: `2026-01-31T17:05:09.250Z`.
pub fn utc(at_ms: u64) -> String {
    let at = Duration::from_millis(at_ms.min(LAST_MS));
    humantime::format_rfc3339_millis(UNIX_EPOCH + at).to_string()
}
