//! The statistics of all queues over the last hour, for the charts on the web page.
//!
//! Only the latest sample is stored in full. Earlier intervals store only their changes, so an idle
//! queue costs nothing.

use std::collections::VecDeque;

use super::Stats;
use crate::protocol::name::Name;
use crate::work::{QueueSummary, Timings};

/// How long the history is kept.
const KEPT_MS: u64 = 3_600_000;
/// Maximum number of stored changes (about 30 MB). Beyond it, the oldest intervals are dropped.
const CHANGES_MAX: usize = 300_000;
/// Minimum pause between two samples.
const PAUSE_MS: u64 = 5_000;
/// The pause after a sample is this multiple of the time that the sample took, which keeps the load
/// low with many queues.
const PAUSE_FACTOR: u64 = 20;
/// Limits the pause between samples to this many milliseconds per queue, because a sample may also
/// be slow from waiting for an election.
const PAUSE_PER_QUEUE_MS: u64 = 5;

/// Returns how long to wait after a sample that covered `queues` queues and took `took_ms`.
pub fn pause_ms(queues: usize, took_ms: u64) -> u64 {
    let most = u64::try_from(queues).unwrap_or(u64::MAX).saturating_mul(PAUSE_PER_QUEUE_MS);
    took_ms.saturating_mul(PAUSE_FACTOR).min(most).max(PAUSE_MS)
}

/// The latest statistics of all queues, and the changes between earlier samples.
#[derive(Debug, Default)]
pub struct StatsHistory {
    /// When `queues` was sampled, or `None` before the first sample.
    pub at_ms: Option<u64>,
    /// The latest sample, sorted by queue name.
    pub queues: Vec<Stats>,
    /// The timings and workers at the latest sample, sorted by queue name.
    pub summaries: Vec<QueueSummary>,
    /// Whether a sample has failed since `at_ms`.
    has_gap: bool,
    /// The intervals between samples, newest first.
    steps: VecDeque<Step>,
    changes: usize,
}

/// The interval between two samples.
#[derive(Debug)]
struct Step {
    end_ms: u64,
    length_ms: u64,
    /// Whether samples failed in this interval, so that the timing of its changes is unknown.
    is_gap: bool,
    /// The changes of each queue, sorted by queue name.
    changes: Vec<(Name, Change)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Change {
    pushed: u32,
    done: u32,
    failed: u32,
    /// How much the number of ready jobs has grown.
    grown: i64,
    timings: Timings,
}

/// Selects the queues to report on.
#[derive(Debug, Clone, Copy)]
pub enum Selection<'a> {
    /// The queue with this name.
    One(&'a Name),
    /// The queues whose names have one of these prefixes, or all queues if `None`.
    Within(Option<&'a [String]>),
}

/// The job counts for the interval between two samples.
#[derive(Debug, PartialEq, Eq)]
pub struct Point {
    /// Time since the interval ended.
    pub ago_ms: u64,
    /// Length of the interval.
    pub length_ms: u64,
    /// Number of jobs pushed in the interval.
    pub pushed: u64,
    /// Number of jobs acknowledged in the interval.
    pub done: u64,
    /// Number of deliveries that failed in the interval.
    pub failed: u64,
    /// Number of ready jobs at the end of the interval.
    pub ready: u64,
    /// How long the jobs of the interval have waited and run.
    pub timings: Timings,
}

impl Selection<'_> {
    /// Returns the selected items of `all`, which must be sorted by name.
    pub fn select_from<T>(self, all: &[T], name: fn(&T) -> &Name) -> Vec<&T> {
        match self {
            Self::One(one) => {
                let at = all.binary_search_by(|item| name(item).cmp(one)).ok();
                at.and_then(|at| all.get(at)).into_iter().collect()
            }
            Self::Within(None) => all.iter().collect(),
            Self::Within(Some(prefixes)) => {
                let has = |item: &T, prefix: &String| name(item).as_str().starts_with(prefix);
                all.iter().filter(|item| prefixes.iter().any(|prefix| has(item, prefix))).collect()
            }
        }
    }
}

impl Change {
    fn between(before: Option<&Stats>, now: Option<&Stats>) -> Self {
        let of = |stats: Option<&Stats>| stats.map_or_default(|stats| stats.totals);
        let old = of(before);
        let new = of(now);
        // Totals fall when a queue is deleted, or a backup is restored.
        let more = |old: u64, new: u64| u32::try_from(new.saturating_sub(old)).unwrap_or(u32::MAX);
        let ready = |stats: Option<&Stats>| stats.map_or(0, |stats| stats.ready.cast_signed());
        Self {
            pushed: more(old.pushed, new.pushed),
            done: more(old.acked, new.acked),
            failed: more(old.failed, new.failed),
            grown: ready(now) - ready(before),
            timings: Timings::default(),
        }
    }
}

/// Returns the changes between two samples, sorted by queue name.
fn changes_between(before: &[Stats], now: &[Stats]) -> Vec<(Name, Change)> {
    fn find<'a>(all: &'a [Stats], name: &Name) -> Option<&'a Stats> {
        all.binary_search_by(|stats| stats.queue.cmp(name)).ok().and_then(|at| all.get(at))
    }
    let deleted = before.iter().filter(|stats| find(now, &stats.queue).is_none());
    let changed = now.iter().chain(deleted).filter_map(|Stats { queue, .. }| {
        let change = Change::between(find(before, queue), find(now, queue));
        (change != Change::default()).then(|| (queue.clone(), change))
    });
    let mut all: Vec<_> = changed.collect();
    all.sort_by(|(a, _), (b, _)| a.cmp(b));
    all.shrink_to_fit();
    all
}

impl StatsHistory {
    /// Adds a sample of all queues, which must be sorted by name.
    pub fn add(&mut self, at_ms: u64, queues: Vec<Stats>) {
        if let Some(before) = self.at_ms {
            let changes = changes_between(&self.queues, &queues);
            self.changes += changes.len();
            let length_ms = at_ms.saturating_sub(before);
            let is_gap = self.has_gap;
            self.steps.push_front(Step { end_ms: at_ms, length_ms, is_gap, changes });
        }
        (self.at_ms, self.queues, self.has_gap) = (Some(at_ms), queues, false);
        while let Some(oldest) = self.steps.back()
            && (self.changes > CHANGES_MAX || oldest.end_ms + KEPT_MS < at_ms)
        {
            self.changes -= oldest.changes.len();
            self.steps.pop_back();
        }
    }

    /// Adds the summaries that belong to the latest sample. They must be sorted by name.
    pub fn add_summaries(&mut self, summaries: Vec<QueueSummary>) {
        let timings = |all: &[QueueSummary], name: &Name| {
            let found = Selection::One(name).select_from(all, |one| &one.queue);
            found.first().map_or_default(|one| one.timings)
        };
        for (name, change) in self.steps.front_mut().into_iter().flat_map(|it| &mut it.changes) {
            change.timings = timings(&summaries, name).since(timings(&self.summaries, name));
        }
        self.summaries = summaries;
    }

    /// Records that a sample has failed.
    pub const fn record_failed_sample(&mut self) {
        self.has_gap = true;
    }

    /// Returns the selected queues' counts for each interval that ended within the last `span_ms`,
    /// oldest first.
    pub fn points(&self, of: Selection<'_>, now_ms: u64, span_ms: u64) -> Vec<Point> {
        let queues = of.select_from(&self.queues, |stats| &stats.queue);
        let mut ready: u64 = queues.iter().map(|stats| stats.ready).sum();
        let mut points = Vec::new();
        for step in &self.steps {
            let ago_ms = now_ms.saturating_sub(step.end_ms);
            let length_ms = step.length_ms;
            if ago_ms > span_ms {
                break;
            }
            let mut point = Point {
                ago_ms,
                length_ms,
                pushed: 0,
                done: 0,
                failed: 0,
                ready,
                timings: Timings::default(),
            };
            let mut grown = 0;
            for (_, change) in of.select_from(&step.changes, |(name, _)| name) {
                point.pushed += u64::from(change.pushed);
                point.done += u64::from(change.done);
                point.failed += u64::from(change.failed);
                point.timings = point.timings.plus(change.timings);
                grown += change.grown;
            }
            ready = ready.saturating_add_signed(-grown);
            points.extend((!step.is_gap).then_some(point));
        }
        points.reverse();
        points
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::{Limits, Totals};

    const ALL: Selection<'_> = Selection::Within(None);

    fn queue(name: &str, pushed: u64, acked: u64) -> Stats {
        Stats {
            queue: Name::parse("queue", name).unwrap(),
            ready: pushed - acked,
            delayed: 0,
            leased: 0,
            dead: 0,
            oldest_ms: None,
            bytes: 0,
            paused: None,
            limits: Limits::default(),
            totals: Totals { pushed, acked, ..Totals::default() },
        }
    }

    fn point_rows(history: &StatsHistory, of: Selection<'_>) -> Vec<[u64; 4]> {
        let points = history.points(of, history.at_ms.unwrap(), KEPT_MS).into_iter();
        points.map(|point| [point.ago_ms, point.pushed, point.done, point.ready]).collect()
    }

    #[test]
    fn history_can_be_read_for_one_queue_a_prefix_or_all_queues() {
        let mut history = StatsHistory::default();
        history.add(0, vec![queue("a/1", 5, 0), queue("b", 7, 0)]);
        history.add(10, vec![queue("a/1", 8, 1), queue("b", 7, 0)]);
        history.add(20, vec![queue("a/1", 8, 8), queue("a/2", 2, 0)]);
        assert_eq!(point_rows(&history, ALL), [[10, 3, 1, 14], [0, 2, 7, 2]]);
        let prefixes = ["a/".to_owned()];
        let deleted = Name::parse("queue", "b").unwrap();
        let within = Selection::Within(Some(&prefixes));
        assert_eq!(point_rows(&history, within), [[10, 3, 1, 7], [0, 2, 7, 2]]);
        assert_eq!(point_rows(&history, Selection::One(&deleted)), [[10, 0, 0, 7], [0, 0, 0, 0]]);
    }

    #[test]
    fn interval_with_a_failed_sample_is_omitted_from_the_history() {
        let mut history = StatsHistory::default();
        history.add(0, vec![queue("a", 0, 0)]);
        history.add(10, vec![queue("a", 1, 0)]);
        history.record_failed_sample();
        history.add(50, vec![queue("a", 9, 0)]);
        history.add(60, vec![queue("a", 9, 2)]);
        assert_eq!(point_rows(&history, ALL), [[50, 1, 0, 1], [0, 0, 2, 7]]);
    }

    #[test]
    fn sampling_pause_grows_with_sample_time_and_is_capped_by_queue_count() {
        assert_eq!(pause_ms(10_000, 10), 5_000);
        assert_eq!(pause_ms(10_000, 700), 14_000);
        assert_eq!(pause_ms(10_000, 9_000), 50_000);
        assert_eq!(pause_ms(3, 9_000), 5_000);
    }

    #[test]
    fn history_is_bounded_by_age_and_size() {
        let mut history = StatsHistory::default();
        for minute in 0..100 {
            history.add(minute * 60_000, vec![queue("a", minute, 0), queue("idle", 1, 0)]);
        }
        assert_eq!((history.steps.len(), history.changes), (61, 61));
        let mut history = StatsHistory::default();
        for step in 0..35 {
            history.add(step, (0..10_000).map(|n| queue(&format!("{n:05}"), step, 0)).collect());
        }
        assert_eq!((history.steps.len(), history.changes), (30, CHANGES_MAX));
    }
}
