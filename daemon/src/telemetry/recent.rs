//! The latest warnings, for reports about a node.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::config::LogFormat;
use dsync_core::problem::Explanation;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use super::escape::escape;
use super::event_text::{EventText, truncate_with_ellipsis};
use super::lines::{Lines, event_node_id};

/// Maximum number of warnings.
const KEPT: usize = 50;
/// Maximum length of a warning, in characters.
const LONGEST: usize = 512;
/// A warning counts as repeated once it was logged this many times, over at least this duration.
const REPEATED: (usize, Duration) = (5, Duration::from_secs(15));
/// A pause of this length ends a series of repeated warnings.
const PAUSE: Duration = Duration::from_secs(5);

/// A series of warnings with the same message and no long pause between them.
#[derive(Debug)]
struct Series {
    message: String,
    /// The text of the latest warning, including its fields.
    text: String,
    first: Instant,
    last: Instant,
    count: usize,
}

/// The latest 50 warnings and errors at any LOG_LEVEL, and the latest written lines; cheap to
/// clone.
#[derive(Debug, Clone, Default)]
pub struct Recent {
    warnings: Arc<Mutex<VecDeque<String>>>,
    series: Arc<Mutex<Vec<Series>>>,
    mistakes: Arc<Mutex<Vec<Explanation>>>,
    /// The times at which the node has started since its last clean shutdown.
    pub(crate) starts: Arc<std::sync::OnceLock<Vec<dsync_core::problem::restarts::Start>>>,
    lines: Lines,
    /// The recent warnings of each node, by node id, if the process runs several nodes.
    nodes: Arc<Mutex<VecMap<String, Self>>>,
}

impl Recent {
    /// Registers one of several nodes in this process, and returns a buffer for its future
    /// warnings. The buffer also receives warnings that belong to no particular node.
    #[must_use]
    pub fn register_node(&self, node: &str) -> Self {
        let own = Self { lines: self.lines.clone(), ..Self::default() };
        self.nodes.lock().insert(node.to_owned(), own.clone());
        own
    }

    /// Returns the warnings, oldest first, one line each.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().iter().cloned().collect()
    }

    /// Returns the buffer of the latest log lines.
    pub fn lines(&self) -> &Lines {
        &self.lines
    }

    /// Records a warning about the configuration, which stays valid for as long as the node runs.
    pub fn add_config_warning(&self, what: Explanation) {
        self.mistakes.lock().push(what);
    }

    /// Returns the recorded warnings about the configuration.
    pub fn config_warnings(&self) -> Vec<Explanation> {
        self.mistakes.lock().clone()
    }

    /// Returns the most frequent warning that is still being repeated, if any, and for how long it
    /// has been repeated.
    pub fn most_repeated_warning(&self) -> Option<(String, Duration)> {
        let all = self.series.lock();
        let lasts = |one: &&Series| {
            one.count >= REPEATED.0
                && one.last - one.first >= REPEATED.1
                && one.last.elapsed() < PAUSE
        };
        let most = all.iter().filter(lasts).max_by_key(|one| one.count)?;
        Some((most.text.clone(), most.first.elapsed()))
    }

    fn record_warning_occurrence(&self, message: &str, text: String) {
        let now = Instant::now();
        let mut all = self.series.lock();
        all.retain(|one| now - one.last < PAUSE);
        if let Some(one) = all.iter_mut().find(|one| one.message == message) {
            (one.text, one.last, one.count) = (text, now, one.count.saturating_add(1));
        } else if all.len() < KEPT {
            all.push(Series { message: message.to_owned(), text, first: now, last: now, count: 1 });
        }
    }

    fn push(&self, line: String) {
        let mut warnings = self.warnings.lock();
        if warnings.len() >= KEPT {
            warnings.pop_front();
        }
        warnings.push_back(line);
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Recent {
    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        if *event.metadata().level() > Level::WARN {
            return;
        }
        let mut line = String::new();
        if SystemTime.format_time(&mut Writer::new(&mut line)).is_err() {
            line.clear();
        }
        line.push(' ');
        line.push_str(event.metadata().level().as_str());
        let words = EventText::from_event(event);
        line.push(' ');
        let head = line.len();
        line.push_str(&words.message);
        for (name, value) in &words.fields {
            // Writing to a String cannot fail.
            write!(line, " {name}={value}").unwrap_or_default();
        }
        let safe = |text: &str| truncate_with_ellipsis(escape(text, LogFormat::Text), LONGEST);
        // The task that monitors the Raft engine has no span, and logs the node id as a field
        // instead.
        let named =
            words.fields.iter().find(|(name, _)| *name == "node").map(|(_, node)| node.clone());
        let nodes = self.nodes.lock();
        let node = event_node_id(event, &context).or(named).filter(|node| nodes.contains_key(node));
        let concerned =
            nodes.iter().filter(|(name, _)| node.as_ref().is_none_or(|node| node == *name));
        for one in concerned.map(|(_, one)| one).chain([self]) {
            one.record_warning_occurrence(
                &words.message,
                safe(line.get(head..).unwrap_or_default()),
            );
            one.push(safe(&line));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_warning_is_reported_only_while_it_recurs() {
        let recent = Recent::default();
        for second in 0..=15 {
            assert_eq!(recent.most_repeated_warning(), None, "after {second} s");
            tokio::time::advance(Duration::from_secs(1)).await;
            recent.record_warning_occurrence("refused", format!("refused {second}"));
        }
        assert_eq!(recent.most_repeated_warning(), Some(("refused 15".to_owned(), REPEATED.1)));
        tokio::time::advance(PAUSE).await;
        assert_eq!(recent.most_repeated_warning(), None);
    }
}
