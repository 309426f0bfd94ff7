//! Runs a dispatcher for each queue in use. It batches commands while a script call is in flight,
//! wakes waiting consumers, and checks the queue when a job or lease is due.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::Durability;
use dsync_core::collections::priority_queue::Priority;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::redis::{COMMANDS, Kind, ScriptResult, StoredAnswers};
use dsync_core::queue::{Command, Outcome};
use dsync_core::time::ExponentialBackoff;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

use super::alarms::Alarms;
use super::backlog::{BACKLOG, Backlog, CommandResult, Job, Timing, Window, backlog_full_fault};
use super::calls::{Confirmation, average_job_size, execute_command, stores_large_replies};
use super::clocks::Clocks;
use crate::roles::queue::waiting::Waiting;
use crate::store::redis::{RedisLink, Script};
use crate::task::spawn;
use crate::telemetry::Metrics;

/// Maximum number of calls in progress for one queue.
const IN_FLIGHT: usize = 2;
/// Interval at which a queue with waiting consumers is checked even without a notification.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A dispatcher ends after this time without use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed check, if consumers are waiting.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum pause after a failed check if no consumers are waiting. A node may own thousands of
/// queues while Redis is down.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// A batch of commands that is ready to be sent, with its permit from the [`Window`], which limits
/// the bytes in flight to Redis.
type Admitted = (Vec<Job>, Option<OwnedSemaphorePermit>);

/// Requests to a dispatcher.
enum DispatchRequest {
    Do(Job),
    /// Asks the dispatcher to check its queue in Redis, for example because another node has
    /// changed it.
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
    pub(super) clocks: Clocks,
    queues: Mutex<HashMap<Name, mpsc::Sender<DispatchRequest>>>,
    alarms: Mutex<Alarms>,
    window: Window,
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
        waiting: Waiting,
        metrics: Arc<Metrics>,
        shared: Box<dyn Fn(&Name) -> bool + Send + Sync>,
    ) -> Self {
        let script = Script::new(&COMMANDS);
        let (queues, alarms) = (Mutex::default(), Mutex::default());
        let window = Window::new(link.is_cluster());
        let clocks = Clocks::new(link.is_cluster());
        let inner =
            Inner { link, metrics, waiting, script, clocks, queues, alarms, window, shared };
        Self { inner: Arc::new(inner) }
    }

    /// Executes a command, and answers when it has reached this durability.
    ///
    /// # Cancel safety
    /// If the future is dropped, the command may or may not be executed.
    pub(super) async fn execute(
        &self,
        queue: &Name,
        command: Command,
        durability: Option<Durability>,
        timing: Timing,
    ) -> CommandResult {
        let (reply, answer) = oneshot::channel();
        let size = command.size();
        let job = Job { command, size, durability, timing, reply };
        self.send_request(queue, DispatchRequest::Do(job))?;
        answer.await.unwrap_or_else(|_| {
            Err(CausedFault::unknown(
                "the task that sends commands to Redis stopped without a reply",
            ))
        })
    }

    /// Asks the queue's dispatcher to check the queue. The dispatcher keeps checking while the
    /// queue has pending leases, delays or expiring jobs.
    pub(super) fn check_deadlines(&self, queue: &Name) {
        // Ignore a full channel, because a dispatcher that busy checks its queue with every call
        // anyway.
        drop(self.send_request(queue, DispatchRequest::Look));
    }

    /// Checks a queue that another node has changed, if this node has a dispatcher for it.
    pub(super) fn check_if_active(&self, queue: &Name) {
        let used = self.inner.queues.lock().get(queue).cloned();
        if let Some(used) = used {
            // Ignore a full channel, because a dispatcher that busy checks its queue with every
            // call anyway.
            drop(used.try_send(DispatchRequest::Look));
        }
    }

    /// Returns the times at which schedules are next due, as script calls have reported them.
    pub(super) fn alarms(&self) -> &Mutex<Alarms> {
        &self.inner.alarms
    }

    pub(super) fn link(&self) -> &RedisLink {
        &self.inner.link
    }

    fn send_request(&self, queue: &Name, request: DispatchRequest) -> Result<(), CausedFault> {
        let mut queues = self.inner.queues.lock();
        let request = match queues.get(queue) {
            None => request,
            Some(used) => match used.try_send(request) {
                Ok(()) => return Ok(()),
                // The dispatcher has exited because it was idle.
                Err(mpsc::error::TrySendError::Closed(request)) => request,
                Err(mpsc::error::TrySendError::Full(_)) => {
                    return Err(backlog_full_fault(queue));
                }
            },
        };
        let (sender, receiver) = mpsc::channel(BACKLOG);
        // Sending cannot fail for lack of capacity, because the channel is new.
        drop(sender.try_send(request));
        queues.insert(queue.clone(), sender);
        let task = Task::new(Arc::clone(&self.inner), queue.clone(), receiver);
        spawn(task.run());
        Ok(())
    }
}

/// The result of one call of the queue's Lua script.
enum CallResult {
    /// The call succeeded. `looked` is true if it carried no commands, and only checked the queue
    /// for jobs that are ready or due.
    Done {
        done: ScriptResult,
        looked: bool,
        /// Average size of a delivered job.
        each: Option<usize>,
        /// Whether the call stored replies for retries that are large enough to be worth freeing as
        /// soon as they expire.
        kept: bool,
    },
    Failed,
}

/// The dispatcher of one queue.
struct Task {
    inner: Arc<Inner>,
    queue: Name,
    asks: mpsc::Receiver<DispatchRequest>,
    /// Whether the request channel is closed, so that no more requests can arrive.
    closed: bool,
    plain: Backlog,
    /// The commands that require a durability level. Only one script call at a time contains such
    /// commands, and other commands do not wait for that call.
    safe: Backlog,
    /// When a lease, delay or lifetime ends next, according to the last call.
    due: Option<Instant>,
    looked: Instant,
    used: Instant,
    look: bool,
    /// The pause after a failed call if no consumers are waiting.
    backoff: ExponentialBackoff,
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
            plain: Backlog::default(),
            safe: Backlog::default(),
            due: None,
            looked: now,
            used: now,
            look: false,
            backoff: ExponentialBackoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX),
            each: 0,
            answers: StoredAnswers::default(),
        }
    }

    async fn run(mut self) {
        let mut in_flight = FuturesUnordered::new();
        let (mut writing, mut confirming) = (FuturesUnordered::new(), FuturesUnordered::new());
        // At most one batch waits for a permit from the `Window`. Lease renewals and small releases
        // overtake it.
        let mut held = FuturesUnordered::new();
        loop {
            if in_flight.len() < IN_FLIGHT && !self.closed && self.is_check_due() {
                self.look = false;
                self.due = None;
                self.looked = Instant::now();
                in_flight.push(self.call_script_with_permit((Vec::new(), None)));
                continue;
            }
            let least = if held.is_empty() { Priority::Work } else { Priority::Release };
            if in_flight.len() < IN_FLIGHT && self.plain.has_pending(least) {
                let (ready, waits) = self.take_next_redis_calls(least);
                in_flight.extend(
                    ready.into_iter().map(|admitted| self.call_script_with_permit(admitted)),
                );
                held.extend(waits);
                continue;
            }
            if writing.is_empty() && confirming.is_empty() && self.safe.has_pending(Priority::Work)
            {
                let jobs = self.safe.take_batch(Priority::Work, 0);
                writing.push(call_script_durably(
                    Arc::clone(&self.inner),
                    self.queue.clone(),
                    jobs,
                ));
            }
            let quiet = in_flight.len() + held.len() + writing.len() + confirming.len() == 0;
            if self.closed && quiet {
                return;
            }
            let wake = self.next_wakeup_time();
            tokio::select! {
                biased;
                Some(result) = in_flight.next(), if !in_flight.is_empty() => self.handle_result(result),
                Some(admitted) = held.next(), if !held.is_empty() => in_flight.push(self.call_script_with_permit(admitted)),
                Some((result, unconfirmed)) = writing.next(), if !writing.is_empty() => {
                    self.handle_result(result);
                    confirming.extend(unconfirmed.map(Unconfirmed::confirm));
                }
                Some(()) = confirming.next(), if !confirming.is_empty() => {}
                request = self.asks.recv(), if !self.closed => match request {
                    Some(request) => {
                        self.accept_request(request);
                        // Yield, so that a pop sent with an ack can catch up: it runs in its own
                        // task.
                        tokio::task::yield_now().await;
                        self.drain_requests();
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

    fn call_script_with_permit(
        &self,
        (jobs, permit): Admitted,
    ) -> impl Future<Output = CallResult> + use<> {
        call_script_and_reply(Arc::clone(&self.inner), self.queue.clone(), jobs)
            .inspect(|_| drop(permit))
    }

    /// Takes the next batch of commands. Returns the calls that can be sent now, and a future for
    /// the commands that must wait for [`Window`] capacity.
    fn take_next_redis_calls(
        &mut self,
        least: Priority,
    ) -> (Vec<Admitted>, Option<BoxFuture<'static, Admitted>>) {
        let jobs = self.plain.take_batch(least, self.each);
        let (long, short): (Vec<Job>, Vec<Job>) =
            jobs.into_iter().partition(Job::may_need_many_calls);
        let mut ready = Vec::new();
        let mut waits = None;
        if let Some(permit) = self.inner.window.try_admit(&short) {
            ready.push((short, Some(permit)));
        } else {
            let (work, urgent): (Vec<Job>, Vec<Job>) =
                short.into_iter().partition(Job::needs_window_permit);
            ready.push((urgent, None));
            waits = Some(self.inner.window.admit(&work).map(|permit| (work, permit)).boxed());
        }
        ready.push((long, None));
        ready.retain(|(jobs, _)| !jobs.is_empty());
        (ready, waits)
    }

    /// Closes the request channel. A later request for this queue starts a new dispatcher.
    fn end(&mut self) {
        let mut queues = self.inner.queues.lock();
        self.asks.close();
        queues.remove(&self.queue);
    }

    fn has_waiting_consumers(&self) -> bool {
        self.inner.waiting.has_waiting_consumers(&self.queue)
    }

    fn is_check_due(&self) -> bool {
        let now = Instant::now();
        let safety = self.has_waiting_consumers() && now >= self.looked + RECHECK_INTERVAL;
        self.look || safety || self.due.is_some_and(|due| due <= now)
    }

    fn next_wakeup_time(&self) -> Instant {
        let awaited = self.has_waiting_consumers().then(|| self.looked + RECHECK_INTERVAL);
        let next = self.due.into_iter().chain(awaited).min().unwrap_or(self.used + IDLE_TIMEOUT);
        // Sleep for at least a millisecond, so that pending requests are handled first.
        next.max(Instant::now() + Duration::from_millis(1))
    }

    /// Returns whether the queue is unused and nothing is pending.
    fn is_idle(&self) -> bool {
        self.used.elapsed() >= IDLE_TIMEOUT
            && self.due.is_none()
            && !self.look
            && !self.has_waiting_consumers()
    }

    fn accept_request(&mut self, request: DispatchRequest) {
        let DispatchRequest::Do(job) = request else {
            self.look = true;
            return;
        };
        self.used = Instant::now();
        let backlog = if job.durability.is_some() { &mut self.safe } else { &mut self.plain };
        backlog.add(&self.queue, job);
    }

    fn drain_requests(&mut self) {
        while let Ok(request) = self.asks.try_recv() {
            self.accept_request(request);
        }
    }

    fn handle_result(&mut self, result: CallResult) {
        let CallResult::Done { done, looked, each, kept } = result else {
            let longer = self.backoff.advance();
            self.due = Some(
                Instant::now() + if self.has_waiting_consumers() { RETRY_PAUSE } else { longer },
            );
            return;
        };
        self.backoff.reset();
        if let Some(at_ms) = done.alarm_ms {
            self.inner.alarms.lock().record(&self.queue, at_ms);
        }
        self.each = each.unwrap_or(self.each);
        self.inner.metrics.record_store_job_events(&done.happened);
        let frees = self.answers.next_check_ms(&done, looked, kept);
        let next = done.next_due_ms.into_iter().chain(frees).min();
        self.due = next.map(|ms| Instant::now() + Duration::from_millis(ms.max(1)));
        if done.ready > 0 && (done.woken || looked) {
            let ready = usize::try_from(done.ready).unwrap_or(usize::MAX);
            self.inner.waiting.wake(&self.queue, ready);
        }
        if done.woken && (self.inner.shared)(&self.queue) {
            self.inner.link.publish_queue_change(self.queue.as_str());
        }
    }
}

/// Calls the script with these commands and answers each of them. Returns the result of the call.
async fn call_script_and_reply(inner: Arc<Inner>, queue: Name, jobs: Vec<Job>) -> CallResult {
    let looked = jobs.is_empty();
    let (commands, replies, timing) = split_commands_and_reply_channels(jobs);
    match execute_command(&inner, &queue, &commands, timing, None).await {
        Ok((mut done, _)) => {
            let outcomes: Vec<Outcome> = std::mem::take(&mut done.outcomes);
            let each = average_job_size(&outcomes);
            send_replies(
                replies,
                build_answers(&inner, &commands, outcomes, done.full),
                inner.link.unconfirmed_durability(),
            );
            CallResult::Done {
                done,
                looked,
                each,
                kept: stores_large_replies(&commands, each.is_some()),
            }
        }
        Err(fault) => send_error(replies, &fault),
    }
}

/// Executed commands that are answered when they have reached their durability.
struct Unconfirmed {
    inner: Arc<Inner>,
    written: Confirmation,
    outcomes: Vec<Result<Outcome, CausedFault>>,
    replies: Replies,
}

impl Unconfirmed {
    async fn confirm(self) {
        let reached = self
            .written
            .wait_for_durability()
            .await
            .unwrap_or_else(|| self.inner.link.unconfirmed_durability());
        send_replies(self.replies, self.outcomes, reached);
    }
}

/// Calls the script with commands that all require the same durability. Returns the queue's state
/// immediately, and the replies that must wait until that durability is reached.
async fn call_script_durably(
    inner: Arc<Inner>,
    queue: Name,
    jobs: Vec<Job>,
) -> (CallResult, Option<Unconfirmed>) {
    let wanted = jobs.first().and_then(|job| job.durability);
    let (commands, replies, timing) = split_commands_and_reply_channels(jobs);
    match execute_command(&inner, &queue, &commands, timing, wanted).await {
        Ok((mut done, written)) => {
            let outcomes = std::mem::take(&mut done.outcomes);
            let outcomes = build_answers(&inner, &commands, outcomes, done.full);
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
        Err(fault) => (send_error(replies, &fault), None),
    }
}

type Replies = Vec<oneshot::Sender<CommandResult>>;

/// Fails expired commands, and returns the remaining commands with their reply channels and limits.
fn split_commands_and_reply_channels(jobs: Vec<Job>) -> (Vec<Command>, Replies, Timing) {
    let now = Instant::now();
    let timely: Vec<Job> = jobs.into_iter().filter_map(|job| job.reject_if_expired(now)).collect();
    let timing = Timing::earliest(&timely);
    let (commands, replies) = timely.into_iter().map(|job| (job.command, job.reply)).unzip();
    (commands, replies, timing)
}

/// Returns the answer to each command. If Redis is full, refused pushes get an out-of-memory error.
fn build_answers(
    inner: &Inner,
    commands: &[Command],
    outcomes: Vec<Outcome>,
    full: bool,
) -> Vec<Result<Outcome, CausedFault>> {
    let answer = |(command, outcome)| {
        let refused = matches!(outcome, Outcome::LimitReached(_));
        if full && refused && Kind::of(command) == Kind::Push {
            Err(inner.link.out_of_memory_fault())
        } else {
            Ok(outcome)
        }
    };
    commands.iter().zip(outcomes).map(answer).collect()
}

/// Sends each outcome to its caller. A caller that has gone will retry, or its lease will expire.
fn send_replies(
    replies: Replies,
    outcomes: Vec<Result<Outcome, CausedFault>>,
    reached: Durability,
) {
    for (reply, outcome) in replies.into_iter().zip(outcomes) {
        drop(reply.send(outcome.map(|outcome| (outcome, reached))));
    }
}

fn send_error(replies: Replies, fault: &CausedFault) -> CallResult {
    for reply in replies {
        drop(reply.send(Err(fault.clone())));
    }
    CallResult::Failed
}
