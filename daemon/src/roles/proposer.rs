//! Batches requests into log entries: while one entry is being replicated, the next one fills. Used
//! by every role whose machine takes batches.
//!
//! An entry costs one sync on the disks of a majority, whatever its size, so all waiting requests
//! share that cost. No timer collects requests: while the disk is idle, a request is proposed
//! immediately. Only requests that [may be delayed](Batched::can_delay), such as keep-alives, wait
//! briefly to be batched. The log cannot refuse a single request of an entry, so each is checked
//! before it is added. If more requests are waiting than fit into one entry, [`Lanes`] decides
//! which go first.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::collections::priority_queue::{Lanes, OrderKey, Priority};
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::{Backlog, Pipeline, Ticks, pause_ms};
use dsync_ops::human::millis;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::leader::propose_error_to_fault;
use crate::raft::{Engine, Leadership, Machine, ProposeError};
use crate::task::spawn;
use crate::telemetry::Metrics;

/// Maximum requests in one entry, not counting delayable ones such as keep-alives.
pub(super) static BATCH_REQUESTS: TunableLimit =
    TunableLimit::new("requests of an entry", 1, 1_024);
/// Maximum size of a log entry in bytes. It allows for a full batch plus one last command with a
/// thousand jobs.
pub const COMMAND_MAX: usize = 3 * 512 * 1024;
/// How long keep-alives wait to be batched.
const LINGER: Duration = Duration::from_millis(50);
/// Pause before the first entry of a term is proposed again after it was refused.
const TERM_OPEN_RETRY_PAUSE: Duration = Duration::from_millis(25);
/// Maximum total size of the waiting requests of each priority. The limits are separate so that new
/// work cannot use up the capacity of other requests.
const QUEUE_BYTES: usize = 64 * 1024 * 1024;
/// Minimum size charged to [`QUEUE_BYTES`] per request, which allows 16 384 requests per priority.
const REQUEST_BYTES_MIN: usize = 4 * 1024;
/// Interval at which empty entries are proposed while the memory budget is exhausted. Applying them
/// frees expired replies.
pub const CLEANUP_INTERVAL: Duration = Duration::from_secs(2);

/// A machine whose log entries are batches of requests. An empty batch is a tick: it advances time,
/// and expires what is due.
pub trait Batched: Machine + Sized {
    /// The size in bytes at which a log entry is full and accepts no further request.
    const ENTRY_BYTES: usize = 256 * 1024;
    /// True if a new leader must propose an entry at once, even an empty one, because the machine
    /// acts on the first entry of each term.
    const OPENS_TERMS: bool = false;
    /// True if an entry can be built only after the previous one has been applied.
    const IS_SERIAL: bool = false;

    /// The type of a request.
    type Item: Send + 'static;
    /// The result of one request.
    type Outcome: Send + 'static;
    /// Settings that the leader adds to each entry.
    type Settings: Clone + Send + Sync + 'static;

    /// Returns the approximate size of a request in bytes.
    fn size(item: &Self::Item) -> usize;
    /// Returns true if the request may be delayed briefly to fill a batch. Such requests come first
    /// in an entry.
    fn can_delay(_item: &Self::Item) -> bool {
        false
    }
    /// Returns the priority and ordering key that determine the request's position in the queue.
    fn queue_position(item: &Self::Item) -> (Priority, OrderKey);
    /// Returns true if the request adds data, such as a push. Only such requests are dropped under
    /// overload: see [`Backlog`].
    fn is_new_work(item: &Self::Item) -> bool;
    /// Proposes `items` unless `deadline` has passed, and returns the outcome of each, in order.
    fn propose(
        engine: &Engine<Self>,
        items: Vec<Self::Item>,
        settings: &Self::Settings,
        deadline: Option<Instant>,
        metrics: &Metrics,
    ) -> impl Future<Output = Result<Vec<Self::Outcome>, ProposeError>> + Send;
    /// Returns a receiver for the next cluster time at which something expires, so that an entry is
    /// due even without requests.
    fn deadlines(&self) -> watch::Receiver<Option<u64>>;
}

type Reply<M> = oneshot::Sender<Result<<M as Batched>::Outcome, NotProposed>>;

struct Job<M: Batched> {
    item: M::Item,
    size: usize,
    place: (Priority, OrderKey),
    reply: Reply<M>,
    submitted: Instant,
    /// The time after which the request is rejected instead of being added to an entry.
    deadline: Option<Instant>,
    /// The request's share of `QUEUE_BYTES`, held until the request has been answered.
    memory: OwnedSemaphorePermit,
}

/// Why a request was not carried out.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NotProposed {
    /// The queue is full, so the request had no effect.
    #[error("too many requests are already waiting")]
    QueueFull,
    /// The deadline passed before the request was proposed, so it had no effect.
    #[error("the deadline of the request has passed")]
    Late,
    /// The Raft engine returned an error.
    #[error(transparent)]
    NotDone(#[from] ProposeError),
}

impl From<NotProposed> for CausedFault {
    fn from(error: NotProposed) -> Self {
        match error {
            NotProposed::QueueFull => Self::unavailable(
                "too many requests are waiting for the quorum; this one was refused",
            ),
            NotProposed::Late => {
                Self::unavailable("the request timed out while waiting to be replicated")
            }
            NotProposed::NotDone(error) => propose_error_to_fault(error),
        }
    }
}

/// A handle for the proposer. Cheap to clone.
pub struct Proposer<M: Batched> {
    jobs: mpsc::Sender<Job<M>>,
    memory: [Arc<Semaphore>; 4],
}

impl<M: Batched> Clone for Proposer<M> {
    fn clone(&self) -> Self {
        Self { jobs: self.jobs.clone(), memory: self.memory.clone() }
    }
}

impl<M: Batched> fmt::Debug for Proposer<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposer").finish_non_exhaustive()
    }
}

impl<M: Batched> Proposer<M> {
    /// Starts the proposer. It ends when all handles are dropped.
    pub fn start(
        engine: Engine<M>,
        leadership: watch::Receiver<Leadership>,
        settings: M::Settings,
        metrics: Arc<Metrics>,
    ) -> Self {
        let (jobs, receiver) = mpsc::channel(Priority::ALL.len() * QUEUE_BYTES / REQUEST_BYTES_MIN);
        let deadlines = engine.peek(|state| state.deadlines());
        let task = Task {
            engine,
            jobs: receiver,
            leadership,
            deadlines,
            settings,
            lingering: VecDeque::new(),
            lingering_until: None,
            waiting: Lanes::default(),
            bytes: 0,
            last_requests: 0,
            opened_term: None,
            last_memory_check: Instant::now(),
            open_again: Instant::now(),
            ticks: Ticks::default(),
            backlog: Backlog::default(),
            started: Instant::now(),
            metrics,
        };
        spawn(task.run());
        Self { jobs, memory: std::array::from_fn(|_| Arc::new(Semaphore::new(QUEUE_BYTES))) }
    }

    /// Submits a request, and waits for its outcome.
    ///
    /// # Errors
    /// If the command may have been executed, the error converts to a fault with an unknown effect.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request may or may not be executed.
    pub async fn submit(&self, item: M::Item) -> Result<M::Outcome, NotProposed> {
        self.submit_with_deadline(item, None).await
    }

    /// Like [`Self::submit`], but does not propose the request after `deadline`, when it has
    /// expired or nobody would receive its outcome.
    ///
    /// # Errors
    /// Returns [`NotProposed::Late`] if the deadline passed first. See also [`Self::submit`].
    pub async fn submit_with_deadline(
        &self,
        item: M::Item,
        deadline: Option<Instant>,
    ) -> Result<M::Outcome, NotProposed> {
        self.enqueue(item, deadline)?.await
    }

    /// Queues a request immediately, and returns a future for its outcome.
    ///
    /// # Errors
    /// Returns [`NotProposed::QueueFull`] if too many requests are waiting.
    pub fn enqueue(
        &self,
        item: M::Item,
        deadline: Option<Instant>,
    ) -> Result<impl Future<Output = Result<M::Outcome, NotProposed>> + use<M>, NotProposed> {
        let (reply, answer) = oneshot::channel();
        let size = M::size(&item);
        let place = M::queue_position(&item);
        let permits = u32::try_from(size.max(REQUEST_BYTES_MIN)).unwrap_or(u32::MAX);
        let memory = Arc::clone(place.0.select(&self.memory));
        let memory = memory.try_acquire_many_owned(permits).map_err(|_| NotProposed::QueueFull)?;
        let job = Job { item, size, place, reply, submitted: Instant::now(), deadline, memory };
        self.jobs.try_send(job).map_err(|_| NotProposed::QueueFull)?;
        Ok(async { answer.await.map_err(|_| ProposeError::NotLeader)? })
    }
}

struct Task<M: Batched> {
    engine: Engine<M>,
    jobs: mpsc::Receiver<Job<M>>,
    leadership: watch::Receiver<Leadership>,
    deadlines: watch::Receiver<Option<u64>>,
    settings: M::Settings,
    /// Requests such as keep-alives that are held back until `lingering_until`, so that they can
    /// share an entry with others.
    lingering: VecDeque<Job<M>>,
    lingering_until: Option<Instant>,
    waiting: Lanes<Job<M>>,
    /// Total size of the requests in `lingering` and `waiting`.
    bytes: usize,
    /// Number of requests in the last entry, not counting delayable ones.
    last_requests: usize,
    /// The term whose first entry this node has proposed.
    opened_term: Option<u64>,
    /// Do not propose the first entry of a term again before this time.
    open_again: Instant,
    last_memory_check: Instant,
    ticks: Ticks,
    backlog: Backlog,
    started: Instant,
    metrics: Arc<Metrics>,
}

impl<M: Batched> Task<M> {
    async fn run(mut self) {
        let mut in_flight = FuturesUnordered::new();
        loop {
            let may_send = self.can_propose_another_entry(in_flight.len());
            if may_send && let Some(jobs) = self.next_entry() {
                let settings = self.settings.clone();
                let metrics = Arc::clone(&self.metrics);
                let deadline = self.ticks.last_proposed_deadline();
                let proposed = propose(self.engine.clone(), jobs, settings, metrics);
                in_flight.push(async move { (proposed.await, deadline) });
                continue;
            }
            let wake = may_send.then(|| self.next_wakeup_time()).flatten();
            tokio::select! {
                biased;
                Some((done, deadline)) = in_flight.next(), if !in_flight.is_empty() => if let Some(done) = done {
                    self.backlog.record_reply_deliveries(done.heard, done.unheard, self.elapsed_ms(Instant::now()));
                    self.ticks.on_commit(deadline);
                    if M::IS_SERIAL && let Some(pause) = Pipeline::pause_for_senders(self.engine.last_commit_latency()) {
                        tokio::time::sleep(pause).await;
                    }
                    self.drain_channel();
                } else {
                    // The first entries of a new leader may be refused. Then the first entry of the
                    // term must be proposed again.
                    self.opened_term = None;
                    self.open_again = Instant::now() + TERM_OPEN_RETRY_PAUSE;
                },
                job = self.jobs.recv() => match job {
                    Some(job) => {
                        self.add_job(job);
                        // Other connections may have unread requests, so yield to let them join
                        // this entry.
                        tokio::task::yield_now().await;
                        self.drain_channel();
                    }
                    None => return,
                },
                changed = self.deadlines.changed() => if changed.is_err() { return },
                changed = self.leadership.changed() => if changed.is_err() { return },
                () = sleep_until(wake), if wake.is_some() => {}
            }
        }
    }

    fn can_propose_another_entry(&self, in_flight: usize) -> bool {
        let last = self.last_requests;
        let waiting = self.waiting.len();
        let is_full = Self::is_full(waiting, self.bytes);
        let last_commit = self.engine.last_commit_latency();
        (in_flight == 0 || !M::IS_SERIAL)
            && Pipeline { in_flight, last, waiting, is_full, last_commit }.has_room()
    }

    /// Returns whether an entry with this number of requests and bytes is full.
    fn is_full(requests: usize, bytes: usize) -> bool {
        requests >= BATCH_REQUESTS.get() || bytes >= M::ENTRY_BYTES
    }

    /// Converts `at` to milliseconds since this task started.
    fn elapsed_ms(&self, at: Instant) -> u64 {
        millis(at.saturating_duration_since(self.started))
    }

    fn add_job(&mut self, job: Job<M>) {
        self.bytes += job.size;
        if M::can_delay(&job.item) {
            self.lingering.push_back(job);
            self.lingering_until.get_or_insert_with(|| Instant::now() + LINGER);
        } else {
            self.waiting.push(job.place.0, job.place.1, job);
        }
    }

    fn drain_channel(&mut self) {
        while let Ok(job) = self.jobs.try_recv() {
            self.add_job(job);
        }
    }

    /// Dequeues the requests for one entry, starting with those that were [delayed to fill a
    /// batch](Batched::can_delay). Also returns the number of other requests in the entry.
    fn take_batch(&mut self, now_ms: u64) -> (Vec<Job<M>>, usize) {
        let mut jobs = Vec::new();
        let mut requests = 0;
        let mut bytes = 0;
        while !Self::is_full(requests, bytes)
            && let Some(job) =
                self.lingering.pop_front().or_else(|| self.waiting.pop(Priority::Work))
        {
            self.bytes -= job.size;
            if job.deadline.is_some_and(|deadline| self.elapsed_ms(deadline) < now_ms) {
                drop(job.reply.send(Err(NotProposed::Late)));
                continue;
            }
            let since_ms = self.elapsed_ms(job.submitted);
            if M::is_new_work(&job.item)
                && !self.backlog.should_propose(since_ms, job.reply.is_closed(), now_ms)
            {
                drop(job.reply.send(Err(NotProposed::QueueFull)));
                continue;
            }
            requests += usize::from(!M::can_delay(&job.item));
            bytes += job.size;
            jobs.push(job);
        }
        self.lingering_until.take_if(|_| self.lingering.is_empty());
        (jobs, requests)
    }

    /// Returns the requests for the next entry, or `None` if no entry is due.
    ///
    /// An entry is due if requests are waiting, keep-alives have been held back long enough, a new
    /// term needs its first entry, something has expired, the cluster time should be recorded in
    /// the log, or memory must be freed.
    fn next_entry(&mut self) -> Option<Vec<Job<M>>> {
        let (term, t) = self.engine.leader_time().unzip();
        let now_ms = self.elapsed_ms(Instant::now());
        let deadline = *self.deadlines.borrow();
        let tick = t.is_some_and(|t| {
            self.ticks.is_due(deadline, t, now_ms) || self.ticks.should_record_time(deadline, t)
        });
        let by_itself =
            [self.lingering_until, self.term_opening_time(term)].into_iter().flatten().min();
        let is_due =
            by_itself.is_some_and(|at| at <= Instant::now()) | self.check_memory_if_due(term);
        if self.waiting.is_empty() && !is_due && !tick {
            return None;
        }
        let (jobs, requests) = self.take_batch(now_ms);
        if jobs.is_empty() && !is_due && !tick {
            return None;
        }
        if let Some(t) = t {
            self.ticks.record_proposal(t);
        }
        self.opened_term = term.or(self.opened_term);
        self.last_requests = requests;
        Some(jobs)
    }

    /// Returns when to propose the first entry of this leader's term, if that is still necessary.
    fn term_opening_time(&self, term: Option<u64>) -> Option<Instant> {
        let is_new = term.is_some() && term != self.opened_term;
        (M::OPENS_TERMS && is_new).then_some(self.open_again)
    }

    /// Returns when to check memory usage next, or `None` unless this node is the leader and has a
    /// memory limit.
    fn next_memory_check(&self, term: Option<u64>) -> Option<Instant> {
        (term.is_some() && self.engine.memory().own < u64::MAX)
            .then(|| self.last_memory_check + CLEANUP_INTERVAL)
    }

    /// Returns true if the periodic memory check is due and finds the budget exhausted. An empty
    /// entry is then needed: expired answers are only dropped when an entry is applied, and refused
    /// requests create no entries.
    fn check_memory_if_due(&mut self, term: Option<u64>) -> bool {
        if self.last_memory_check.elapsed() < CLEANUP_INTERVAL
            || self.next_memory_check(term).is_none()
        {
            return false;
        }
        self.last_memory_check = Instant::now();
        self.engine.memory().is_full()
    }

    /// Returns when the next entry is due without a new command.
    fn next_wakeup_time(&self) -> Option<Instant> {
        let (term, t) = self.engine.leader_time().unzip();
        let pause = t.zip(*self.deadlines.borrow()).map(|(t, deadline)| pause_ms(deadline, t));
        let tick = pause.map(|ms| Instant::now() + Duration::from_millis(ms));
        [self.lingering_until, tick, self.term_opening_time(term), self.next_memory_check(term)]
            .into_iter()
            .flatten()
            .min()
    }
}

/// Counts the replies to new work (see `Batched::is_new_work`) that reached their callers, and
/// those whose callers had given up.
#[derive(Default)]
struct Answers {
    heard: usize,
    unheard: usize,
}

/// Proposes an entry and answers its requests; `None` if that failed.
async fn propose<M: Batched>(
    engine: Engine<M>,
    jobs: Vec<Job<M>>,
    settings: M::Settings,
    metrics: Arc<Metrics>,
) -> Option<Answers> {
    // If one request misses its deadline, the others fail without effect, and are retried.
    let deadline = jobs.iter().filter_map(|job| job.deadline).min();
    let (waiting, items): (Vec<_>, Vec<_>) = jobs
        .into_iter()
        .map(|job| ((job.reply, M::is_new_work(&job.item), job.memory), job.item))
        .unzip();
    // If the caller is gone, it repeats the command or its lease ends, so nothing is lost.
    match M::propose(&engine, items, &settings, deadline, &metrics).await {
        Ok(outcomes) => {
            let mut answers = Answers::default();
            for ((reply, is_new_work, _), outcome) in waiting.into_iter().zip(outcomes) {
                let is_heard = reply.send(Ok(outcome)).is_ok();
                answers.heard += usize::from(is_new_work && is_heard);
                answers.unheard += usize::from(is_new_work && !is_heard);
            }
            Some(answers)
        }
        Err(error) => {
            for (reply, ..) in waiting {
                drop(reply.send(Err(error.clone().into())));
            }
            None
        }
    }
}

async fn sleep_until(at: Option<Instant>) {
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
}
