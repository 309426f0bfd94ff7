//! Log lines and events.

#[cfg(test)]
use dsync::api::{LogLevel, LogLine};
use dsync_ops::documents::logs as document;

use crate::output::{Cell, View, human};

pub(crate) use document::{Kind, Logged};

/// Length of the longest level.
const LEVEL_WIDTH: usize = 5;
/// Enough for the names of most events.
const EVENT_WIDTH: usize = 15;

/// Existing lines. `width`: width of the column with the nodes' names.
pub(crate) fn list(kind: Kind, lines: &[Logged], width: usize) -> View {
    let view = View::from(document::list(kind, lines));
    let view = lines.iter().fold(view, |view, one| view.line(cells(kind, one, width)));
    view.names(lines.iter().map(|one| name(kind, one)))
}

/// One more line.
pub(crate) fn next(kind: Kind, one: &Logged, width: usize) -> View {
    let view = View::from(document::next(kind, one));
    view.line(cells(kind, one, width)).names([name(kind, one)])
}

fn name(kind: Kind, one: &Logged) -> String {
    match kind {
        Kind::Lines => one.node.clone(),
        Kind::Events => one.line.event().unwrap_or_default().to_owned(),
    }
}

fn cells(kind: Kind, one: &Logged, width: usize) -> Vec<Cell> {
    let line = &one.line;
    let what = match kind {
        Kind::Lines => {
            let level = line.level.as_str().to_ascii_uppercase();
            Cell::Padded(level, LEVEL_WIDTH)
        }
        Kind::Events => Cell::Padded(name(kind, one), EVENT_WIDTH),
    };
    // Another column already has this value.
    let told = |name: &str, value: &str| match name {
        "event" => kind == Kind::Events,
        "node" => value == one.node,
        _ => false,
    };
    let fields = line.fields.iter().filter(|(name, value)| !told(name, value));
    let text =
        fields.fold(line.message.clone(), |text, (name, value)| format!("{text} {name}={value}"));
    vec![
        Cell::text(human::utc(line.at_ms)),
        Cell::Padded(one.node.clone(), width),
        what,
        Cell::Text(text),
    ]
}

/// A line for tests.
#[cfg(test)]
pub(crate) fn sample(node: &str, at_ms: u64, event: Option<&str>) -> Logged {
    let event = event.map(|name| ("event".to_owned(), name.to_owned()));
    let term = ("term".to_owned(), "3".to_owned());
    let line = LogLine {
        seq: 17,
        at_ms,
        level: if event.is_some() { LogLevel::Info } else { LogLevel::Warn },
        target: "dsd::raft".to_owned(),
        message: "something\tis so".to_owned(),
        fields: event.into_iter().chain([term]).collect(),
    };
    Logged { node: node.to_owned(), line }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output_snapshots::record;

    #[test]
    fn lines_and_events_in_every_format() {
        let lines = [
            sample("node-lock-1", 1_769_879_109_250, Some("leader-changed")),
            sample("n2", 1_769_879_109_251, None),
        ];
        record("logs", &list(Kind::Lines, &lines, 11));
        record("events", &list(Kind::Events, &lines[..1], 11));
        record("event-next", &next(Kind::Events, &lines[0], 11));
    }
}
