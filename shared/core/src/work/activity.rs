//! Tracks recent producer and consumer activity in the memory of the node that served the requests.
//!
//! The data is not replicated, because a poll must not cost a write.

mod recorder;
mod summary;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::recorder::CommandRecorder;
pub use self::summary::{QueueSummary, Timings};
use super::returns::ReturnLog;
use super::workers::{Results, Worker};
use crate::compat::record::Record;
use crate::protocol::name::Name;
use crate::queue::{Command, JobChange, JobId, Outcome};

/// The length of a counting period. Recent counts cover the current period and the previous one.
const PERIOD_MS: u64 = 300_000;
/// Maximum number of tracked queues. This is twice the number that can exist, because consumers may
/// also poll queues that do not exist.
const QUEUES_MAX: usize = 20_000;
/// Maximum number of tracked consumers per queue. The least recently seen one is evicted first.
const CONSUMERS_MAX: usize = 100;
/// Limit on tracked consumers across all queues. A queue's first consumer is tracked regardless.
const ALL_CONSUMERS_MAX: usize = 20_000;
/// Maximum number of tracked in-flight deliveries.
const RUNNING_MAX: usize = 50_000;
/// Number of successful jobs after which a queue's usual run time counts as known.
const TIMED_RUNS_MIN: u64 = 10;
/// Maximum number of queues in [`ActivityReport::starved`].
const STARVED_MAX: usize = 100;

/// A consumer of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    pub name: Name,
    /// Time since the consumer last polled for a job or reported on one.
    pub seen_ms_ago: u64,
    /// Whether the consumer is currently waiting for a job.
    pub is_waiting: bool,
}

/// A queue's event counts for one period, or the sum of two periods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) pushed: u64,
    pub(super) refused: u64,
    pub(super) delivered: u64,
    pub(super) done: u64,
    /// Jobs that were redelivered because their previous consumer never reported a result.
    pub(super) expired: u64,
    /// Acknowledgements that arrived after the lease had ended.
    pub(super) late: u64,
    pub(super) timings: Timings,
}

impl Counts {
    const fn plus(self, other: Self) -> Self {
        Self {
            pushed: self.pushed + other.pushed,
            refused: self.refused + other.refused,
            delivered: self.delivered + other.delivered,
            done: self.done + other.done,
            expired: self.expired + other.expired,
            late: self.late + other.late,
            timings: self.timings.plus(other.timings),
        }
    }
}

/// A count of repeated failures or duplicate pushes, with the latest error message or job id.
pub(super) type Streak = (u64, String);

/// The counters and durations of one queue, excluding timestamps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tally {
    earlier: Counts,
    current: Counts,
    pub(super) failures: Streak,
    pub(super) duplicates: Streak,
    pub(super) done_since_expiry: u64,
    pub(super) expired_lease_ms: u64,
    pub(super) last_lease_ms: u64,
    /// The shortest delay of any pushed job. This part of a job's age does not count as waiting.
    pub(super) least_delay_ms: Option<u64>,
    /// The longest delay of any pushed job.
    pub(super) longest_delay_ms: u64,
    /// The priorities of the pushed jobs, as a bit for each.
    pub(super) priorities: u16,
    /// How long the oldest of the recently delivered jobs had waited, to within a factor of two.
    pub(super) recent_wait_ms: u64,
    /// The longest run time of a successful job. The value decays as more jobs complete.
    pub(super) longest_run_ms: u64,
}

impl Tally {
    pub(super) const fn recent_counts(&self) -> Counts {
        self.earlier.plus(self.current)
    }

    /// Returns whether pushes exceeded finished jobs in both periods, so that a single large batch
    /// does not count as growth.
    pub(super) fn is_backlog_growing(&self) -> bool {
        [self.earlier, self.current].iter().all(|period| period.pushed > period.done)
    }
}

/// The recent activity of one queue. `span_ms` and the `_ms_ago` fields are capped at how long the
/// nodes have been observing the queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Activity {
    /// The queue's consumers, most recently seen first.
    pub(super) consumers: Vec<Consumer>,
    pub(super) tally: Tally,
    /// The length of the time window that the counts cover.
    pub span_ms: u64,
    /// Time since the last report from an unidentified consumer, such as one whose job another node
    /// delivered. That report could have come from any consumer.
    unnamed_ms_ago: u64,
    /// Time since the last pop. The next three fields hold the time since the last delivery, empty
    /// pop and acknowledgement.
    pub(super) asked_ms_ago: u64,
    pub(super) delivered_ms_ago: u64,
    pub(super) drained_ms_ago: u64,
    pub(super) done_ms_ago: u64,
    /// The latest dead letter id that a push collided with, and the number of collisions with it.
    #[record(tag = 1, since = 5)]
    pub(super) dead_duplicates: Option<Streak>,
    /// The running and finished jobs of each consumer, sorted by name.
    #[record(tag = 2, since = 6)]
    pub(super) workers: Vec<Worker>,
    /// The number of deliveries that have ended unsuccessfully since the last success.
    #[record(tag = 3, since = 6)]
    pub(super) unfinished_in_a_row: u64,
    /// The longest run time of any successful job, once enough jobs have run to judge by it.
    #[record(tag = 4, since = 6)]
    pub(super) run_time_record_ms: Option<u64>,
    /// The jobs that have come back most often.
    #[record(tag = 5, since = 7)]
    pub(super) returns: ReturnLog,
}

impl Activity {
    /// Merges in the activity that another node observed. Pass the default value for a node whose
    /// activity is unknown.
    pub fn merge(&mut self, other: Self) {
        self.consumers.extend(other.consumers);
        self.consumers.sort_by_key(|one| (one.name.clone(), !one.is_waiting, one.seen_ms_ago));
        self.consumers.dedup_by(|later, first| later.name == first.name);
        self.consumers.sort_by_key(|one| one.seen_ms_ago);
        let own = std::mem::take(&mut self.tally);
        let theirs = other.tally;
        let weight = |tally: &Tally| (tally.recent_counts().delivered, tally.duplicates.0);
        self.tally = Tally {
            earlier: own.earlier.plus(theirs.earlier),
            current: own.current.plus(theirs.current),
            longest_run_ms: own.longest_run_ms.max(theirs.longest_run_ms),
            longest_delay_ms: own.longest_delay_ms.max(theirs.longest_delay_ms),
            priorities: own.priorities | theirs.priorities,
            recent_wait_ms: own.recent_wait_ms.max(theirs.recent_wait_ms),
            least_delay_ms: own.least_delay_ms.into_iter().chain(theirs.least_delay_ms).min(),
            ..if weight(&theirs) > weight(&own) { theirs } else { own }
        };
        self.span_ms = self.span_ms.min(other.span_ms);
        self.unnamed_ms_ago = self.unnamed_ms_ago.min(other.unnamed_ms_ago);
        self.asked_ms_ago = self.asked_ms_ago.min(other.asked_ms_ago);
        self.delivered_ms_ago = self.delivered_ms_ago.min(other.delivered_ms_ago);
        self.drained_ms_ago = self.drained_ms_ago.min(other.drained_ms_ago);
        self.done_ms_ago = self.done_ms_ago.min(other.done_ms_ago);
        self.dead_duplicates = self.dead_duplicates.take().max(other.dead_duplicates);
        self.unfinished_in_a_row = self.unfinished_in_a_row.max(other.unfinished_in_a_row);
        self.run_time_record_ms = self.run_time_record_ms.max(other.run_time_record_ms);
        self.returns.merge(other.returns);
        self.workers.extend(other.workers);
        self.workers.sort_by(|a, b| a.name.cmp(&b.name));
        self.workers.dedup_by(|later, first| {
            let is_same = later.name == first.name;
            if is_same {
                first.merge(later);
            }
            is_same
        });
    }

    /// Returns a lower bound on the time since `consumer` was last active.
    pub(super) fn inactive_for_ms(&self, consumer: &Name) -> u64 {
        let known = self.consumers.iter().find(|one| one.name == *consumer);
        // An evicted consumer was last seen before all the consumers that are still tracked.
        let last = self.consumers.last().filter(|_| self.consumers.len() >= CONSUMERS_MAX);
        known.or(last).map_or(u64::MAX, |one| one.seen_ms_ago).min(self.unnamed_ms_ago)
    }
}

/// The queue activity that one node has observed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct ActivityReport {
    /// The activity of each requested queue, in request order.
    #[record(nested)]
    pub queues: Vec<Activity>,
    /// Up to `STARVED_MAX` queues that were polled in the last minute, but from which this node has
    /// recorded no delivery. Only filled in if the request named no queues.
    pub starved: Vec<Name>,
}

/// A duration for the metrics, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timing {
    /// The time from a job's push to its first delivery.
    Waited(u64),
    /// The time from a delivery until the consumer reported the result.
    Ran(u64),
}

#[derive(Debug, Default)]
struct ConsumerState {
    at_ms: u64,
    open_pops: u32,
    results: Results,
}

#[derive(Debug, Default)]
struct QueueState {
    consumers: BTreeMap<Name, ConsumerState>,
    tally: Tally,
    used_ms: u64,
    asked_ms: u64,
    delivered_ms: Option<u64>,
    /// When the job of `recent_wait_ms` was delivered.
    recent_wait_at_ms: u64,
    drained_ms: u64,
    unnamed_ms: u64,
    done_ms: u64,
    dead_duplicates: Option<Streak>,
    unfinished_in_a_row: u64,
    /// The number of successful jobs whose run time is known.
    timed_runs: u64,
    /// The longest of those run times. It does not decay, so that a rare long job is remembered.
    run_time_record_ms: u64,
    returns: ReturnLog,
    timings: Timings,
}

#[derive(Debug)]
struct InFlightDelivery {
    /// The hash of the queue's name.
    queue: u64,
    consumer: Name,
    since_ms: u64,
    /// The end of the lease.
    until_ms: u64,
    attempt: u32,
    lease_ms: u64,
}

/// Records the activity of all queues that a node serves.
#[derive(Debug, Default)]
pub struct ActivityLog {
    /// The time since which the log has recorded every event.
    since_ms: u64,
    period: u64,
    queues: BTreeMap<Name, QueueState>,
    consumers: usize,
    /// In-flight deliveries, keyed by a hash of the queue name and the job id.
    running: BTreeMap<u64, InFlightDelivery>,
}

fn queue_key(queue: &Name) -> u64 {
    xxh3_64(queue.as_str().as_bytes())
}

fn delivery_key(queue: &Name, id: &JobId) -> u64 {
    xxh3_64_with_seed(id.as_str().as_bytes(), queue_key(queue))
}

impl ActivityLog {
    /// Restarts the observation at `now`, because another node may have served the queues so far.
    pub fn restart(&mut self, now: u64) {
        self.since_ms = now;
        self.running.clear();
        self.queues.values_mut().for_each(|queue| queue.dead_duplicates = None);
    }

    fn advance_period(&mut self, now: u64) {
        let passed = (now / PERIOD_MS).saturating_sub(self.period);
        if passed == 0 {
            return;
        }
        self.period += passed;
        // Evict idle queues and consumers only once half of either capacity is in use.
        if self.queues.len() >= QUEUES_MAX / 2 || self.consumers >= ALL_CONSUMERS_MAX / 2 {
            self.queues.retain(|_, queue| {
                queue.consumers.retain(|_, seen| seen.at_ms + PERIOD_MS > now);
                queue.used_ms + PERIOD_MS > now
            });
            self.consumers = self.queues.values().map(|queue| queue.consumers.len()).sum();
            self.since_ms = self.since_ms.max(now - PERIOD_MS);
        }
        for QueueState { tally, consumers, .. } in self.queues.values_mut() {
            for consumer in consumers.values_mut() {
                consumer.results.advance(passed);
            }
            let last = std::mem::take(&mut tally.current);
            tally.longest_run_ms -= tally.longest_run_ms / 100 * last.done.min(50);
            tally.earlier = if passed == 1 { last } else { Counts::default() };
        }
    }

    /// Marks a queue as used, and creates its entry if there is capacity.
    fn touch(&mut self, now: u64, queue: &Name) {
        self.advance_period(now);
        if let Some(known) = self.queues.get_mut(queue) {
            known.used_ms = now;
        } else if self.queues.len() < QUEUES_MAX {
            self.queues.insert(queue.clone(), QueueState { used_ms: now, ..QueueState::default() });
        } else {
            self.since_ms = now;
        }
    }

    /// Records the start of a pop request if `begins` is true, and otherwise its end.
    pub fn record_pop(&mut self, now: u64, queue: &Name, consumer: &Name, begins: bool) {
        self.touch(now, queue);
        let Some(QueueState { consumers, asked_ms, .. }) = self.queues.get_mut(queue) else {
            return;
        };
        *asked_ms = now;
        if !consumers.contains_key(consumer) {
            let is_full = consumers.len() >= CONSUMERS_MAX || self.consumers >= ALL_CONSUMERS_MAX;
            let oldest = consumers.iter().min_by_key(|(_, seen)| seen.at_ms).filter(|_| is_full);
            match oldest.map(|(name, _)| name.clone()) {
                Some(name) => drop(consumers.remove(&name)),
                None => self.consumers += 1,
            }
        }
        let seen = consumers.entry(consumer.clone()).or_default();
        seen.open_pops = seen.open_pops.saturating_add_signed(if begins { 1 } else { -1 });
        seen.at_ms = now;
    }

    /// Records an executed command, and passes any job wait times and run times to `timed`.
    pub fn record_command(
        &mut self,
        now: u64,
        queue: &Name,
        command: &Command,
        outcome: &Outcome,
        timed: &mut dyn FnMut(Timing),
    ) {
        self.touch(now, queue);
        let Some(known) = self.queues.get_mut(queue) else { return };
        let mut recorder = CommandRecorder { now, queue, known, running: &mut self.running, timed };
        match (command, outcome) {
            (Command::Push(push), Outcome::Pushed(all)) => {
                push.jobs.iter().zip(all).for_each(|(one, how)| recorder.record_push(one, how));
            }
            (Command::Push(push), Outcome::Awaited { pushed, .. }) => {
                push.jobs.iter().for_each(|one| recorder.record_push(one, pushed));
            }
            (Command::Pop { .. }, Outcome::Popped(popped)) if popped.jobs.is_empty() => {
                recorder.known.drained_ms = now;
            }
            (Command::Pop { consumer, ack, .. }, Outcome::Popped(popped)) => {
                popped.jobs.iter().for_each(|job| recorder.record_delivery(consumer, job, *ack));
            }
            (Command::ChangeJob { id, change: JobChange::ForceRelease { .. } }, _) => {
                recorder.running.remove(&delivery_key(queue, id));
            }
            (_, Outcome::Settled(all)) => recorder.record_settlement(command, all),
            (Command::Purge | Command::Delete, _) => {
                recorder.known.tally = Tally::default();
                recorder.known.unfinished_in_a_row = 0;
                recorder.known.returns = ReturnLog::default();
                let key = queue_key(queue);
                recorder.running.retain(|_, run| run.queue != key);
            }
            // If the dead letter still exists, the next push with its id records the collision
            // again.
            (Command::Redrive { .. } | Command::PurgeDead { .. }, _) => {
                recorder.known.dead_duplicates = None;
            }
            _ => {}
        }
    }

    /// Stops following a job that has left its queue or no longer comes back.
    pub fn forget_returns(&mut self, queue: &Name, id: &JobId) {
        if let Some(known) = self.queues.get_mut(queue) {
            known.returns.forget(id);
        }
    }

    /// Returns the activity of `queues`. If `queues` is empty, lists the queues that are being
    /// polled but have delivered nothing.
    pub fn report(&mut self, now: u64, queues: &[Name]) -> ActivityReport {
        self.advance_period(now);
        let is_starved = |queue: &QueueState| {
            queue.delivered_ms.is_none() && queue.drained_ms > now.saturating_sub(60_000)
        };
        let all = self.queues.iter().take_while(|_| queues.is_empty());
        let starved = all.filter(|(_, queue)| is_starved(queue)).map(|(name, _)| name.clone());
        let unknown = QueueState::default();
        let of = |name| self.snapshot_queue(now, self.queues.get(name).unwrap_or(&unknown));
        let mut activities: Vec<Activity> = queues.iter().map(of).collect();
        self.add_running_jobs(now, queues.iter().map(queue_key).zip(&mut activities).collect());
        ActivityReport { queues: activities, starved: starved.take(STARVED_MAX).collect() }
    }

    /// Counts the running jobs of each consumer, in one pass over all deliveries.
    fn add_running_jobs(&self, now: u64, mut activities: BTreeMap<u64, &mut Activity>) {
        for run in self.running.values().filter(|run| run.until_ms > now) {
            if let Some(Activity { workers, .. }) = activities.get_mut(&run.queue)
                && let Ok(index) = workers.binary_search_by(|one| one.name.cmp(&run.consumer))
                && let Some(worker) = workers.get_mut(index)
            {
                worker.running += 1;
                worker.oldest_lease_ms =
                    worker.oldest_lease_ms.max(Some(now.saturating_sub(run.since_ms)));
            }
        }
    }

    fn snapshot_queue(&self, now: u64, queue: &QueueState) -> Activity {
        let ago = |at: u64| now.saturating_sub(at.max(self.since_ms));
        let consumer = |(name, seen): (&Name, &ConsumerState)| {
            let is_waiting = seen.open_pops > 0;
            let seen_ms_ago = if is_waiting { 0 } else { now.saturating_sub(seen.at_ms) };
            Consumer { name: name.clone(), seen_ms_ago, is_waiting }
        };
        let mut consumers: Vec<_> = queue.consumers.iter().map(consumer).collect();
        consumers.sort_by_key(|one| one.seen_ms_ago);
        let is_asked = consumers.iter().any(|one| one.is_waiting);
        Activity {
            consumers,
            tally: queue.tally.clone(),
            span_ms: ago(self.period.saturating_sub(1) * PERIOD_MS),
            unnamed_ms_ago: ago(queue.unnamed_ms),
            asked_ms_ago: if is_asked { 0 } else { ago(queue.asked_ms) },
            delivered_ms_ago: ago(queue.delivered_ms.unwrap_or(0)),
            drained_ms_ago: ago(queue.drained_ms),
            done_ms_ago: ago(queue.done_ms),
            dead_duplicates: queue.dead_duplicates.clone(),
            workers: queue.consumers.iter().map(|(name, seen)| seen.results.report(name)).collect(),
            unfinished_in_a_row: queue.unfinished_in_a_row,
            returns: queue.returns.clone(),
            run_time_record_ms: (queue.timed_runs >= TIMED_RUNS_MIN)
                .then_some(queue.run_time_record_ms),
        }
    }
}
