//! The `Consumer`, which pops jobs from one or more queues.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::DELAY_MAX_MS;
use dsync_core::{Code, Fault};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::acks::Acks;
use super::error::QueueError;
use super::gather::Gatherer;
use super::guard::JobGuard;
use super::source::{POP_WAIT_MAX, Source, Taken};
use super::turns::Turns;
use crate::client::Client;

/// Maximum wait of a pop. Adding `Duration::MAX` to an `Instant` would overflow.
const WAIT_MAX: Duration = Duration::from_millis(DELAY_MAX_MS);
/// The maximum number of queues per consumer. It is limited because an idle consumer keeps a
/// request waiting at each queue.
const QUEUES_MAX: usize = 100;
/// When waiting on several queues, stop this long before one of them is expected to have a job.
const BEFORE_DUE: Duration = Duration::from_millis(100);
/// Shortest pause between two rounds in which no queue had a job.
const ROUND_MIN: Duration = Duration::from_millis(5);

/// Options of a consumer.
#[derive(Debug, Clone)]
pub struct ConsumerOptions {
    /// Lease of each job: if this program dies, another consumer gets the job after this time. The
    /// range is 100 ms to 24 h. Zero selects the default of the queue, or else 30 s.
    pub lease: Duration,
    /// Number of jobs that [`Consumer::run`] processes at the same time.
    pub concurrency: u32,
    /// Name of the consumer, for display: `user@host`.
    pub name: String,
    /// How long handlers may keep running after [`shutdown`](Consumer::shutdown). They are then
    /// stopped, and their jobs are requeued without using an attempt.
    pub grace: Duration,
}

impl ConsumerOptions {
    /// Creates options with the queue's default lease, one job at a time, and a grace period of
    /// 30 s.
    pub fn new(name: impl Into<String>) -> Self {
        let lease = Duration::ZERO;
        let grace = Duration::from_secs(30);
        Self { lease, concurrency: 1, name: name.into(), grace }
    }

    /// Sets the lease.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Sets the number of jobs that are processed concurrently.
    #[must_use]
    pub fn concurrency(mut self, jobs: u32) -> Self {
        self.concurrency = jobs.max(1);
        self
    }

    /// Sets the grace period.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }
}

/// Pops jobs from one or more queues. Clones share the same consumer. Start with [`Consumer::run`].
#[derive(Debug, Clone)]
pub struct Consumer {
    pub(super) client: Client,
    first: Name,
    sources: Arc<[Source]>,
    turns: Arc<Mutex<Turns>>,
    pub(super) options: ConsumerOptions,
    pub(super) prefetch: u32,
    pub(super) stop: CancellationToken,
    /// Cancelled to end the grace period early.
    pub(super) stop_now: CancellationToken,
    /// Number of abandoned pops that may have leased jobs.
    unheard: Arc<watch::Sender<usize>>,
}

impl Consumer {
    /// Creates a consumer of `queue`.
    ///
    /// # Errors
    /// `InvalidArgument`: a name is not valid.
    pub fn new(client: &Client, queue: &str, options: ConsumerOptions) -> Result<Self, QueueError> {
        Self::weighted(client, &[(queue, 1)], options)
    }

    /// Creates a consumer of up to 100 queues, each with a weight.
    ///
    /// Queues that have jobs are served in proportion to their weights, and an empty or paused
    /// queue leaves its share to the others. The concurrency limit applies to all queues together.
    ///
    /// # Errors
    /// `InvalidArgument`: a name is not valid or is repeated, a weight is 0, or there are no queues
    /// or too many.
    pub fn weighted(
        client: &Client,
        queues: &[(&str, u32)],
        options: ConsumerOptions,
    ) -> Result<Self, QueueError> {
        let invalid = |why: String| QueueError::from(Fault::new(Code::InvalidArgument, why));
        let (Some((first, _)), ..=QUEUES_MAX) = (queues.first(), queues.len()) else {
            let count = queues.len();
            return Err(invalid(format!("a consumer needs 1 to {QUEUES_MAX} queues, not {count}")));
        };
        let unheard = Arc::new(watch::Sender::new(0));
        let mut sources: Vec<Source> = Vec::new();
        for (queue, weight) in queues {
            let queue = Name::parse("queue", queue)?;
            if *weight == 0 {
                return Err(invalid(format!("the weight of {queue} must be at least 1")));
            }
            if sources.iter().any(|source| source.queue == queue) {
                return Err(invalid(format!("the queue {queue} is named twice")));
            }
            let consumer = Name::parse("consumer", &options.name)?;
            let unheard = unheard.clone();
            let client = client.clone();
            let lease = options.lease;
            let acks = Gatherer::new(Acks { client: client.clone(), queue: queue.clone() });
            sources.push(Source { client, queue, consumer, acks, lease, unheard });
        }
        Ok(Self {
            client: client.clone(),
            first: Name::parse("queue", first)?,
            sources: sources.into(),
            turns: Arc::new(Mutex::new(Turns::new(queues.iter().map(|(_, weight)| *weight)))),
            options,
            prefetch: 0,
            stop: CancellationToken::new(),
            stop_now: CancellationToken::new(),
            unheard,
        })
    }

    /// Lets [`Self::run`] prefetch up to `jobs` jobs (at most 1 000) in addition to the running
    /// ones, and continue while that many acknowledgements are in flight. This helps if a job takes
    /// less time than a request.
    ///
    /// The worker prefetches only while its jobs finish quickly. A job that has not started within
    /// a second is requeued without using an attempt. If the program dies, each prefetched job
    /// loses an attempt.
    #[must_use]
    pub fn prefetch(mut self, jobs: u32) -> Self {
        self.prefetch = jobs;
        self
    }

    /// Returns the name of the consumer's queue, or of the first one if there are several.
    pub fn queue(&self) -> &Name {
        &self.first
    }

    /// Returns the names of all of the consumer's queues.
    pub fn queues(&self) -> impl Iterator<Item = &Name> {
        self.sources.iter().map(|source| &source.queue)
    }

    /// Prefer [`Self::run`], unless you need to pop and acknowledge jobs yourself.
    ///
    /// Pops the next job, waiting at most `wait` for one. Returns `None` if no job became available
    /// or the queue is paused.
    ///
    /// # Errors
    /// Returns `Fault` if the lease is out of range (`InvalidArgument`), or if no node answered
    /// within the client's timeout.
    ///
    /// # Cancel safety
    /// No job is lost. If a job was being delivered at that moment and the node did not notice, it
    /// is delivered again when its lease ends, which counts as a failed delivery.
    pub async fn next(&self, wait: Duration) -> Result<Option<JobGuard>, QueueError> {
        Ok(self.next_batch(1, wait).await?.into_iter().next())
    }

    /// Like [`Self::next`], but pops up to `max` of the available jobs (maximum 1 000). With
    /// several queues, all jobs come from one queue, up to its weighted share of `max`.
    ///
    /// # Errors
    /// See [`Self::next`].
    ///
    /// # Cancel safety
    /// See [`Self::next`].
    pub async fn next_batch(&self, max: u32, wait: Duration) -> Result<Vec<JobGuard>, QueueError> {
        let until = Instant::now() + wait.min(WAIT_MAX);
        if let [only] = &*self.sources {
            return only.wait(max, until).await;
        }
        loop {
            let Taken { jobs, next } = self.poll_queues_in_order(max).await?;
            let now = Instant::now();
            if !jobs.is_empty() || now >= until {
                return Ok(jobs);
            }
            // Pop jobs that are due soon in the next round, one queue at a time. Otherwise queues
            // with equal rate limits would answer together, and the requeued jobs would waste their
            // rate.
            let due = next.unwrap_or(Duration::MAX).max(ROUND_MIN);
            if due <= BEFORE_DUE * 2 {
                tokio::time::sleep_until(until.min(now + due)).await;
                continue;
            }
            let wait = due.saturating_sub(BEFORE_DUE).min(POP_WAIT_MAX);
            let jobs = self.wait_on_all_queues(until.min(now + wait)).await?;
            if !jobs.is_empty() || Instant::now() >= until {
                return Ok(jobs);
            }
        }
    }

    /// Asks one queue after the other without waiting, until one has jobs.
    async fn poll_queues_in_order(&self, max: u32) -> Result<Taken, QueueError> {
        let order = self.turns.lock().poll_order(max, self.client.net().boot_time());
        let mut next = None;
        for (at, share) in order {
            let Some(source) = self.sources.get(at) else { continue };
            let taken = source.pop_once(share, Duration::ZERO).await;
            self.record_pop(at, taken.as_ref().map_or(0, |taken| taken.jobs.len()));
            let taken = taken?;
            if !taken.jobs.is_empty() {
                return Ok(taken);
            }
            next = next.into_iter().chain(taken.next).min();
        }
        Ok(Taken { jobs: Vec::new(), next })
    }

    /// Waits on all queues until one delivers a job. The other pops are then abandoned, which
    /// requeues any job that they received at the same moment.
    async fn wait_on_all_queues(&self, until: Instant) -> Result<Vec<JobGuard>, QueueError> {
        let mut waits = FuturesUnordered::new();
        for (at, source) in self.sources.iter().enumerate() {
            waits.push(async move { (at, source.wait(1, until).await) });
        }
        while let Some((at, jobs)) = waits.next().await {
            let jobs = jobs?;
            if !jobs.is_empty() {
                self.record_pop(at, jobs.len());
                return Ok(jobs);
            }
        }
        Ok(Vec::new())
    }

    fn record_pop(&self, at: usize, jobs: usize) {
        self.turns.lock().record_pop(at, jobs, self.client.net().boot_time());
    }

    /// Waits until the jobs of cancelled pops are requeued, or an attempt to requeue them has
    /// failed. If the program exits before they are requeued, the jobs are delivered again when
    /// their leases end, which counts as a failed delivery.
    ///
    /// # Cancel safety
    /// Cancel safe: the jobs are still requeued.
    pub async fn given_back(&self) {
        let mut unheard = self.unheard.subscribe();
        // The sender lives as long as `self`, so this cannot fail.
        drop(unheard.wait_for(|count| *count == 0).await);
    }

    /// Stops [`Self::run`] in all clones: no more jobs are taken, and it returns after the current
    /// ones are finished. This cannot be undone.
    pub fn shutdown(&self) {
        self.stop.cancel();
    }

    /// Like [`Self::shutdown`], without the grace period: running handlers are stopped, and their
    /// jobs are requeued without using an attempt. Typically called on a second stop signal.
    pub fn shutdown_now(&self) {
        self.stop.cancel();
        self.stop_now.cancel();
    }
}
