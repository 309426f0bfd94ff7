//! Formats log lines and events as JSON documents and as table rows.

use dsync::api::LogLine;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use crate::documents::Document;
use crate::node::UnreachableNode;
use crate::view::{Cell, Section, View};
use crate::{Answer, Long, human};

/// Width of the level column, which is the length of the longest level name.
const LEVEL_WIDTH: usize = 5;
/// Width of the event column, which fits most event names.
const EVENT_WIDTH: usize = 15;

/// Whether to show a log as lines or as events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// All log lines.
    Lines,
    /// Only the lines that report an event.
    Events,
}

/// A log line and the node that logged it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Logged {
    /// NODE_ID of the node that logged the line.
    pub node: String,
    /// The log line.
    pub line: LogLine,
}

/// One line of a node's log.
#[derive(Serialize, JsonSchema)]
struct LogEntry<'a> {
    /// NODE_ID of the node that logged it.
    node: &'a str,
    /// The time of the line in UTC, by the node's clock.
    at: String,
    /// The time of the line in milliseconds since 1970.
    at_ms: u64,
    /// The sequence number of the line since the node started.
    seq: Long,
    /// `error`, `warn`, `info`, `debug` or `trace`.
    level: &'static str,
    /// The name of the event that the line reports.
    event: Option<&'a str>,
    /// The module that logged it.
    target: &'a str,
    /// The text.
    message: &'a str,
    /// The structured fields of the line. All values are strings.
    fields: Map<String, Value>,
}

impl Logged {
    fn entry(&self) -> LogEntry<'_> {
        let line = &self.line;
        let fields = line.fields.iter().map(|(name, value)| (name.clone(), value.as_str().into()));
        LogEntry {
            node: &self.node,
            at: human::format_utc(line.at_ms),
            at_ms: line.at_ms,
            seq: Long(line.seq),
            level: line.level.as_str(),
            event: line.event(),
            target: &line.target,
            message: &line.message,
            fields: fields.collect(),
        }
    }

    /// Returns the JSON fields of the line, without `apiVersion` and `kind`.
    pub fn fields(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }

    /// Returns the view of a single line in a stream. `width` is the width of the node name column.
    pub fn view(&self, kind: Kind, width: usize) -> View {
        let view = View::from(Document::new(kind.item_kind(), self.fields()));
        view.line(line_cells(kind, self, width)).names([node_or_event_name(kind, self)])
    }
}

impl Serialize for Logged {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.entry().serialize(serializer)
    }
}

impl Kind {
    const fn item_kind(self) -> &'static str {
        match self {
            Self::Lines => "LogLine",
            Self::Events => "NodeEvent",
        }
    }
}

/// The latest log lines of the nodes.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LogLineList {
    /// The log lines, oldest first.
    #[schemars(with = "Vec<LogEntry<'static>>")]
    pub items: Vec<Logged>,
    /// The nodes whose lines are missing.
    pub unreachable: Vec<UnreachableNode>,
    /// Width of the column with the nodes' names.
    #[serde(skip)]
    pub width: usize,
}

impl Answer for LogLineList {
    const KIND: &'static str = "LogLineList";
    const ITEM_KIND: Option<&'static str> = Some(Kind::Lines.item_kind());

    fn view(&self) -> View {
        list_view(self.document(), Kind::Lines, &self.items, self.width)
    }
}

/// The recent events of the nodes.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeEventList {
    /// The events, oldest first.
    #[schemars(with = "Vec<LogEntry<'static>>")]
    pub items: Vec<Logged>,
    /// The nodes whose lines are missing.
    pub unreachable: Vec<UnreachableNode>,
    /// Width of the column with the nodes' names.
    #[serde(skip)]
    pub width: usize,
}

impl Answer for NodeEventList {
    const KIND: &'static str = "NodeEventList";
    const ITEM_KIND: Option<&'static str> = Some(Kind::Events.item_kind());

    fn view(&self) -> View {
        let lines = deduplicate_events(&self.items)
            .map(|one| Section::Line(line_cells(Kind::Events, one, self.width)));
        list_view(self.document(), Kind::Events, &self.items, self.width)
            .with_terminal_sections(lines.collect())
    }
}

/// Filters out admin actions and leader changes that another node logged less than two seconds
/// earlier.
fn deduplicate_events(events: &[Logged]) -> impl Iterator<Item = &Logged> {
    const SAME_EVENT_MS: u64 = 2_000;
    let is_duplicate = |one: &Logged, earlier: &Logged| {
        // Ignore the caller's address, because each node sees a different source port.
        let [own, others] = [one, earlier].map(|it| {
            it.line.fields.iter().filter(|(name, _)| name != "address" && name != "caller")
        });
        one.node != earlier.node
            && one.line.message == earlier.line.message
            && own.eq(others)
            && matches!(one.line.event(), Some("admin-action" | "leader-changed"))
    };
    events.iter().enumerate().filter_map(move |(at, one)| {
        let mut recent = events.iter().take(at).rev().take_while(|earlier| {
            one.line.at_ms.saturating_sub(earlier.line.at_ms) < SAME_EVENT_MS
        });
        (!recent.any(|earlier| is_duplicate(one, earlier))).then_some(one)
    })
}

fn list_view(document: Document, kind: Kind, lines: &[Logged], width: usize) -> View {
    let view = lines
        .iter()
        .fold(View::from(document), |view, one| view.line(line_cells(kind, one, width)));
    view.names(lines.iter().map(|one| node_or_event_name(kind, one)))
}

fn node_or_event_name(kind: Kind, one: &Logged) -> String {
    match kind {
        Kind::Lines => one.node.clone(),
        Kind::Events => one.line.event().unwrap_or_default().to_owned(),
    }
}

fn line_cells(kind: Kind, one: &Logged, width: usize) -> Vec<Cell> {
    let line = &one.line;
    let what = match kind {
        Kind::Lines => {
            let level = line.level.as_str().to_ascii_uppercase();
            Cell::Padded(level, LEVEL_WIDTH)
        }
        Kind::Events => Cell::Padded(node_or_event_name(kind, one), EVENT_WIDTH),
    };
    // Omit fields whose value another column already shows.
    let told = |name: &str, value: &str| match name {
        "event" => kind == Kind::Events,
        "node" => value == one.node,
        _ => false,
    };
    let fields = line.fields.iter().filter(|(name, value)| !told(name, value));
    let text =
        fields.fold(line.message.clone(), |text, (name, value)| format!("{text} {name}={value}"));
    vec![
        Cell::text(human::format_utc(line.at_ms)),
        Cell::Padded(one.node.clone(), width),
        what,
        Cell::Text(text),
    ]
}
