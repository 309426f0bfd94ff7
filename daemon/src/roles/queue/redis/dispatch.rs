//! One dispatcher for each queue in use: while one call of the script is in progress, the next one
//! fills. It also wakes waiting consumers, and checks the queue when a job or lease is due.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::Durability;
use dsync_core::error::Fault;
use dsync_core::name::Name;
use dsync_core::queue::redis::{COMMANDS, Kind, ScriptResult, StoredAnswers};
use dsync_core::queue::{BATCH_MAX, Command, Outcome};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::alarms::Alarms;
use super::calls::{Confirmation, average, execute_command, stores_large_replies};
use crate::roles::queue::waiting::Waiting;
use crate::store::redis::{RedisLink, Script};
use crate::task::spawn;
use crate::telemetry::Metrics;

/// Maximum number of calls in progress for one queue.
const IN_FLIGHT: usize = 2;
/// Maximum number of commands in one call. Larger batches are not faster, and delay other clients
/// of that Redis.
const CALL_COMMANDS: usize = 200;
/// Size after which no further command is added to a call.
const CALL_BYTES: usize = 512 * 1024;
/// Maximum number of commands that wait for a call of one queue.
const BACKLOG: usize = 4_096;
/// Waiting consumers check again after this time, even without a notification.
const SAFETY: Duration = Duration::from_secs(1);
/// A dispatcher ends after this time without use.
const IDLE: Duration = Duration::from_secs(10);
/// Pause after a failed check, if consumers are waiting.
const AGAIN: Duration = Duration::from_millis(200);
/// Maximum pause if none are waiting: a node may be in charge of thousands of queues while Redis is
/// down.
const AGAIN_MAX: Duration = Duration::from_secs(5);

type CommandResult = Result<(Outcome, Durability), Fault>;

struct Job {
    command: Command,
    size: usize,
    durability: Option<Durability>,
    reply: oneshot::Sender<CommandResult>,
}

impl Job {
    /// Whether it may take hundreds of calls, which other commands shall not wait for.
    fn is_long(&self) -> bool {
        dsync_core::queue::redis::is_long(&self.command)
    }
}

/// Requests to a dispatcher.
enum DispatchRequest {
    Do(Job),
    /// Another node changed the queue.
    Look,
}

/// A handle for the dispatchers of a node. Cheap to clone.
#[derive(Clone)]
pub(in crate::roles::queue) struct Dispatch {
    inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) link: RedisLink,
    pub(super) metrics: Arc<Metrics>,
    waiting: Waiting,
    pub(super) script: Script,
    queues: Mutex<HashMap<Name, mpsc::Sender<DispatchRequest>>>,
    alarms: Mutex<Alarms>,
    /// Whether consumers may wait for a queue at another node.
    shared: Box<dyn Fn(&Name) -> bool + Send + Sync>,
}

impl std::fmt::Debug for Dispatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dispatch").field("link", &self.inner.link).finish_non_exhaustive()
    }
}

impl Dispatch {
    pub(super) fn new(
        link: RedisLink,
        (waiting, metrics): (Waiting, Arc<Metrics>),
        shared: Box<dyn Fn(&Name) -> bool + Send + Sync>,
    ) -> Self {
        let script = Script::new(COMMANDS);
        let (queues, alarms) = (Mutex::default(), Mutex::default());
        let inner = Inner { link, metrics, waiting, script, queues, alarms, shared };
        Self { inner: Arc::new(inner) }
    }

    /// Executes a command, and answers when it has reached this durability.
    ///
    /// # Cancel safety
    /// If the future is dropped, the command may or may not be executed.
    pub(super) async fn submit_durably(
        &self,
        queue: &Name,
        command: Command,
        durability: Option<Durability>,
    ) -> CommandResult {
        let (reply, answer) = oneshot::channel();
        let size = command.size();
        self.ask(queue, DispatchRequest::Do(Job { command, size, durability, reply }))?;
        answer.await.unwrap_or_else(|_| Err(Fault::unknown("the command was abandoned")))
    }

    /// Checks a queue, and continues as long as it has pending leases, delays or expiring jobs.
    pub(super) fn check_deadlines(&self, queue: &Name) {
        // If the channel is full, the dispatcher checks all the time anyway.
        drop(self.ask(queue, DispatchRequest::Look));
    }

    /// Another node changed the queue: checks it if consumers wait here.
    pub(super) fn look(&self, queue: &Name) {
        let used = self.inner.queues.lock().get(queue).cloned();
        if let Some(used) = used {
            // If the channel is full, the dispatcher checks all the time anyway.
            drop(used.try_send(DispatchRequest::Look));
        }
    }

    /// The alarms that the calls have told.
    pub(super) fn alarms(&self) -> &Mutex<Alarms> {
        &self.inner.alarms
    }

    pub(super) fn link(&self) -> &RedisLink {
        &self.inner.link
    }

    fn ask(&self, queue: &Name, request: DispatchRequest) -> Result<(), Fault> {
        let mut queues = self.inner.queues.lock();
        let request = match queues.get(queue) {
            None => request,
            Some(used) => match used.try_send(request) {
                Ok(()) => return Ok(()),
                // It ended because it was idle.
                Err(mpsc::error::TrySendError::Closed(request)) => request,
                Err(mpsc::error::TrySendError::Full(_)) => {
                    return Err(too_many(queue));
                }
            },
        };
        let (sender, receiver) = mpsc::channel(BACKLOG);
        // A new channel has room.
        drop(sender.try_send(request));
        queues.insert(queue.clone(), sender);
        let task = Task::new(Arc::clone(&self.inner), queue.clone(), receiver);
        spawn(task.run());
        Ok(())
    }
}

/// The result of a call.
enum CallResult {
    /// It succeeded; `looked`: it was a check without commands.
    Done {
        done: ScriptResult,
        looked: bool,
        /// Average size of a delivered job.
        each: Option<usize>,
        /// It has stored answers that are worth freeing in time.
        kept: bool,
    },
    Failed,
}

/// The dispatcher of one queue.
struct Task {
    inner: Arc<Inner>,
    queue: Name,
    asks: mpsc::Receiver<DispatchRequest>,
    /// No more requests can arrive.
    closed: bool,
    /// Commands that wait for a durability. Only one call at a time has such commands, and the
    /// other commands do not wait for it.
    safe: Vec<Job>,
    /// When a lease, delay or lifetime ends next, according to the last call.
    due: Option<Instant>,
    looked: Instant,
    used: Instant,
    look: bool,
    /// Number of consecutive failed calls.
    failed: u32,
    /// Approximate size of a delivered job.
    each: usize,
    answers: StoredAnswers,
}

impl Task {
    fn new(inner: Arc<Inner>, queue: Name, asks: mpsc::Receiver<DispatchRequest>) -> Self {
        let now = Instant::now();
        Self {
            inner,
            queue,
            asks,
            closed: false,
            safe: Vec::new(),
            due: None,
            looked: now,
            used: now,
            look: false,
            failed: 0,
            each: 0,
            answers: StoredAnswers::default(),
        }
    }

    async fn run(mut self) {
        let mut in_flight = FuturesUnordered::new();
        let (mut writing, mut confirming) = (FuturesUnordered::new(), FuturesUnordered::new());
        loop {
            if in_flight.len() < IN_FLIGHT && !self.closed && self.look_is_due() {
                self.look = false;
                self.due = None;
                self.looked = Instant::now();
                in_flight.push(call(Arc::clone(&self.inner), self.queue.clone(), Vec::new()));
                continue;
            }
            if writing.is_empty() && confirming.is_empty() && !self.safe.is_empty() {
                let (jobs, wanted) = self.next_safe();
                writing.push(write(Arc::clone(&self.inner), self.queue.clone(), jobs, wanted));
            }
            let quiet = in_flight.is_empty() && writing.is_empty() && confirming.is_empty();
            if self.closed && quiet {
                return;
            }
            let wake = self.wake_at();
            tokio::select! {
                biased;
                Some(result) = in_flight.next(), if !in_flight.is_empty() => self.hear(result),
                Some((result, unconfirmed)) = writing.next(), if !writing.is_empty() => {
                    self.hear(result);
                    confirming.extend(unconfirmed.map(Unconfirmed::confirm));
                }
                Some(()) = confirming.next(), if !confirming.is_empty() => {}
                request = self.asks.recv(), if in_flight.len() < IN_FLIGHT && !self.closed => match request {
                    Some(request) => {
                        // A pop that came with an ack has a task of its own, and is a step behind.
                        tokio::task::yield_now().await;
                        let (long, short): (Vec<Job>, Vec<Job>) =
                            self.collect(request).into_iter().partition(Job::is_long);
                        for jobs in [short, long].into_iter().filter(|jobs| !jobs.is_empty()) {
                            self.used = Instant::now();
                            let inner = Arc::clone(&self.inner);
                            in_flight.push(call(inner, self.queue.clone(), jobs));
                        }
                    }
                    None => self.closed = true,
                },
                () = tokio::time::sleep_until(wake), if !self.closed => {
                    if quiet && self.is_idle() {
                        self.end();
                    }
                }
            }
        }
    }

    /// Accepts no more requests. Later ones start a new dispatcher.
    fn end(&mut self) {
        let mut queues = self.inner.queues.lock();
        self.asks.close();
        queues.remove(&self.queue);
    }

    fn is_awaited(&self) -> bool {
        self.inner.waiting.is_awaited(&self.queue)
    }

    fn look_is_due(&self) -> bool {
        let now = Instant::now();
        let safety = self.is_awaited() && now >= self.looked + SAFETY;
        self.look || safety || self.due.is_some_and(|due| due <= now)
    }

    fn wake_at(&self) -> Instant {
        let awaited = self.is_awaited().then(|| self.looked + SAFETY);
        let next = self.due.into_iter().chain(awaited).min().unwrap_or(self.used + IDLE);
        // Leave a pause, so that requests that are due are handled first.
        next.max(Instant::now() + Duration::from_millis(1))
    }

    /// Whether the queue is unused and nothing is pending.
    fn is_idle(&self) -> bool {
        self.used.elapsed() >= IDLE && self.due.is_none() && !self.look && !self.is_awaited()
    }

    /// The waiting commands, as many as fit into one call: pushes before pops. Those with a
    /// durability go to [`Self::safe`].
    fn collect(&mut self, first: DispatchRequest) -> Vec<Job> {
        let mut jobs = Vec::new();
        let (mut bytes, mut items) = (0, 0);
        let mut next = Some(first);
        while let Some(request) = next.take() {
            match request {
                DispatchRequest::Look => self.look = true,
                DispatchRequest::Do(job) if job.durability.is_some() => self.keep_safe(job),
                DispatchRequest::Do(job) => {
                    let touches = job.command.touches();
                    let gives = Kind::of(&job.command) == Kind::Pop;
                    bytes += job.size + if gives { touches.saturating_mul(self.each) } else { 0 };
                    items = touches.saturating_add(items);
                    jobs.push(job);
                }
            }
            if jobs.len() < CALL_COMMANDS && bytes < CALL_BYTES && items < BATCH_MAX {
                next = self.asks.try_recv().ok();
            }
        }
        jobs.sort_by_key(|job| Kind::of(&job.command));
        jobs
    }

    fn keep_safe(&mut self, job: Job) {
        self.used = Instant::now();
        if self.safe.len() < BACKLOG {
            self.safe.push(job);
        } else {
            drop(job.reply.send(Err(too_many(&self.queue))));
        }
    }

    /// The commands that wait for the same durability as the first one, as many as fit into one
    /// call.
    fn next_safe(&mut self) -> (Vec<Job>, Durability) {
        let first = self.safe.first().and_then(|job| job.durability);
        let (mut count, mut items, mut bytes) = (0, 0, 0);
        let fits = |job: &mut Job| {
            let room = count < CALL_COMMANDS && items < BATCH_MAX && bytes < CALL_BYTES;
            let fits = room && job.durability == first;
            if fits {
                count += 1;
                items = job.command.touches().saturating_add(items);
                bytes += job.size;
            }
            fits
        };
        (self.safe.extract_if(.., fits).collect(), first.unwrap_or(Durability::Memory))
    }

    fn hear(&mut self, result: CallResult) {
        let CallResult::Done { done, looked, each, kept } = result else {
            let longer = AGAIN.saturating_mul(1 << self.failed.min(8)).min(AGAIN_MAX);
            self.failed = self.failed.saturating_add(1);
            self.due = Some(Instant::now() + if self.is_awaited() { AGAIN } else { longer });
            return;
        };
        self.failed = 0;
        if let Some(at_ms) = done.alarm_ms {
            self.inner.alarms.lock().hear(&self.queue, at_ms);
        }
        self.each = each.unwrap_or(self.each);
        self.inner.metrics.happened(&done.happened);
        let frees = self.answers.next_check_ms(&done, looked, kept);
        let next = done.next_due_ms.into_iter().chain(frees).min();
        self.due = next.map(|ms| Instant::now() + Duration::from_millis(ms.max(1)));
        if done.ready > 0 && (done.woken || looked) {
            let ready = usize::try_from(done.ready).unwrap_or(usize::MAX);
            self.inner.waiting.wake(&self.queue, ready);
        }
        if done.woken && (self.inner.shared)(&self.queue) {
            self.inner.link.tell(self.queue.as_str());
        }
    }
}

/// Calls the script with these commands and answers each of them. Returns the result of the call.
async fn call(inner: Arc<Inner>, queue: Name, jobs: Vec<Job>) -> CallResult {
    let looked = jobs.is_empty();
    let (commands, replies) = split(jobs);
    match execute_command(&inner, &queue, &commands, None).await {
        Ok((mut done, _)) => {
            let outcomes: Vec<Outcome> = done.outcomes.drain(..).collect();
            let each = average(&outcomes);
            tell(replies, answers(&inner, &commands, outcomes, done.full), inner.link.plain());
            CallResult::Done {
                done,
                looked,
                each,
                kept: stores_large_replies(&commands, each.is_some()),
            }
        }
        Err(fault) => refuse(replies, &fault),
    }
}

/// Executed commands that are answered when they have reached their durability.
struct Unconfirmed {
    inner: Arc<Inner>,
    written: Confirmation,
    outcomes: Vec<Result<Outcome, Fault>>,
    replies: Replies,
}

impl Unconfirmed {
    async fn confirm(self) {
        let reached = self.written.reached().await.unwrap_or_else(|| self.inner.link.plain());
        tell(self.replies, self.outcomes, reached);
    }
}

/// Calls the script with commands that must reach this durability. Its information about the queue
/// is used immediately.
async fn write(
    inner: Arc<Inner>,
    queue: Name,
    jobs: Vec<Job>,
    wanted: Durability,
) -> (CallResult, Option<Unconfirmed>) {
    let (commands, replies) = split(jobs);
    match execute_command(&inner, &queue, &commands, Some(wanted)).await {
        Ok((mut done, written)) => {
            let outcomes = std::mem::take(&mut done.outcomes);
            let outcomes = answers(&inner, &commands, outcomes, done.full);
            let unconfirmed = Unconfirmed { inner, written, outcomes, replies };
            (
                CallResult::Done {
                    done,
                    looked: false,
                    each: None,
                    kept: stores_large_replies(&commands, false),
                },
                Some(unconfirmed),
            )
        }
        Err(fault) => (refuse(replies, &fault), None),
    }
}

type Replies = Vec<oneshot::Sender<CommandResult>>;

fn split(jobs: Vec<Job>) -> (Vec<Command>, Replies) {
    jobs.into_iter().map(|job| (job.command, job.reply)).unzip()
}

/// The answer for each command. If Redis is full, pushes are refused.
fn answers(
    inner: &Inner,
    commands: &[Command],
    outcomes: Vec<Outcome>,
    full: bool,
) -> Vec<Result<Outcome, Fault>> {
    let answer = |(command, outcome)| {
        let refused = matches!(outcome, Outcome::LimitReached(_));
        if full && refused && Kind::of(command) == Kind::Push {
            Err(inner.link.out_of_memory())
        } else {
            Ok(outcome)
        }
    };
    commands.iter().zip(outcomes).map(answer).collect()
}

/// If the caller is gone, it repeats the command or its lease ends, so nothing is lost.
fn tell(replies: Replies, outcomes: Vec<Result<Outcome, Fault>>, reached: Durability) {
    for (reply, outcome) in replies.into_iter().zip(outcomes) {
        drop(reply.send(outcome.map(|outcome| (outcome, reached))));
    }
}

fn refuse(replies: Replies, fault: &Fault) -> CallResult {
    for reply in replies {
        drop(reply.send(Err(fault.clone())));
    }
    CallResult::Failed
}

fn too_many(queue: &Name) -> Fault {
    let text = format!(
        "{BACKLOG} commands for queue {queue} are already waiting for Redis; this one was refused"
    );
    Fault::unavailable(text)
}
