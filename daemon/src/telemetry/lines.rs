//! The latest log lines, which clients can request from a node.
//!
//! They are kept in memory, because there may be no log file: journald and Docker collect the
//! output of a node. An event is a normal line with a name, not a separate stream. Lines are
//! numbered from 1 in each run of a process, so that a client that follows them detects restarts
//! and missing lines.

use std::collections::VecDeque;
use std::sync::Arc;

use dsync::api::{LOGS_MAX, LogLevel, LogLine, LogPage};
use dsync_core::collections::vec_map::VecMap;
use dsync_core::config::LogFormat;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use super::escape::escape;
use super::event_text::{EventText, truncate_with_ellipsis};
use super::wall_ms;

/// Maximum number of lines per node, which fit in one reply.
const LINES: usize = 1_000;
/// Maximum number of events per node, kept separately from other lines.
const EVENTS: usize = 200;
/// Maximum size of a node's line buffer, and of its event buffer. A reply must fit in a frame of 1
/// MiB.
const BYTES: usize = 512 * 1024;
/// Maximum length of a message or a field value, in characters.
const LONGEST: usize = 2_048;
/// Overhead of a line or a field in bytes.
const OVERHEAD: usize = 32;
/// The name of the tracing span of a node.
const NODE_SPAN: &str = "node";

/// The latest lines of all nodes in this process; cheap to clone. A line belongs to the node in
/// whose span it was logged. Lines outside of all spans belong to the node in their fields, or
/// otherwise to all nodes.
#[derive(Debug, Clone, Default)]
pub struct Lines {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    rings: Mutex<Rings>,
    /// Sequence number of the newest line. A change wakes the waiting requests.
    newest: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Rings {
    last: u64,
    /// The lines that were logged outside of any node's span. Each node's buffer starts with a copy
    /// of them.
    outside: Ring,
    nodes: VecMap<String, Ring>,
}

#[derive(Debug, Clone, Default)]
struct Ring {
    lines: LineBuffer,
    events: LineBuffer,
}

/// A buffer for one kind of lines.
#[derive(Debug, Clone, Default)]
struct LineBuffer {
    lines: VecDeque<Arc<LogLine>>,
    bytes: usize,
    /// Sequence number of the last line that was evicted.
    gone: u64,
}

/// A request for lines.
#[derive(Debug, Clone, Copy)]
pub struct LogFilter {
    /// Only lines with a higher sequence number are returned.
    pub after: u64,
    /// Minimum level.
    pub level: LogLevel,
    /// Whether to return only the lines that are events.
    pub events_only: bool,
    /// Maximum number of lines.
    pub limit: u32,
}

impl Lines {
    /// Returns the log lines of `node`, oldest first. If there are none, waits for one until
    /// `until`. The caller must fill in the node's incarnation.
    ///
    /// # Cancel safety
    /// Cancel safe: no lines are removed.
    pub async fn page(&self, node: &str, mut filter: LogFilter, until: Instant) -> LogPage {
        let mut news = self.shared.newest.subscribe();
        let mut missed = false;
        loop {
            let mut page = self.shared.rings.lock().page(node, &filter);
            missed |= page.missed;
            // A sequence number that does not exist yet comes from an earlier run of the process.
            // Reply immediately, so that the client notices the restart.
            let earlier_run = page.next < filter.after;
            if !page.lines.is_empty() || earlier_run || Instant::now() >= until {
                page.missed = missed;
                return page;
            }
            filter.after = page.next;
            // `changed` cannot fail, because `self` owns the sender. After the timeout, check once
            // more.
            drop(tokio::time::timeout_at(until, news.changed()).await);
        }
    }

    fn push(&self, node: Option<&str>, line: LogLine) {
        let seq = self.shared.rings.lock().push(node, line);
        self.shared.newest.send_replace(seq);
    }
}

impl Rings {
    fn push(&mut self, node: Option<&str>, mut line: LogLine) -> u64 {
        self.last += 1;
        line.seq = self.last;
        let line = Arc::new(line);
        // The code that watches the engine has no span, but adds its node as a field.
        let named =
            line.fields.iter().find(|(name, _)| name == "node").map(|(_, node)| node.as_str());
        let named = named.filter(|node| self.nodes.contains_key(*node));
        if let Some(node) = node.or(named) {
            if !self.nodes.contains_key(node) {
                self.nodes.insert(node.to_owned(), self.outside.clone());
            }
            if let Some(ring) = self.nodes.get_mut(node) {
                ring.push(&line);
            }
        } else {
            self.outside.push(&line);
            self.nodes.values_mut().for_each(|ring| ring.push(&line));
        }
        self.last
    }

    fn page(&self, node: &str, filter: &LogFilter) -> LogPage {
        let ring = self.nodes.get(node).unwrap_or(&self.outside);
        let kept = if filter.events_only { &ring.events } else { &ring.lines };
        let first = kept.lines.partition_point(|line| line.seq <= filter.after);
        let fitting = kept.lines.range(first..).filter(|line| line.level <= filter.level);
        let limit = usize::try_from(filter.limit.clamp(1, LOGS_MAX)).unwrap_or(LINES);
        let mut lines: Vec<LogLine> =
            fitting.take(limit + 1).map(|line| LogLine::clone(line)).collect();
        let more = lines.len() > limit;
        lines.truncate(limit);
        let end = lines.last().filter(|_| more).map_or(self.last, |line| line.seq);
        LogPage { incarnation: 0, lines, next: end, missed: filter.after < kept.gone }
    }
}

impl Ring {
    fn push(&mut self, line: &Arc<LogLine>) {
        self.lines.push(line, LINES);
        if line.event().is_some() {
            self.events.push(line, EVENTS);
        }
    }
}

impl LineBuffer {
    fn push(&mut self, line: &Arc<LogLine>, most: usize) {
        self.lines.push_back(Arc::clone(line));
        self.bytes += max_encoded_size(line);
        while self.lines.len() > most || self.bytes > BYTES {
            let Some(old) = self.lines.pop_front() else { return };
            self.bytes -= max_encoded_size(&old);
            self.gone = old.seq;
        }
    }
}

/// Returns an upper bound for the encoded size of a line in a reply.
fn max_encoded_size(line: &LogLine) -> usize {
    let fields = line.fields.iter().map(|(name, value)| name.len() + value.len() + OVERHEAD);
    line.target.len() + line.message.len() + OVERHEAD + fields.sum::<usize>()
}

/// A span extension with the node id, and the role if the node has several roles.
#[derive(Clone)]
struct SpanNode(String, Option<String>);

/// Returns the id of the node in whose span `event` was logged.
pub(super) fn event_node_id<S>(event: &Event<'_>, context: &Context<'_, S>) -> Option<String>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    context
        .event_scope(event)?
        .find_map(|span| Some(span.extensions().get::<SpanNode>()?.0.clone()))
}

impl<S> Layer<S> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        if attributes.metadata().name() != NODE_SPAN {
            return;
        }
        let mut words = EventText::default();
        attributes.record(&mut words);
        let field = |wanted| Some(words.fields.iter().find(|(name, _)| *name == wanted)?.1.clone());
        if let (Some(node), Some(span)) = (field("id"), context.span(id)) {
            span.extensions_mut().replace(SpanNode(node, field("role")));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let tidy = |text: String| truncate_with_ellipsis(escape(&text, LogFormat::Text), LONGEST);
        let words = EventText::from_event(event);
        let mut spans = context.event_scope(event).into_iter().flatten();
        let of = spans.find_map(|span| span.extensions().get::<SpanNode>().cloned());
        let (node, role) = of.map(|SpanNode(node, role)| (node, role)).unzip();
        let role = role.flatten().filter(|_| words.fields.iter().all(|(name, _)| *name != "role"));
        let fields = words.fields.into_iter().chain(role.map(|role| ("role", role)));
        let line = LogLine {
            seq: 0,
            at_ms: wall_ms(),
            level: convert_level(*event.metadata().level()),
            target: event.metadata().target().to_owned(),
            message: tidy(words.message),
            fields: fields.map(|(name, value)| (name.to_owned(), tidy(value))).collect(),
        };
        self.push(node.as_deref(), line);
    }
}

fn convert_level(level: Level) -> LogLevel {
    match level {
        Level::ERROR => LogLevel::Error,
        Level::WARN => LogLevel::Warn,
        Level::INFO => LogLevel::Info,
        Level::DEBUG => LogLevel::Debug,
        Level::TRACE => LogLevel::Trace,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ALL: LogFilter =
        LogFilter { after: 0, level: LogLevel::Trace, events_only: false, limit: LOGS_MAX };

    fn line(level: LogLevel, message: &str, event: Option<&str>) -> LogLine {
        let fields = event.map(|name| ("event".to_owned(), name.to_owned()));
        LogLine {
            seq: 0,
            at_ms: 0,
            level,
            target: "t".to_owned(),
            message: message.to_owned(),
            fields: fields.into_iter().collect(),
        }
    }

    fn texts(page: &LogPage) -> Vec<&str> {
        page.lines.iter().map(|line| line.message.as_str()).collect()
    }

    #[test]
    fn lines_go_to_their_node_or_to_all_nodes_if_they_have_none() {
        let mut rings = Rings::default();
        rings.push(None, line(LogLevel::Info, "before", None));
        rings.push(Some("a"), line(LogLevel::Info, "of a", None));
        rings.push(Some("b"), line(LogLevel::Warn, "of b", Some("x")));
        rings.push(None, line(LogLevel::Info, "after", None));
        assert_eq!(texts(&rings.page("a", &ALL)), ["before", "of a", "after"]);
        assert_eq!(texts(&rings.page("b", &ALL)), ["before", "of b", "after"]);
        assert_eq!(texts(&rings.page("b", &LogFilter { after: 3, ..ALL })), ["after"]);
        for (node, message) in [("a", "names a"), ("elsewhere", "names another")] {
            let fields = vec![("node".to_owned(), node.to_owned())];
            rings.push(None, LogLine { fields, ..line(LogLevel::Debug, message, None) });
        }
        let last = LogFilter { after: 4, ..ALL };
        assert_eq!(texts(&rings.page("a", &last)), ["names a", "names another"]);
        assert_eq!(texts(&rings.page("b", &last)), ["names another"]);
        let bad = LogFilter { level: LogLevel::Warn, ..ALL };
        assert_eq!(texts(&rings.page("b", &bad)), ["of b"]);
        assert!(rings.page("a", &bad).lines.is_empty());
        let events = LogFilter { events_only: true, ..ALL };
        assert_eq!(texts(&rings.page("b", &events)), ["of b"]);
    }

    #[test]
    fn page_returns_the_position_of_the_next_page() {
        let mut rings = Rings::default();
        for number in 1..=5 {
            rings.push(None, line(LogLevel::Info, &number.to_string(), None));
        }
        let first = rings.page("a", &LogFilter { limit: 3, ..ALL });
        assert_eq!((texts(&first), first.next, first.missed), (vec!["1", "2", "3"], 3, false));
        let rest = rings.page("a", &LogFilter { after: first.next, limit: 3, ..ALL });
        assert_eq!((texts(&rest), rest.next), (vec!["4", "5"], 5));
    }

    #[test]
    fn buffers_are_bounded_and_evicted_lines_are_reported_as_missed() {
        let mut rings = Rings::default();
        rings.push(None, line(LogLevel::Info, "an event", Some("x")));
        for _ in 0..2 * LINES {
            rings.push(None, line(LogLevel::Debug, "noise", None));
        }
        let page = rings.page("a", &ALL);
        assert_eq!((page.lines.len(), page.missed), (LINES, true));
        assert!(!rings.page("a", &LogFilter { after: page.next, ..ALL }).missed);
        let events = LogFilter { events_only: true, ..ALL };
        assert_eq!(texts(&rings.page("a", &events)), ["an event"], "noise drives out no event");
    }

    #[test]
    fn the_largest_page_fits_into_a_frame() {
        let mut rings = Rings::default();
        let long = "é".repeat(LONGEST);
        for _ in 0..LINES {
            rings.push(None, line(LogLevel::Info, &long, Some(&long)));
        }
        let page = rings.page("a", &ALL);
        let bytes = postcard::to_stdvec(&page).unwrap().len();
        assert!(page.lines.len() > 50 && bytes < 600_000, "{} lines, {bytes}", page.lines.len());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_request_returns_on_a_new_line_or_at_its_deadline() {
        let lines = Lines::default();
        let until = Instant::now() + Duration::from_secs(5);
        let (waits, writes) = (lines.clone(), lines.clone());
        let waiting = tokio::spawn(async move { waits.page("a", ALL, until).await });
        tokio::time::sleep(Duration::from_secs(1)).await;
        writes.push(Some("b"), line(LogLevel::Info, "not mine", None));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!waiting.is_finished());
        writes.push(Some("a"), line(LogLevel::Info, "mine", None));
        assert_eq!(texts(&waiting.await.unwrap()), ["mine"]);
        assert!(Instant::now() < until);
        let nothing = lines.page("a", LogFilter { after: 2, ..ALL }, until).await;
        assert_eq!((nothing.lines.len(), nothing.next), (0, 2));
        assert!(Instant::now() >= until);
        // A position from an earlier run of the process is answered at once.
        let late = until + Duration::from_secs(60);
        assert_eq!(lines.page("a", LogFilter { after: 99, ..ALL }, late).await.next, 2);
        assert!(Instant::now() < late);
    }
}
