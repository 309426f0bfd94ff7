//! The queue machine, which executes batches of commands.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::check::check;
use super::due::Clock;
use super::execute::outcome_for_missing_queue;
use super::memory::Ledger;
use super::reply_cache::{ReplyCache, Slice};
use super::state::{JobNo, Queue};
use super::{Command, JobEventCounts, Outcome, Pushed, QUEUES_MAX, SWEEP_MAX};
use crate::compat::format::Format;
use crate::migrate::Replay;
use crate::protocol::name::Name;
use crate::protocol::unique_numbers::Origin;
use crate::raft::LogPosition;
use crate::raft::downtime::WallOffset;

/// Maximum number of jobs that one log entry processes as background work, because they are due or
/// their groups have free slots.
///
/// Once this budget is used up, a command processes only about as many jobs as it refers to, and
/// leaves the rest to later entries.
const ENTRY_BUDGET: usize = 10_000;

/// A command for a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The queue that the command applies to.
    pub queue: Name,
    /// The command to execute. A log may also hold it in the shape of an earlier format.
    #[serde(with = "crate::migrate::queue::logged_command")]
    pub command: Command,
}

/// One log entry of the queue service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Batch {
    /// The commands, in order of execution.
    pub requests: Vec<Request>,
}

/// The result of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    /// One outcome per request, in the same order.
    pub outcomes: Vec<Outcome>,
    /// The queues that may now have jobs for waiting pops.
    pub woken: BTreeSet<Name>,
    /// Counts of the job events in this batch.
    pub happened: JobEventCounts,
    /// The data that the batch removed. Freeing a million jobs takes a while, so drop this where it
    /// blocks no request.
    pub dropped: Vec<Dropped>,
}

/// Jobs or cached replies that were removed from the state, but are not freed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dropped(Garbage);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Garbage {
    Jobs(Box<Queue>),
    Answers(Slice),
}

impl Dropped {
    /// Returns the number of removed records, such as jobs and cached replies.
    pub fn records(&self) -> usize {
        match &self.0 {
            Garbage::Jobs(queue) => {
                let remembered = queue.done.len() + queue.pops.len() + queue.purged_leases.len();
                queue.jobs.len() + queue.extra.ends.len() + remembered + queue.recent.len()
            }
            Garbage::Answers(answers) => answers.len(),
        }
    }
}

/// All queues. Deterministic, so that all nodes that apply the same log have the same state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QueueMachine {
    pub(super) queues: BTreeMap<Name, Queue>,
    pub(super) now_ms: u64,
    pub(super) index: u64,
    /// The last token issued by any queue. The counter is shared, so that a queue that is deleted
    /// and created again does not reuse tokens.
    pub(super) token: u64,
    /// The next time at which each queue has work to do without a command.
    pub(super) due: Deadlines,
    /// When the earliest schedule of each queue must be processed, in milliseconds since 1970.
    pub(super) alarms: Deadlines,
    /// The queues that have jobs with an absolute due time.
    pub(super) with_instants: BTreeSet<Name>,
    /// The wall clock. Since format 3.
    pub(super) clock: Clock,
    /// The offset by which outages are measured. Since format 7.
    pub(super) wall_offset: Option<WallOffset>,
    /// Recent replies, for retried requests. Since format 2.
    pub(super) answers: ReplyCache,
    pub(super) ledger: Ledger,
    /// The active format, which determines the rules.
    pub(super) format: Format,
}

/// At most one deadline per queue, indexed by time and by queue name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Deadlines {
    by_time: BTreeSet<(u64, Name)>,
    by_name: BTreeMap<Name, u64>,
}

impl Deadlines {
    fn set(&mut self, name: &Name, next: Option<u64>) {
        let before = self.by_name.get(name).copied();
        if before == next {
            return;
        }
        if let Some(before) = before {
            self.by_time.remove(&(before, name.clone()));
            self.by_name.remove(name);
        }
        if let Some(next) = next {
            self.by_time.insert((next, name.clone()));
            self.by_name.insert(name.clone(), next);
        }
    }
}

/// The context for applying one log entry.
struct Entry {
    applied: Applied,
    /// The unused part of [`ENTRY_BUDGET`].
    budget: usize,
    /// The number of commands, each of which uses or removes at most one spare queue.
    commands: usize,
    /// The queues that hold only counters and may be evicted to make room for new queues, least
    /// recently used first. The list is built on first use.
    spare_queues: Option<BTreeSet<(u64, Name)>>,
}

/// The context for executing a command on a queue.
pub(super) struct Step<'a> {
    pub(super) now_ms: u64,
    pub(super) clock: Clock,
    pub(super) token: &'a mut u64,
    /// The unused part of [`ENTRY_BUDGET`].
    budget: &'a mut usize,
    /// Set if waiting pops may get jobs.
    pub(super) woken: bool,
    /// Jobs that were requeued at the head, and whose original order must still be restored.
    pub(super) heads: Vec<JobNo>,
    /// The data that the command removed, to be freed later.
    pub(super) dropped: Vec<Queue>,
    /// Number of jobs that moved to the dead letters because their time to live expired.
    pub(super) outlived: u64,
    /// The active format.
    pub(super) format: Format,
}

impl<'a> Step<'a> {
    fn new(
        (now_ms, clock): (u64, Clock),
        format: Format,
        token: &'a mut u64,
        budget: &'a mut usize,
    ) -> Self {
        let (heads, dropped) = (Vec::new(), Vec::new());
        Self { now_ms, clock, token, budget, woken: false, heads, dropped, outlived: 0, format }
    }

    /// Charges `jobs` to the entry's budget, and returns whether any of it is left.
    pub(super) const fn charge(&mut self, jobs: usize) -> bool {
        *self.budget = self.budget.saturating_sub(jobs);
        *self.budget > 0
    }

    pub(super) const fn time(&self) -> (u64, Clock) {
        (self.now_ms, self.clock)
    }

    /// Returns the current time for delays and times to live, which includes outages.
    pub(super) const fn elapsed_ms(&self) -> u64 {
        self.clock.elapsed_ms(self.now_ms)
    }
}

impl QueueMachine {
    /// Creates a machine without queues, which uses the rules of the latest format.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the active format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Activates a format.
    pub fn set_format(&mut self, format: Format) {
        self.format = format;
    }

    /// Raises the token counter to at least the base of `origin`. This is idempotent.
    pub fn raise_token_to_origin(&mut self, origin: Origin) {
        self.token = self.token.max(origin.base);
    }

    /// Returns the number of jobs in all queues, including dead letters.
    pub fn jobs(&self) -> usize {
        self.queues.values().map(|queue| queue.jobs.len()).sum()
    }

    /// Returns the time of the last applied entry.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub(super) fn queue(&self, name: &Name) -> Option<&Queue> {
        self.queues.get(name)
    }

    /// Returns the index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the approximate size of a snapshot, in bytes.
    pub fn estimated_snapshot_bytes(&self) -> u64 {
        let of = |queue: &Queue| {
            let known = queue.jobs.len() * 150 + queue.done.len() * 40 + queue.pops.len() * 50;
            let known = known + queue.extra.ends.len() * 40 + queue.extra.schedules.len() * 300;
            let known = known + queue.recent.len() * 26;
            (queue.order.bytes() + queue.order.result_bytes)
                .saturating_add(u64::try_from(known).unwrap_or(u64::MAX))
        };
        self.queues.values().map(of).fold(0, u64::saturating_add)
    }

    /// Returns when an empty batch would next have an effect, for example because a lease ends or a
    /// job is due or expires.
    pub fn next_deadline(&self) -> Option<u64> {
        self.due.by_time.first().map(|(at, _)| *at)
    }

    /// Returns when the earliest schedule of any queue must be processed, in milliseconds since
    /// 1970.
    pub fn next_schedule_due_ms(&self) -> Option<u64> {
        self.alarms().next().map(|(at, _)| at)
    }

    /// Iterates over the queues that have a pending schedule, each with the time at which its
    /// earliest schedule must be processed, earliest first.
    pub fn alarms(&self) -> impl Iterator<Item = (u64, &Name)> {
        self.alarms.by_time.iter().map(|(at, name)| (*at, name))
    }

    /// Returns whether any job has an absolute due time, so that the machine needs the wall clock.
    pub fn has_instants(&self) -> bool {
        !self.with_instants.is_empty()
    }

    /// Returns the offset of the last [`Command::SetClock`], or 0 before the first one.
    pub fn clock_offset_ms(&self) -> i64 {
        self.clock.offset_ms
    }

    /// Applies one log entry. The machine's time never decreases, even if `at` has an earlier time.
    pub fn apply(&mut self, at: LogPosition, batch: &Batch) -> Applied {
        self.now_ms = self.now_ms.max(at.t_ms);
        self.index = at.index;
        let budget =
            if self.format.has(Replay::QueueEntryBudget) { ENTRY_BUDGET } else { usize::MAX };
        let commands = batch.requests.len();
        let mut entry = Entry { applied: Applied::default(), budget, commands, spare_queues: None };
        let forgotten = self.answers.remove_expired_slices(self.now_ms);
        entry.applied.dropped.extend(forgotten.map(|answers| Dropped(Garbage::Answers(answers))));
        self.ledger.replies.advance(self.now_ms);
        self.sweep_due(&mut entry);
        for request in &batch.requests {
            let outcome = self.execute_or_replay(&request.queue, &request.command, &mut entry);
            entry.applied.outcomes.push(outcome);
        }
        entry.applied
    }

    /// Executes a command, or returns its cached reply if the request is a retry.
    fn execute_or_replay(&mut self, queue: &Name, command: &Command, entry: &mut Entry) -> Outcome {
        let Command::Once { key, command } = command else {
            return self.execute_command(queue, command, entry);
        };
        if let Err(fault) = check(command) {
            return Outcome::Invalid(fault.message);
        }
        let known = self.answers.get(self.now_ms, *key);
        let outcome = match (known, &**command) {
            (Some(Outcome::Pushed(before)), Command::Push(push)) => {
                let outcome = self.push_remaining_jobs(queue, push, before.clone(), entry);
                if outcome == Outcome::Pushed(before) {
                    // Replaying a cached reply does not extend its lifetime.
                    return outcome;
                }
                outcome
            }
            (Some(known), _) => return known,
            (None, command) => self.execute_command(queue, command, entry),
        };
        if let Some((slice, bytes)) =
            self.answers.insert_if_effective(self.now_ms, *key, command, &outcome, self.format)
        {
            self.ledger.replies.add(slice, queue, bytes);
        }
        outcome
    }

    /// Retries the jobs of a push that its first execution did not accept.
    fn push_remaining_jobs(
        &mut self,
        queue: &Name,
        push: &super::Push,
        mut before: Vec<Pushed>,
        entry: &mut Entry,
    ) -> Outcome {
        let rest =
            push.filter_jobs(|at| before.get(at).is_some_and(|pushed| !pushed.is_accepted()));
        let outcome = self.execute_command(queue, &Command::Push(rest), entry);
        let Outcome::Pushed(now) = outcome else {
            return outcome;
        };
        let left = before.iter_mut().filter(|pushed| !pushed.is_accepted());
        left.zip(now).for_each(|(pushed, now)| *pushed = now);
        Outcome::Pushed(before)
    }

    /// Processes expired leases, delays and lifetimes in all queues, about [`SWEEP_MAX`] jobs per
    /// entry.
    fn sweep_due(&mut self, entry: &mut Entry) {
        let mut left = SWEEP_MAX.get();
        if self.format.has(Replay::FairSweep) {
            // Divide the sweep limit evenly, so that a queue with more due work than fits into one
            // entry cannot starve the others.
            let due = self.due.by_time.iter().take_while(|(due, _)| *due <= self.now_ms);
            let names: Vec<Name> = due.take(left).map(|(_, name)| name.clone()).collect();
            let part = left / names.len().max(1);
            for name in &names {
                left = left.saturating_sub(self.sweep_queue(name, part, entry));
            }
        }
        while left > 0 {
            let Some((due, name)) = self.due.by_time.first().cloned() else {
                return;
            };
            if due > self.now_ms {
                return;
            }
            left = left.saturating_sub(self.sweep_queue(&name, left, entry));
        }
    }

    /// Sweeps up to `most` jobs of one queue. Returns the number of processed jobs, but at least 1.
    fn sweep_queue(&mut self, name: &Name, most: usize, entry: &mut Entry) -> usize {
        let mut done = 0;
        if let Some(queue) = self.queues.get_mut(name) {
            let mut step = Step::new(
                (self.now_ms, self.clock),
                self.format,
                &mut self.token,
                &mut entry.budget,
            );
            let before = queue.totals;
            done = queue.sweep(&mut step, most);
            entry.applied.happened.add(JobEventCounts::between(
                &before,
                &queue.totals,
                step.outlived,
            ));
            if step.woken {
                entry.applied.woken.insert(name.clone());
            }
        }
        self.update_deadlines_and_memory(name);
        done.max(1)
    }

    fn execute_command(&mut self, name: &Name, command: &Command, entry: &mut Entry) -> Outcome {
        if let Err(fault) = check(command) {
            return Outcome::Invalid(fault.message);
        }
        if let Command::SetClock { offset_ms } = command {
            self.clock.offset_ms = *offset_ms;
            self.with_instants
                .clone()
                .iter()
                .for_each(|name| self.update_deadlines_and_memory(name));
            return Outcome::Set;
        }
        if !self.queues.contains_key(name)
            && let Some(outcome) = self.handle_missing_queue(command, entry)
        {
            return outcome;
        }
        let queue = self.queues.entry(name.clone()).or_default();
        let mut step =
            Step::new((self.now_ms, self.clock), self.format, &mut self.token, &mut entry.budget);
        let before = queue.totals;
        if let Some(spare) = &mut entry.spare_queues {
            spare.remove(&(queue.used_ms, name.clone()));
        }
        let most = SWEEP_MAX.get().min(command.touches().max(*step.budget));
        queue.sweep(&mut step, most);
        queue.used_ms = step.now_ms;
        let outcome = queue.execute_command(&mut step, command);
        entry.applied.happened.add(JobEventCounts::between(&before, &queue.totals, step.outlived));
        let dropped = step.dropped.drain(..).map(|jobs| Dropped(Garbage::Jobs(Box::new(jobs))));
        entry.applied.dropped.extend(dropped);
        if step.woken {
            entry.applied.woken.insert(name.clone());
        }
        if queue.is_unused() {
            self.queues.remove(name);
        } else if let Some(spare) = &mut entry.spare_queues
            && queue.is_spare(self.now_ms)
        {
            spare.insert((queue.used_ms, name.clone()));
        }
        self.update_deadlines_and_memory(name);
        outcome
    }

    /// Returns the outcome of a command on a missing queue, or `None` if the queue must be created.
    fn handle_missing_queue(&mut self, command: &Command, entry: &mut Entry) -> Option<Outcome> {
        let outcome = outcome_for_missing_queue(command);
        let may_go_on = self.queues.len() < QUEUES_MAX
            || self.format.has(Replay::ForgetSpareQueues)
                && (outcome.is_some() || self.forget_spare_queue(entry));
        // This message may be stored in the state, so all versions must produce the same text.
        let refusal = || Outcome::LimitReached(format!("there are {QUEUES_MAX} queues already"));
        if may_go_on { outcome } else { Some(refusal()) }
    }

    /// Removes the least recently used queue that holds nothing but counters. Returns whether there
    /// was one.
    fn forget_spare_queue(&mut self, entry: &mut Entry) -> bool {
        let spare = entry.spare_queues.get_or_insert_with(|| {
            let spare = self.queues.iter().filter(|(_, queue)| queue.is_spare(self.now_ms));
            let mut spare: Vec<_> = spare.map(|(name, queue)| (queue.used_ms, name)).collect();
            if spare.len() > entry.commands {
                spare.select_nth_unstable(entry.commands);
                spare.truncate(entry.commands);
            }
            spare.into_iter().map(|(used_ms, name)| (used_ms, name.clone())).collect()
        });
        let Some((_, name)) = spare.pop_first() else { return false };
        self.ledger.update(&name, None);
        self.queues.remove(&name).is_some()
    }

    /// Updates the queue's next deadlines and its recorded memory usage.
    fn update_deadlines_and_memory(&mut self, name: &Name) {
        let queue = self.queues.get(name);
        self.ledger.update(name, queue.map(Queue::charge));
        let of_jobs = queue.and_then(|queue| queue.next_due(self.clock));
        let of_ends = queue.and_then(|queue| Some(queue.order.ends.first()?.0));
        self.due.set(name, of_jobs.into_iter().chain(of_ends).min());
        self.alarms.set(name, queue.and_then(Queue::alarm));
        if !queue.is_some_and(Queue::has_instants) {
            self.with_instants.remove(name);
        } else if !self.with_instants.contains(name) {
            self.with_instants.insert(name.clone());
        }
    }

    /// Rebuilds the indexes and other derived data, which snapshots do not contain.
    pub(super) fn rebuild(&mut self) {
        (self.due, self.alarms, self.with_instants, self.ledger) = Default::default();
        for queue in self.queues.values_mut() {
            queue.rebuild();
        }
        self.update_all_deadlines();
    }

    pub(super) fn update_all_deadlines(&mut self) {
        let names: Vec<Name> = self.queues.keys().cloned().collect();
        for name in &names {
            self.update_deadlines_and_memory(name);
        }
    }
}
