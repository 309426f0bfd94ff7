//! How long the jobs of each queue wait and run, and who works on them.

use serde::{Deserialize, Serialize};

use super::{Activity, ActivityLog, Consumer};
use crate::protocol::name::Name;
use crate::work::usage::Amount;
use crate::work::workers::Worker;

/// Maximum number of queues, and of workers in all, in [`ActivityLog::summarize`].
const SUMMARIZED_MAX: usize = 1_000;

/// How many jobs have waited and run, and for how many milliseconds in total.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timings {
    /// From the push to the first delivery.
    pub waited: Amount,
    /// From a delivery until the consumer reported the result.
    pub ran: Amount,
}

impl Timings {
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self { waited: self.waited.plus(other.waited), ran: self.ran.plus(other.ran) }
    }

    /// Returns what was added since `earlier`. The counts fall when another node takes over.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self { waited: self.waited.minus(earlier.waited), ran: self.ran.minus(earlier.ran) }
    }
}

/// The timings and the workers of one queue, for the web page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSummary {
    pub queue: Name,
    /// The sums since the node started.
    pub timings: Timings,
    /// The consumers that have jobs or were seen in the last minute.
    pub workers: Vec<(Consumer, Worker)>,
}

impl QueueSummary {
    /// Merges the summaries of several nodes, and sorts them by queue.
    pub fn merge(mut all: Vec<Self>) -> Vec<Self> {
        all.sort_by(|a, b| a.queue.cmp(&b.queue));
        all.dedup_by(|later, first| {
            if later.queue != first.queue {
                return false;
            }
            first.timings = first.timings.plus(later.timings);
            for (consumer, worker) in later.workers.drain(..) {
                match first.workers.iter_mut().find(|(known, _)| known.name == consumer.name) {
                    Some((seen, known)) => {
                        seen.seen_ms_ago = seen.seen_ms_ago.min(consumer.seen_ms_ago);
                        seen.is_waiting |= consumer.is_waiting;
                        known.merge(&worker);
                    }
                    None => first.workers.push((consumer, worker)),
                }
            }
            true
        });
        all
    }
}

impl ActivityLog {
    /// Summarizes the queues that were used most recently.
    pub fn summarize(&mut self, now: u64) -> Vec<QueueSummary> {
        let mut used: Vec<_> = self.queues.iter().map(|(name, it)| (it.used_ms, name)).collect();
        used.sort_unstable_by_key(|(used_ms, _)| std::cmp::Reverse(*used_ms));
        let names: Vec<Name> =
            used.into_iter().take(SUMMARIZED_MAX).map(|(_, name)| name.clone()).collect();
        let activities = self.report(now, &names).queues;
        let mut room = SUMMARIZED_MAX;
        let summarize = |(queue, Activity { consumers, workers, .. }): (Name, Activity)| {
            let workers = workers.into_iter().filter_map(|worker| {
                let consumer = consumers.iter().find(|it| it.name == worker.name)?.clone();
                (worker.running > 0 || consumer.seen_ms_ago < 60_000).then_some((consumer, worker))
            });
            let workers: Vec<_> = workers.take(room).collect();
            room -= workers.len();
            let timings = self.queues.get(&queue).map_or_default(|it| it.timings);
            QueueSummary { queue, timings, workers }
        };
        names.into_iter().zip(activities).map(summarize).collect()
    }
}
