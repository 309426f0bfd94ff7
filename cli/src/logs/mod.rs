//! `dsctl logs` and `dsctl events`: the last lines of all nodes, sorted by time.

pub(crate) mod args;
mod follow;
pub(super) mod source;
pub(crate) mod view;

use std::time::Duration;

use dsync::api::LogLevel;
use futures::future::join_all;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;

use self::args::{Level, Logs, Tail};
use self::source::LogFilter;
use self::view::{Kind, Logged, list, next};

/// Default number of lines.
const LINES: usize = 100;

/// Shows log lines.
pub(super) async fn lines(args: Logs, ctx: &Ctx) -> Result<Exit> {
    let level = match args.level {
        Level::Error => LogLevel::Error,
        Level::Warn => LogLevel::Warn,
        Level::Info => LogLevel::Info,
        Level::Debug => LogLevel::Debug,
        Level::Trace => LogLevel::Trace,
    };
    run(args.tail, LogFilter { level, kind: Kind::Lines }, ctx).await
}

/// Shows events.
pub(super) async fn events(args: Tail, ctx: &Ctx) -> Result<Exit> {
    run(args, LogFilter { level: LogLevel::Trace, kind: Kind::Events }, ctx).await
}

async fn run(args: Tail, filter: LogFilter, ctx: &Ctx) -> Result<Exit> {
    let mut sources = source::all(&args.nodes, ctx).await?;
    let since = args.since;
    let asked = join_all(sources.iter_mut().map(|one| async move {
        match since {
            Some(age) => one.lines_of_last(age, filter, ctx).await,
            None => one.lines(filter, Duration::ZERO, ctx).await,
        }
    }))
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
        return Err(Failure::from(fault));
    }
    for (node, fault) in &failures {
        ctx.out.note(&format!("{node} does not answer: {}", fault.message));
    }
    let lines = past(lines, most(&args));
    let width = source::width(&sources);
    if !args.follow {
        ctx.out.show(&list(filter.kind, &lines, width))?;
        return Ok(Exit::Done);
    }
    for one in &lines {
        ctx.out.show_next(&next(filter.kind, one, width))?;
    }
    follow::run(sources, args.nodes.is_empty(), filter, ctx).await
}

/// Maximum number of lines. --since shows all of that time.
fn most(args: &Tail) -> usize {
    let default = if args.since.is_some() { usize::MAX } else { LINES };
    args.lines.map_or(default, |lines| usize::try_from(lines).unwrap_or(usize::MAX))
}

/// The last lines, sorted by time; lines of the same node keep their order. Pure.
fn past(mut lines: Vec<Logged>, most: usize) -> Vec<Logged> {
    in_order(&mut lines);
    let left_out = lines.len().saturating_sub(most);
    lines.split_off(left_out)
}

/// Sorts by time; lines with the same time keep their order.
fn in_order(lines: &mut [Logged]) {
    lines.sort_by_key(|one| one.line.at_ms);
}

#[cfg(test)]
mod tests {
    use crate::logs::view::sample;

    use super::*;

    fn times(lines: &[Logged]) -> Vec<(&str, u64)> {
        lines.iter().map(|one| (one.node.as_str(), one.line.at_ms)).collect()
    }

    #[test]
    fn the_last_lines_of_all_nodes_are_shown_in_the_order_of_time() {
        let lines = vec![
            sample("a", 10, None),
            sample("a", 30, None),
            sample("b", 20, None),
            sample("b", 30, None),
        ];
        let all = past(lines.clone(), LINES);
        assert_eq!(times(&all), [("a", 10), ("b", 20), ("a", 30), ("b", 30)]);
        assert_eq!(times(&past(lines.clone(), 1)), [("b", 30)]);
        assert!(past(lines, 0).is_empty());
    }

    #[test]
    fn all_lines_of_a_time_are_shown_unless_their_number_is_given() {
        let of = |since: Option<u64>, lines| {
            let since = since.map(Duration::from_secs);
            most(&Tail { nodes: Vec::new(), follow: false, since, lines })
        };
        assert_eq!([of(None, None), of(Some(5), None)], [LINES, usize::MAX]);
        assert_eq!([of(None, Some(9)), of(Some(5), Some(9))], [9, 9]);
    }
}
