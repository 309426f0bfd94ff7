//! The queue machine, which executes batches of commands.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::command::check;
use super::reply_cache::{ReplyCache, Slice};
use super::state::{JobNo, Queue};
use super::{Command, JobEventCounts, NewJob, Outcome, Pushed, QUEUES_MAX, SWEEP_MAX, WITH_ONCE};
use crate::format::Format;
use crate::lock::LogPosition;
use crate::name::Name;
use crate::unique_numbers::Origin;

/// A command for a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The queue.
    pub queue: Name,
    /// The command.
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
    /// Queues with jobs for waiting pops.
    pub woken: BTreeSet<Name>,
    /// Statistics of the jobs.
    pub happened: JobEventCounts,
    /// Removed data. Freeing the memory of a million jobs takes a while, so drop this where nobody
    /// waits.
    pub dropped: Vec<Dropped>,
}

/// Removed data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dropped(Garbage);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Garbage {
    Jobs(Box<Queue>),
    Answers(Slice),
}

impl Dropped {
    /// How many jobs or answers.
    pub fn records(&self) -> usize {
        match &self.0 {
            Garbage::Jobs(queue) => queue.jobs.len(),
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
    /// The last token over all queues, so that a queue that is deleted and created again does not
    /// reuse tokens.
    pub(super) token: u64,
    /// When each queue has work to do without a command.
    pub(super) due: BTreeSet<(u64, Name)>,
    /// The time of each queue in `due`.
    pub(super) due_of: BTreeMap<Name, u64>,
    /// Recent answers. Since format 2.
    pub(super) answers: ReplyCache,
    /// The active format, which determines the rules.
    pub(super) format: Format,
}

/// The context for executing a command on a queue.
pub(super) struct Step<'a> {
    pub(super) now_ms: u64,
    pub(super) token: &'a mut u64,
    /// Set if waiting pops may get jobs.
    pub(super) woken: bool,
    /// Jobs that returned to the head, and must be put in order.
    pub(super) heads: Vec<JobNo>,
    /// Removed data.
    pub(super) dropped: Vec<Queue>,
    /// Number of jobs that moved to the dead letters because their time to live expired.
    pub(super) outlived: u64,
    /// The active format.
    pub(super) format: Format,
}

impl QueueMachine {
    /// A machine without queues, with the rules of the latest format.
    pub fn new() -> Self {
        Self::default()
    }

    /// The active format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Activates a format.
    pub fn set_format(&mut self, format: Format) {
        self.format = format;
    }

    /// Continues the tokens above the base of the origin. Repeating this changes nothing.
    pub fn begin(&mut self, origin: Origin) {
        self.token = self.token.max(origin.base);
    }

    /// Number of jobs in all queues, with the dead letters.
    pub fn jobs(&self) -> usize {
        self.queues.values().map(|queue| queue.jobs.len()).sum()
    }

    /// Time of the last entry.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub(super) fn queue(&self, name: &Name) -> Option<&Queue> {
        self.queues.get(name)
    }

    /// Index of the last entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Approximate size of its snapshot.
    pub fn weight(&self) -> u64 {
        let of = |queue: &Queue| {
            let known = queue.jobs.len() * 150 + queue.done.len() * 40 + queue.pops.len() * 50;
            queue.order.bytes().saturating_add(u64::try_from(known).unwrap_or(u64::MAX))
        };
        self.queues.values().map(of).fold(0, u64::saturating_add)
    }

    /// When an empty batch would have an effect: a lease ends, or a job is due or expires.
    pub fn next_deadline(&self) -> Option<u64> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Applies one log entry. Time never goes backwards, whatever `at` says.
    pub fn apply(&mut self, at: LogPosition, batch: &Batch) -> Applied {
        self.now_ms = self.now_ms.max(at.t_ms);
        self.index = at.index;
        let mut applied = Applied::default();
        let forgotten = self.answers.forget(self.now_ms);
        applied.dropped.extend(forgotten.map(|answers| Dropped(Garbage::Answers(answers))));
        self.sweep_due(&mut applied);
        for request in &batch.requests {
            let outcome = self.answer(&request.queue, &request.command, &mut applied);
            applied.outcomes.push(outcome);
        }
        applied
    }

    /// The stored answer if the request was made before, or else the outcome.
    fn answer(&mut self, queue: &Name, command: &Command, applied: &mut Applied) -> Outcome {
        let Command::Once { key, command } = command else {
            return self.execute_command(queue, command, applied);
        };
        if let Err(fault) = check(command) {
            return Outcome::Invalid(fault.message);
        }
        let known = self.answers.get(self.now_ms, *key);
        let outcome = match (known, &**command) {
            (Some(Outcome::Pushed(before)), Command::Push { jobs }) => {
                let outcome = self.push_the_rest(queue, jobs, before.clone(), applied);
                if outcome == Outcome::Pushed(before) {
                    // A stored reply expires on schedule, however often it is repeated.
                    return outcome;
                }
                outcome
            }
            (Some(known), _) => return known,
            (None, command) => self.execute_command(queue, command, applied),
        };
        self.answers.keep(self.now_ms, *key, &outcome, self.format);
        outcome
    }

    /// Pushes the jobs again that were not created by the first execution of the same request.
    fn push_the_rest(
        &mut self,
        queue: &Name,
        jobs: &[NewJob],
        mut before: Vec<Pushed>,
        applied: &mut Applied,
    ) -> Outcome {
        let is_left = |(_, pushed): &(&NewJob, &Pushed)| **pushed != Pushed::Created;
        let rest = jobs.iter().zip(&before).filter(is_left).map(|(job, _)| job.clone()).collect();
        let outcome = self.execute_command(queue, &Command::Push { jobs: rest }, applied);
        let Outcome::Pushed(now) = outcome else { return outcome };
        let left = before.iter_mut().filter(|pushed| **pushed != Pushed::Created);
        left.zip(now).for_each(|(pushed, now)| *pushed = now);
        Outcome::Pushed(before)
    }

    /// Processes expired leases, delays and lifetimes in all queues, about [`SWEEP_MAX`] jobs per
    /// entry.
    fn sweep_due(&mut self, applied: &mut Applied) {
        let mut left = SWEEP_MAX.get();
        if self.format >= WITH_ONCE {
            // Each queue gets its share, even if another one has more to do than fits into an
            // entry.
            let due = self.due.iter().take_while(|(due, _)| *due <= self.now_ms);
            let names: Vec<Name> = due.take(left).map(|(_, name)| name.clone()).collect();
            let part = left / names.len().max(1);
            for name in &names {
                left = left.saturating_sub(self.sweep_one(name, part, applied));
            }
        }
        while left > 0 {
            let Some((due, name)) = self.due.first().cloned() else { return };
            if due > self.now_ms {
                return;
            }
            left = left.saturating_sub(self.sweep_one(&name, left, applied));
        }
    }

    /// The same for one queue. Returns the number of processed jobs, at least 1.
    fn sweep_one(&mut self, name: &Name, most: usize, applied: &mut Applied) -> usize {
        let mut done = 0;
        if let Some(queue) = self.queues.get_mut(name) {
            let mut step = Step {
                now_ms: self.now_ms,
                token: &mut self.token,
                woken: false,
                heads: Vec::new(),
                dropped: Vec::new(),
                outlived: 0,
                format: self.format,
            };
            let before = queue.totals;
            done = queue.sweep(&mut step, most);
            applied.happened.add(JobEventCounts::between(&before, &queue.totals, step.outlived));
            if step.woken {
                applied.woken.insert(name.clone());
            }
        }
        self.reschedule(name);
        done.max(1)
    }

    fn execute_command(
        &mut self,
        name: &Name,
        command: &Command,
        applied: &mut Applied,
    ) -> Outcome {
        if let Err(fault) = check(command) {
            return Outcome::Invalid(fault.message);
        }
        if !self.queues.contains_key(name) {
            if self.queues.len() >= QUEUES_MAX {
                // May be remembered in the state: nodes of two versions must write the same.
                return Outcome::LimitReached(format!("there are {QUEUES_MAX} queues already"));
            }
            if let Some(outcome) = of_no_queue(command) {
                return outcome;
            }
        }
        let queue = self.queues.entry(name.clone()).or_default();
        let mut step = Step {
            now_ms: self.now_ms,
            token: &mut self.token,
            woken: false,
            heads: Vec::new(),
            dropped: Vec::new(),
            outlived: 0,
            format: self.format,
        };
        let before = queue.totals;
        queue.sweep(&mut step, SWEEP_MAX.get());
        queue.used_ms = step.now_ms;
        let outcome = queue.execute_command(&mut step, command);
        applied.happened.add(JobEventCounts::between(&before, &queue.totals, step.outlived));
        let dropped = step.dropped.drain(..).map(|jobs| Dropped(Garbage::Jobs(Box::new(jobs))));
        applied.dropped.extend(dropped);
        if step.woken {
            applied.woken.insert(name.clone());
        }
        if queue.is_unused() {
            self.queues.remove(name);
        }
        self.reschedule(name);
        outcome
    }

    /// Updates when a queue has work to do next.
    fn reschedule(&mut self, name: &Name) {
        let next = self.queues.get(name).and_then(Queue::next_due);
        let before = self.due_of.get(name).copied();
        if before == next {
            return;
        }
        if let Some(before) = before {
            self.due.remove(&(before, name.clone()));
            self.due_of.remove(name);
        }
        if let Some(next) = next {
            self.due.insert((next, name.clone()));
            self.due_of.insert(name.clone(), next);
        }
    }

    /// Restores the data that is not stored.
    pub(super) fn rebuild(&mut self) {
        self.due.clear();
        self.due_of.clear();
        for queue in self.queues.values_mut() {
            queue.rebuild();
        }
        let names: Vec<Name> = self.queues.keys().cloned().collect();
        for name in &names {
            self.reschedule(name);
        }
    }
}

/// The outcome of a command on a missing queue, if the queue need not be created.
fn of_no_queue(command: &Command) -> Option<Outcome> {
    match command {
        Command::Push { .. } | Command::Pause { .. } | Command::Limit { .. } => None,
        Command::Pop { .. } => Some(Outcome::Popped(super::Popped::default())),
        Command::Ack { receipts }
        | Command::Nack { receipts, .. }
        | Command::Reject { receipts, .. }
        | Command::Release { receipts }
        | Command::Extend { receipts, .. } => {
            Some(Outcome::Settled(vec![super::Settled::Stale; receipts.len()]))
        }
        Command::Resume => Some(Outcome::Set),
        Command::Purge
        | Command::Delete
        | Command::Redrive { .. }
        | Command::PurgeDead { .. }
        | Command::GiveBack { .. } => Some(Outcome::Moved(0)),
        Command::Once { command, .. } => of_no_queue(command),
    }
}

impl Queue {
    fn execute_command(&mut self, step: &mut Step<'_>, command: &Command) -> Outcome {
        match command {
            Command::Push { jobs } => Outcome::Pushed(self.push(step, jobs)),
            Command::Pop { request, max, lease_ms, ack, consumer } => {
                let options = super::pop::PopOptions {
                    request: *request,
                    max: *max,
                    lease_ms: *lease_ms,
                    ack: *ack,
                    consumer,
                };
                Outcome::Popped(self.pop(step, &options))
            }
            Command::Ack { receipts } => self.settle(step, receipts, Self::ack),
            Command::Nack { receipts, delay_ms, error } => {
                self.settle(step, receipts, |queue, step, r| queue.nack(step, r, *delay_ms, error))
            }
            Command::Reject { receipts, error } => {
                self.settle(step, receipts, |queue, step, r| queue.reject(step, r, error))
            }
            Command::Release { receipts } => self.settle(step, receipts, Self::release),
            Command::Extend { receipts, lease_ms } => {
                self.settle(step, receipts, |queue, step, r| queue.extend(step, r, *lease_ms))
            }
            Command::Pause { reason } => {
                self.paused = Some(reason.clone());
                Outcome::Set
            }
            Command::Resume => {
                step.woken |= self.paused.take().is_some();
                Outcome::Set
            }
            Command::Limit { limits } => {
                step.woken = true;
                self.limits = limits.clone();
                Outcome::Set
            }
            Command::Purge => Outcome::Moved(self.purge(step)),
            Command::Delete => {
                let gone = std::mem::take(self);
                let jobs = gone.jobs.len();
                step.dropped.push(gone);
                Outcome::Moved(u64::try_from(jobs).unwrap_or(u64::MAX))
            }
            Command::Redrive { ids, max } => Outcome::Moved(self.redrive(step, ids, *max)),
            Command::PurgeDead { ids, max } => Outcome::Moved(self.purge_dead(ids, *max)),
            Command::GiveBack { request } => Outcome::Moved(self.give_back(step, *request)),
            Command::Once { command, .. } => self.execute_command(step, command),
        }
    }

    /// Whether the queue is empty, and has no data that later commands need.
    fn is_unused(&self) -> bool {
        self.jobs.is_empty()
            && self.done.is_empty()
            && self.pops.is_empty()
            && self.paused.is_none()
            && self.limits == super::Limits::default()
            && self.totals == super::Totals::default()
    }
}
