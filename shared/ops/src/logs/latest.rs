//! The verbs `logs` and `events`. Following the log (`--follow`) is not implemented here.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync::api::LogLevel;
use dsync_core::Fault;
use futures::future::join_all;

use super::source::{self, LogFilter, Source};
use super::{Kind, LogLineList, Logged, NodeEventList};
use crate::node::UnreachableNode;
use crate::parameters::word_parameters;
use crate::{Backend, Error, Operation, Parameters, Result, Route, parse};

/// Number of log lines to show if the caller sets no limit.
const LINES: usize = 100;
/// Maximum number of nodes that an HTTP request may name. Each node adds a page of log lines.
const NAMED_MAX: usize = 64;

/// Show the latest log lines of the nodes
#[derive(Debug, Args, Parameters)]
pub struct Logs {
    /// Which nodes and lines.
    #[command(flatten)]
    pub tail: Tail,
    /// Minimum level
    #[arg(long, value_enum, value_name = "LEVEL", default_value = "trace")]
    level: Level,
}

impl Logs {
    /// The filter that selects the requested log lines.
    pub const fn filter(&self) -> LogFilter {
        let level = match self.level {
            Level::Error => LogLevel::Error,
            Level::Warn => LogLevel::Warn,
            Level::Info => LogLevel::Info,
            Level::Debug => LogLevel::Debug,
            Level::Trace => LogLevel::Trace,
        };
        LogFilter { level, kind: Kind::Lines }
    }
}

impl Operation for Logs {
    const ROUTE: Route = Route::get("/v1/logs");
    type Answer = LogLineList;

    async fn run(self, backend: &dyn Backend) -> Result<LogLineList> {
        let Latest { lines, sources, unreachable } =
            self.tail.fetch_latest(self.filter(), backend).await?;
        Ok(LogLineList { items: lines, unreachable, width: source::max_label_width(&sources) })
    }
}

/// Show what happened to the nodes: leaders, members, Redis, admin actions
#[derive(Debug, Args, Parameters)]
pub struct Events {
    /// Which nodes and lines.
    #[command(flatten)]
    pub tail: Tail,
}

impl Events {
    /// The filter that selects the requested log lines.
    pub const FILTER: LogFilter = LogFilter { level: LogLevel::Trace, kind: Kind::Events };
}

impl Operation for Events {
    const ROUTE: Route = Route::get("/v1/events");
    type Answer = NodeEventList;

    async fn run(self, backend: &dyn Backend) -> Result<NodeEventList> {
        let Latest { lines, sources, unreachable } =
            self.tail.fetch_latest(Self::FILTER, backend).await?;
        Ok(NodeEventList { items: lines, unreachable, width: source::max_label_width(&sources) })
    }
}

/// Selects nodes and lines.
#[derive(Debug, Args, Parameters)]
pub struct Tail {
    /// NODE_ID or HOST:PORT [default: all nodes]
    #[arg(value_name = "NODE")]
    #[param(name = "node")]
    pub nodes: Vec<String>,
    /// Keep running, and print new lines as they are logged
    #[arg(short, long)]
    #[param(skip)]
    pub follow: bool,
    /// Only lines that are not older than this
    #[arg(long, value_name = "DURATION", value_parser = parse::positive_duration, allow_hyphen_values = true)]
    since: Option<Duration>,
    /// Maximum number of lines, over all nodes [default: 100; with --since: all]
    #[arg(short = 'n', long, value_name = "LINES", allow_negative_numbers = true)]
    lines: Option<u32>,
}

/// Minimum level of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Level {
    /// Errors
    Error,
    /// Warnings and errors
    #[value(alias = "warning")]
    Warn,
    /// Information about normal operation, and all above
    Info,
    /// Details for debugging, and all above
    Debug,
    /// Everything
    Trace,
}

word_parameters!(Level);

/// The most recent log lines, and the positions from which to continue reading.
#[derive(Debug)]
pub struct Latest {
    /// The log lines, sorted by time.
    pub lines: Vec<Logged>,
    /// The nodes, each with its log position after these lines.
    pub sources: Vec<Source>,
    /// The nodes that did not answer.
    pub unreachable: Vec<UnreachableNode>,
}

impl Tail {
    /// Fetches the most recent log lines of the nodes. Unreachable nodes cause an error only if no
    /// node answers.
    pub async fn fetch_latest(&self, filter: LogFilter, backend: &dyn Backend) -> Result<Latest> {
        if backend.is_paged() && self.nodes.len() > NAMED_MAX {
            return Err(Error::usage(format!("a request cannot name more than {NAMED_MAX} nodes")));
        }
        let mut sources = source::all(&self.nodes, backend).await?;
        let asked =
            join_all(sources.iter_mut().map(|one| self.fetch_node_lines(one, filter, backend)))
                .await;
        let mut lines = Vec::new();
        let mut failures = Vec::new();
        for (source, answer) in sources.iter_mut().zip(asked) {
            match answer {
                Ok(some) => lines.extend(some),
                Err(fault) => {
                    source.silent = true;
                    failures.push((source.label().to_owned(), fault));
                }
            }
        }
        if failures.len() == sources.len()
            && let Some((_, fault)) = failures.pop()
        {
            return Err(fault.into());
        }
        for (node, fault) in &failures {
            backend.note(&format!("{node} does not answer: {}", fault.message));
        }
        let failures = failures.iter().map(|(node, fault)| (node.as_str(), fault.message.clone()));
        let unreachable = UnreachableNode::all(failures);
        Ok(Latest { lines: last_lines(lines, line_limit(self)), sources, unreachable })
    }

    async fn fetch_node_lines(
        &self,
        source: &mut Source,
        filter: LogFilter,
        backend: &dyn Backend,
    ) -> std::result::Result<Vec<Logged>, Fault> {
        match self.since {
            Some(age) => source.fetch_recent_lines(age, filter, backend).await,
            None => source.fetch_new_lines(filter, Duration::ZERO, backend).await,
        }
    }
}

/// Returns the maximum number of lines to show. With `--since`, the default is unlimited.
fn line_limit(args: &Tail) -> usize {
    let default = if args.since.is_some() { usize::MAX } else { LINES };
    args.lines.map_or(default, |lines| usize::try_from(lines).unwrap_or(usize::MAX))
}

/// Sorts the lines by time and returns the last `most` of them. Lines with the same time keep their
/// order.
fn last_lines(mut lines: Vec<Logged>, most: usize) -> Vec<Logged> {
    sort_by_time(&mut lines);
    let left_out = lines.len().saturating_sub(most);
    lines.split_off(left_out)
}

/// Sorts log lines by time. Lines with the same time keep their order.
pub fn sort_by_time(lines: &mut [Logged]) {
    lines.sort_by_key(|one| one.line.at_ms);
}

#[cfg(test)]
mod tests {
    use dsync::api::LogLine;

    use super::*;

    fn sample_line(node: &str, at_ms: u64) -> Logged {
        let (target, message, fields) = Default::default();
        let line = LogLine { seq: 1, at_ms, level: LogLevel::Info, target, message, fields };
        Logged { node: node.to_owned(), line }
    }

    fn nodes_and_times(lines: &[Logged]) -> Vec<(&str, u64)> {
        lines.iter().map(|one| (one.node.as_str(), one.line.at_ms)).collect()
    }

    #[test]
    fn last_lines_of_all_nodes_are_sorted_by_time() {
        let lines = vec![
            sample_line("a", 10),
            sample_line("a", 30),
            sample_line("b", 20),
            sample_line("b", 30),
        ];
        let all = last_lines(lines.clone(), LINES);
        assert_eq!(nodes_and_times(&all), [("a", 10), ("b", 20), ("a", 30), ("b", 30)]);
        assert_eq!(nodes_and_times(&last_lines(lines.clone(), 1)), [("b", 30)]);
        assert!(last_lines(lines, 0).is_empty());
    }

    #[test]
    fn since_removes_the_default_line_limit_but_not_an_explicit_one() {
        let of = |since: Option<u64>, lines| {
            let since = since.map(Duration::from_secs);
            line_limit(&Tail { nodes: Vec::new(), follow: false, since, lines })
        };
        assert_eq!([of(None, None), of(Some(5), None)], [LINES, usize::MAX]);
        assert_eq!([of(None, Some(9)), of(Some(5), Some(9))], [9, 9]);
    }
}
