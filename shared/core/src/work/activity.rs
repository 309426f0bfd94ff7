//! What producers and consumers have done lately, in the memory of the node that served them. It is not replicated:
//! a poll must not cost a write.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::failure;
use crate::name::Name;
use crate::queue::{Command, Delivery, JobId, NewJob, Outcome, Pushed, Receipt, Settled};
use crate::record::Record;

/// "Lately" is the current period and the one before.
const PERIOD_MS: u64 = 300_000;
/// Consumers may ask for queues that do not exist, so this is twice the number that can.
const QUEUES_MAX: usize = 20_000;
/// Consumers of one queue. The one that was seen longest ago makes room.
const CONSUMERS_MAX: usize = 100;
/// With more consumers in all, no queue gains any but its first.
const ALL_CONSUMERS_MAX: usize = 20_000;
/// Deliveries whose end is waited for.
const RUNNING_MAX: usize = 50_000;
/// Queues without deliveries in a report.
const STARVED_MAX: usize = 100;

/// A consumer of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    pub name: Name,
    /// Time since it asked for a job, or reported on one.
    pub seen_ms_ago: u64,
    /// It waits for a job now.
    pub is_waiting: bool,
}

/// Events of one period, or of two.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) pushed: u64,
    pub(super) refused: u64,
    pub(super) delivered: u64,
    pub(super) done: u64,
    /// Jobs that were delivered again without a word of their last consumer.
    pub(super) expired: u64,
    /// Acknowledgements after the end of their lease.
    pub(super) late: u64,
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
        }
    }
}

/// How often something has happened since the last success, and what it was the last time.
pub(super) type Streak = (u64, String);

/// What is known of one queue without a time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tally {
    earlier: Counts,
    current: Counts,
    pub(super) failures: Streak,
    pub(super) duplicates: Streak,
    pub(super) done_since_expiry: u64,
    pub(super) expired_lease_ms: u64,
    pub(super) last_lease_ms: u64,
    /// The shortest delay with which a job was pushed: so much of its age is no wait.
    pub(super) least_delay_ms: Option<u64>,
    /// The longest that a job took which then succeeded. It fades while many jobs are done.
    pub(super) longest_run_ms: u64,
}

impl Tally {
    pub(super) const fn lately(&self) -> Counts {
        self.earlier.plus(self.current)
    }

    /// More came than left, in both periods: one large batch is no trend.
    pub(super) fn is_growing(&self) -> bool {
        [self.earlier, self.current].iter().all(|period| period.pushed > period.delivered)
    }
}

/// The activity at one queue. No time in it is longer than the nodes have watched.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Activity {
    /// The latest one first.
    pub(super) consumers: Vec<Consumer>,
    pub(super) tally: Tally,
    /// The time that the counts cover.
    pub span_ms: u64,
    /// Time since a consumer reported on a job that another node had delivered: it may have been any of them.
    unnamed_ms_ago: u64,
    /// Time since a pop, since a delivery, since a pop that found nothing, and since an acknowledgement.
    pub(super) asked_ms_ago: u64,
    pub(super) delivered_ms_ago: u64,
    pub(super) drained_ms_ago: u64,
    pub(super) done_ms_ago: u64,
    /// How many pushes have met the id of a dead letter, and the latest such id.
    #[record(tag = 1, since = 5)]
    pub(super) dead_duplicates: Option<Streak>,
}

impl Activity {
    /// Adds what another node has seen. The default stands for a node that may have seen anything.
    pub fn merge(&mut self, other: Self) {
        self.consumers.extend(other.consumers);
        self.consumers.sort_by_key(|one| (one.name.clone(), !one.is_waiting, one.seen_ms_ago));
        self.consumers.dedup_by(|later, first| later.name == first.name);
        self.consumers.sort_by_key(|one| one.seen_ms_ago);
        let (own, theirs) = (std::mem::take(&mut self.tally), other.tally);
        let weight = |tally: &Tally| (tally.lately().delivered, tally.duplicates.0);
        self.tally = Tally {
            earlier: own.earlier.plus(theirs.earlier),
            current: own.current.plus(theirs.current),
            longest_run_ms: own.longest_run_ms.max(theirs.longest_run_ms),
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
    }

    /// For how long a consumer has certainly been silent.
    pub(super) fn silence_of(&self, consumer: &Name) -> u64 {
        let known = self.consumers.iter().find(|one| one.name == *consumer);
        // One that has made room was seen before all that are left.
        let last = self.consumers.last().filter(|_| self.consumers.len() >= CONSUMERS_MAX);
        known.or(last).map_or(u64::MAX, |one| one.seen_ms_ago).min(self.unnamed_ms_ago)
    }
}

/// What one node has seen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct ActivityReport {
    /// In the order of the queues that were asked for.
    #[record(nested)]
    pub queues: Vec<Activity>,
    /// If none was asked for: those that have consumers, and have delivered nothing.
    pub starved: Vec<Name>,
}

/// A duration for the metrics, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timing {
    /// From the push of a job to its first delivery.
    Waited(u64),
    /// From a delivery until its consumer reported its end.
    Ran(u64),
}

#[derive(Debug, Default)]
struct Seen {
    at_ms: u64,
    open_pops: u32,
}

#[derive(Debug, Default)]
struct OfQueue {
    consumers: BTreeMap<Name, Seen>,
    tally: Tally,
    used_ms: u64,
    asked_ms: u64,
    delivered_ms: Option<u64>,
    drained_ms: u64,
    unnamed_ms: u64,
    done_ms: u64,
    dead_duplicates: Option<Streak>,
}

#[derive(Debug)]
struct Running {
    consumer: Name,
    since_ms: u64,
    attempt: u32,
    lease_ms: u64,
}

/// The activity at all queues of a node.
#[derive(Debug, Default)]
pub struct ActivityLog {
    /// Nothing has been missed since.
    since_ms: u64,
    period: u64,
    queues: BTreeMap<Name, OfQueue>,
    consumers: usize,
    /// By a hash of queue and job.
    running: BTreeMap<u64, Running>,
}

fn key(queue: &Name, id: &JobId) -> u64 {
    xxh3_64_with_seed(id.as_str().as_bytes(), xxh3_64(queue.as_str().as_bytes()))
}

impl ActivityLog {
    /// Until now, another node may have served these queues.
    pub fn restart(&mut self, now: u64) {
        self.since_ms = now;
        self.running.clear();
        self.queues.values_mut().for_each(|queue| queue.dead_duplicates = None);
    }

    fn advance(&mut self, now: u64) {
        let passed = (now / PERIOD_MS).saturating_sub(self.period);
        if passed == 0 {
            return;
        }
        self.period += passed;
        // While there is room, a consumer is remembered however long it has been gone.
        if self.queues.len() >= QUEUES_MAX / 2 || self.consumers >= ALL_CONSUMERS_MAX / 2 {
            self.queues.retain(|_, queue| {
                queue.consumers.retain(|_, seen| seen.at_ms + PERIOD_MS > now);
                queue.used_ms + PERIOD_MS > now
            });
            self.consumers = self.queues.values().map(|queue| queue.consumers.len()).sum();
            self.since_ms = self.since_ms.max(now - PERIOD_MS);
        }
        for OfQueue { tally, .. } in self.queues.values_mut() {
            let last = std::mem::take(&mut tally.current);
            tally.longest_run_ms -= tally.longest_run_ms / 100 * last.done.min(50);
            tally.earlier = if passed == 1 { last } else { Counts::default() };
        }
    }

    /// Makes the record of a queue, if there is room.
    fn touch(&mut self, now: u64, queue: &Name) {
        self.advance(now);
        if let Some(known) = self.queues.get_mut(queue) {
            known.used_ms = now;
        } else if self.queues.len() < QUEUES_MAX {
            self.queues.insert(queue.clone(), OfQueue { used_ms: now, ..OfQueue::default() });
        } else {
            self.since_ms = now;
        }
    }

    /// A pop begins or ends.
    pub fn pop(&mut self, now: u64, (queue, consumer): (&Name, &Name), begins: bool) {
        self.touch(now, queue);
        let Some(OfQueue { consumers, asked_ms, .. }) = self.queues.get_mut(queue) else { return };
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
        let open_pops = seen.open_pops.saturating_add_signed(if begins { 1 } else { -1 });
        *seen = Seen { at_ms: now, open_pops };
    }

    /// A command was executed.
    pub fn note(
        &mut self,
        (now, queue): (u64, &Name),
        (command, outcome): (&Command, &Outcome),
        timed: &mut dyn FnMut(Timing),
    ) {
        self.touch(now, queue);
        let Some(known) = self.queues.get_mut(queue) else { return };
        let mut step = Step { now, queue, known, running: &mut self.running, timed };
        match (command, outcome) {
            (Command::Enqueue(push), Outcome::Pushed(all)) => {
                push.submissions().zip(all).for_each(|(one, how)| step.pushed(&one.job, how));
            }
            (Command::Enqueue(push), Outcome::Awaited { pushed, .. }) => {
                push.submissions().for_each(|one| step.pushed(&one.job, pushed));
            }
            (Command::Pop { .. }, Outcome::Popped(popped)) if popped.jobs.is_empty() => {
                step.known.drained_ms = now;
            }
            (Command::Pop { consumer, ack, .. }, Outcome::Popped(popped)) => {
                popped.jobs.iter().for_each(|job| step.delivered(consumer, job, *ack));
            }
            (_, Outcome::Settled(all)) => step.settled(command, all),
            (Command::Purge | Command::Delete, _) => step.known.tally = Tally::default(),
            // If the dead letter is still there, the next push shows that again.
            (Command::Redrive { .. } | Command::PurgeDead { .. }, _) => {
                step.known.dead_duplicates = None;
            }
            _ => {}
        }
    }

    /// What was seen of these queues.
    pub fn report(&mut self, now: u64, queues: &[Name]) -> ActivityReport {
        self.advance(now);
        let is_starved = |queue: &OfQueue| {
            queue.delivered_ms.is_none() && queue.drained_ms > now.saturating_sub(60_000)
        };
        let all = self.queues.iter().take_while(|_| queues.is_empty());
        let starved = all.filter(|(_, queue)| is_starved(queue)).map(|(name, _)| name.clone());
        let unknown = OfQueue::default();
        let of = |name| self.activity(now, self.queues.get(name).unwrap_or(&unknown));
        ActivityReport {
            queues: queues.iter().map(of).collect(),
            starved: starved.take(STARVED_MAX).collect(),
        }
    }

    fn activity(&self, now: u64, queue: &OfQueue) -> Activity {
        let ago = |at: u64| now.saturating_sub(at.max(self.since_ms));
        let consumer = |(name, seen): (&Name, &Seen)| {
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
        }
    }
}

/// One command at one queue.
struct Step<'a> {
    now: u64,
    queue: &'a Name,
    known: &'a mut OfQueue,
    running: &'a mut BTreeMap<u64, Running>,
    timed: &'a mut dyn FnMut(Timing),
}

impl Step<'_> {
    fn pushed(&mut self, NewJob { id, delay_ms, .. }: &NewJob, how: &Pushed) {
        let earlier = self.known.dead_duplicates.take_if(|(_, dead)| dead == id.as_str());
        if matches!(how, Pushed::Duplicate { state: crate::queue::State::Dead }) {
            self.known.dead_duplicates = Some((earlier.map_or(0, |it| it.0) + 1, id.to_string()));
        }
        let Tally { current, duplicates, least_delay_ms, .. } = &mut self.known.tally;
        *least_delay_ms = Some(least_delay_ms.unwrap_or(u64::MAX).min(*delay_ms));
        match how {
            Pushed::Created => (current.pushed, duplicates.0) = (current.pushed + 1, 0),
            Pushed::Duplicate { .. } => *duplicates = (duplicates.0 + 1, id.to_string()),
            Pushed::Refused(_) => current.refused += 1,
            Pushed::Replaced | Pushed::Follows | Pushed::StaleFence(_) => {}
        }
    }

    fn delivered(&mut self, consumer: &Name, job: &Delivery, is_done: bool) {
        self.known.tally.current.delivered += 1;
        self.known.delivered_ms = Some(self.now);
        self.known.tally.last_lease_ms = job.lease_ms;
        if job.attempt == 1 {
            (self.timed)(Timing::Waited(job.age_ms));
        }
        if is_done {
            return self.done(0);
        }
        // Jobs that were purged, or have died unheard, would stay for ever.
        if self.running.len() >= RUNNING_MAX {
            self.running.pop_first();
        }
        let Delivery { attempt, lease_ms, .. } = *job;
        let run = Running { consumer: consumer.clone(), since_ms: self.now, attempt, lease_ms };
        let before = self.running.insert(key(self.queue, &job.receipt.id), run);
        let has_expired = |run: &Running| run.attempt < attempt && job.last_error.is_some();
        if let Some(run) = before.filter(has_expired).filter(|run| {
            // Else another node has heard its end. The answer to a pop comes a moment after its lease began.
            self.now.saturating_sub(run.since_ms) >= run.lease_ms / 2
        }) {
            let tally = &mut self.known.tally;
            tally.current.expired += 1;
            (tally.done_since_expiry, tally.expired_lease_ms) = (0, run.lease_ms);
        }
    }

    fn done(&mut self, ran_ms: u64) {
        let tally = &mut self.known.tally;
        tally.current.done += 1;
        tally.done_since_expiry += 1;
        tally.failures.0 = 0;
        tally.longest_run_ms = tally.longest_run_ms.max(ran_ms);
        self.known.done_ms = self.now;
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no other command tells of a consumer")]
    fn settled(&mut self, command: &Command, all: &[Settled]) {
        let is_valid = |(_, how): &(&Receipt, &Settled)| **how != Settled::Stale;
        match command {
            Command::Finish(ack) if !ack.is_late => {
                for one in ack.receipts.iter().zip(all) {
                    if is_valid(&one) {
                        let ran_ms = self.ended(one.0);
                        self.done(ran_ms);
                    } else {
                        self.known.tally.current.late += 1;
                    }
                }
            }
            Command::Nack { receipts, error, .. } | Command::Reject { receipts, error } => {
                // A consumer that names the time of the next try has expected this.
                let is_failure = !matches!(command, Command::Nack { delay_ms: Some(1..), .. });
                for (receipt, _) in receipts.iter().zip(all).filter(is_valid) {
                    self.ended(receipt);
                    self.known.tally.failures.0 += u64::from(is_failure);
                }
                self.known.tally.failures.1 = failure::masked(error);
            }
            Command::Extend { receipts, .. } => {
                receipts.iter().zip(all).filter(is_valid).for_each(|(one, _)| self.heard(one));
            }
            Command::Progress { receipt, .. } => self.heard(receipt),
            _ => {}
        }
    }

    fn heard(&mut self, receipt: &Receipt) {
        let run = self.running.get(&key(self.queue, &receipt.id));
        if let Some(seen) = run.and_then(|run| self.known.consumers.get_mut(&run.consumer)) {
            seen.at_ms = self.now;
        } else {
            self.known.unnamed_ms = self.now;
        }
    }

    /// Returns how long the job has run; 0 if another node has delivered it.
    fn ended(&mut self, receipt: &Receipt) -> u64 {
        self.heard(receipt);
        let Some(run) = self.running.remove(&key(self.queue, &receipt.id)) else { return 0 };
        let ran_ms = self.now.saturating_sub(run.since_ms);
        (self.timed)(Timing::Ran(ran_ms));
        ran_ms
    }
}
