//! The counts of all queues over the last hour, for the plots of the page.
//!
//! Only the latest counts are kept whole. Each earlier step has what changed in it, so an idle queue costs nothing.

use std::collections::VecDeque;

use super::Stats;
use crate::protocol::name::Name;

/// How far back it goes.
const KEPT_MS: u64 = 3_600_000;
/// With more changes than these, about 20 MB, it goes back less far.
const CHANGES_MAX: usize = 300_000;
/// The shortest pause between two counts.
const PAUSE_MS: u64 = 5_000;
/// A pause is at least so many times as long as the count before it, which keeps the load small with many queues.
const RESTS: u64 = 20;
/// But not longer than this for each queue: a count may also be slow because it waits for an election.
const PAUSE_PER_QUEUE_MS: u64 = 5;

/// How long to wait after a count of so many queues, which took so long.
pub fn pause_ms(queues: usize, took_ms: u64) -> u64 {
    let most = u64::try_from(queues).unwrap_or(u64::MAX).saturating_mul(PAUSE_PER_QUEUE_MS);
    took_ms.saturating_mul(RESTS).min(most).max(PAUSE_MS)
}

/// The counts, and how they came about.
#[derive(Debug, Default)]
pub struct StatsHistory {
    /// When `queues` was counted; `None`: never.
    pub at_ms: Option<u64>,
    /// Sorted by name.
    pub queues: Vec<Stats>,
    /// A count has failed since.
    has_gap: bool,
    /// The latest one first.
    steps: VecDeque<Step>,
    changes: usize,
}

/// The time between two counts.
#[derive(Debug)]
struct Step {
    end_ms: u64,
    length_ms: u64,
    /// Counts have failed in it, so nobody knows how the jobs were spread over it.
    is_gap: bool,
    /// Sorted by name.
    changes: Vec<(Name, Change)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Change {
    pushed: u32,
    done: u32,
    failed: u32,
    /// How much the number of ready jobs has grown.
    grown: i64,
}

/// Which queues are meant.
#[derive(Debug, Clone, Copy)]
pub enum Selection<'a> {
    /// That one.
    One(&'a Name),
    /// Those with one of these prefixes, or all.
    Within(Option<&'a [String]>),
}

/// What happened to jobs between two counts.
#[derive(Debug, PartialEq, Eq)]
pub struct Point {
    /// Time since its end.
    pub ago_ms: u64,
    /// Its length.
    pub length_ms: u64,
    /// Jobs that were pushed in it.
    pub pushed: u64,
    /// Jobs that were acknowledged in it.
    pub done: u64,
    /// Deliveries that failed in it.
    pub failed: u64,
    /// Jobs that were ready at its end.
    pub ready: u64,
}

impl Selection<'_> {
    /// The items that it means, out of a list that is sorted by name.
    pub fn among<T>(self, all: &[T], name: fn(&T) -> &Name) -> Vec<&T> {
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
        let of = |stats: Option<&Stats>| stats.map(|stats| stats.totals).unwrap_or_default();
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
        }
    }
}

/// What has changed from one count to the next, sorted by name.
fn changes(before: &[Stats], now: &[Stats]) -> Vec<(Name, Change)> {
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
    /// Adds a count of all queues, sorted by name.
    pub fn add(&mut self, at_ms: u64, queues: Vec<Stats>) {
        if let Some(before) = self.at_ms {
            let changes = changes(&self.queues, &queues);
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

    /// Notes that a count has failed.
    pub const fn miss(&mut self) {
        self.has_gap = true;
    }

    /// The steps of these queues that ended within the last `span_ms`, the earliest one first.
    pub fn points(&self, of: Selection<'_>, now_ms: u64, span_ms: u64) -> Vec<Point> {
        let queues = of.among(&self.queues, |stats| &stats.queue);
        let mut ready: u64 = queues.iter().map(|stats| stats.ready).sum();
        let mut points = Vec::new();
        for step in &self.steps {
            let ago_ms = now_ms.saturating_sub(step.end_ms);
            let length_ms = step.length_ms;
            if ago_ms > span_ms {
                break;
            }
            let mut point = Point { ago_ms, length_ms, pushed: 0, done: 0, failed: 0, ready };
            let mut grown = 0;
            for (_, change) in of.among(&step.changes, |(name, _)| name) {
                point.pushed += u64::from(change.pushed);
                point.done += u64::from(change.done);
                point.failed += u64::from(change.failed);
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

    fn seen(history: &StatsHistory, of: Selection<'_>) -> Vec<[u64; 4]> {
        let points = history.points(of, history.at_ms.unwrap(), KEPT_MS).into_iter();
        points.map(|point| [point.ago_ms, point.pushed, point.done, point.ready]).collect()
    }

    #[test]
    fn steps_are_told_for_one_queue_for_a_prefix_and_for_all() {
        let mut history = StatsHistory::default();
        history.add(0, vec![queue("a/1", 5, 0), queue("b", 7, 0)]);
        history.add(10, vec![queue("a/1", 8, 1), queue("b", 7, 0)]);
        history.add(20, vec![queue("a/1", 8, 8), queue("a/2", 2, 0)]);
        assert_eq!(seen(&history, ALL), [[10, 3, 1, 14], [0, 2, 7, 2]]);
        let prefixes = ["a/".to_owned()];
        let deleted = Name::parse("queue", "b").unwrap();
        let within = Selection::Within(Some(&prefixes));
        assert_eq!(seen(&history, within), [[10, 3, 1, 7], [0, 2, 7, 2]]);
        assert_eq!(seen(&history, Selection::One(&deleted)), [[10, 0, 0, 7], [0, 0, 0, 0]]);
    }

    #[test]
    fn the_time_in_which_counts_failed_stays_a_gap() {
        let mut history = StatsHistory::default();
        history.add(0, vec![queue("a", 0, 0)]);
        history.add(10, vec![queue("a", 1, 0)]);
        history.miss();
        history.add(50, vec![queue("a", 9, 0)]);
        history.add(60, vec![queue("a", 9, 2)]);
        assert_eq!(seen(&history, ALL), [[50, 1, 0, 1], [0, 0, 2, 7]]);
    }

    #[test]
    fn many_queues_are_counted_less_often_but_an_election_delays_no_count() {
        assert_eq!(pause_ms(10_000, 10), 5_000);
        assert_eq!(pause_ms(10_000, 700), 14_000);
        assert_eq!(pause_ms(10_000, 9_000), 50_000);
        assert_eq!(pause_ms(3, 9_000), 5_000);
    }

    #[test]
    fn it_is_bounded_in_time_and_in_size() {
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
