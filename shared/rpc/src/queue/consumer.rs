//! Popping jobs.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::name::Name;
use dsync_core::queue::{
    Command, DEFAULT_LEASE_MS, DELAY_MAX_MS, Delivery, Outcome, Popped, Settled,
};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::call::{CommandOptions, ask};
use super::error::QueueError;
use super::guard::JobGuard;
use crate::client::Client;
use crate::dial::millis;

/// Pause after an empty answer that came before the end of the wait, for example from a paused
/// queue.
const EMPTY_PAUSE: Duration = Duration::from_millis(250);
/// Longest wait: clocks cannot count to `Duration::MAX`.
const WAIT_MAX: Duration = Duration::from_millis(DELAY_MAX_MS);
/// Longest wait of one request: proxies cut connections that are silent for 10 s, and a frozen node
/// is noticed only after the wait.
const SLICE: Duration = Duration::from_secs(5);
/// A pop may arrive this much later than the command that returns its jobs.
const OVERTAKEN: Duration = Duration::from_millis(150);

/// Options of a consumer.
#[derive(Debug, Clone)]
pub struct ConsumerOptions {
    /// Lease of each job: if this program dies, another consumer gets the job after this time. 100
    /// ms to 24 h.
    pub lease: Duration,
    /// Number of jobs that [`Consumer::run`] processes at the same time.
    pub concurrency: u32,
    /// Name of the consumer, for display: `user@host`.
    pub name: String,
    /// After [`shutdown`](Consumer::shutdown), time for handlers to finish; then they are stopped,
    /// and their jobs are returned without counting the delivery.
    pub grace: Duration,
}

impl ConsumerOptions {
    /// A lease of 30 s, one job at a time, and a grace period of 30 s.
    pub fn new(name: impl Into<String>) -> Self {
        let (lease, grace) = (Duration::from_millis(DEFAULT_LEASE_MS), Duration::from_secs(30));
        Self { lease, concurrency: 1, name: name.into(), grace }
    }

    /// Sets the lease.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease;
        self
    }

    /// Sets the number of jobs at the same time.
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

/// Pops jobs from one queue; clones are the same consumer.
#[derive(Debug, Clone)]
pub struct Consumer {
    pub(super) client: Client,
    queue: Name,
    name: Name,
    pub(super) options: ConsumerOptions,
    pub(super) stop: CancellationToken,
    /// Ends the grace period.
    pub(super) stop_now: CancellationToken,
    /// Number of abandoned pops that may have leased jobs.
    unheard: Arc<watch::Sender<usize>>,
}

impl Consumer {
    /// Creates a consumer of that queue.
    ///
    /// # Errors
    /// `InvalidArgument`: a name is not valid.
    pub fn new(client: &Client, queue: &str, options: ConsumerOptions) -> Result<Self, QueueError> {
        let (queue, name) = (Name::parse("queue", queue)?, Name::parse("consumer", &options.name)?);
        let (stop, stop_now) = (CancellationToken::new(), CancellationToken::new());
        let unheard = Arc::new(watch::Sender::new(0));
        Ok(Self { client: client.clone(), queue, name, options, stop, stop_now, unheard })
    }

    /// The queue.
    pub fn queue(&self) -> &Name {
        &self.queue
    }

    /// Pops the next job; waits at most `wait` for one. `None`: there was none, or the queue is
    /// paused.
    ///
    /// # Errors
    /// `Fault`: `InvalidArgument` (the lease), or no node answered within the client's timeout.
    ///
    /// # Cancel safety
    /// No job is lost. If a job was being delivered at that moment and the node did not notice, it
    /// is delivered again when its lease ends, which counts as a failed delivery.
    pub async fn next(&self, wait: Duration) -> Result<Option<JobGuard>, QueueError> {
        Ok(self.next_batch(1, wait).await?.into_iter().next())
    }

    /// Like [`Self::next`], but pops up to `max` of the available jobs (maximum 1 000).
    ///
    /// # Errors
    /// See [`Self::next`].
    ///
    /// # Cancel safety
    /// See [`Self::next`].
    pub async fn next_batch(&self, max: u32, wait: Duration) -> Result<Vec<JobGuard>, QueueError> {
        let until = Instant::now() + wait.min(WAIT_MAX);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let slice = left.min(SLICE);
            let begun = Instant::now();
            let sent = self.client.net().boot_time();
            let (popped, mut unheard) = self.pop(max, slice).await?;
            let jobs = self.still_held(popped.jobs, sent).await?;
            unheard.armed = false;
            if !jobs.is_empty() {
                return Ok(jobs);
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(Vec::new());
            }
            if begun.elapsed() < slice / 2 {
                tokio::time::sleep(EMPTY_PAUSE.min(left)).await;
            }
        }
    }

    /// The jobs of a pop that was sent at this time. It is unknown when it was answered: it may
    /// have waited, and this program may have been paused since. So if necessary, the leases are
    /// first renewed, and jobs that another consumer may have are skipped.
    async fn still_held(
        &self,
        jobs: Vec<Delivery>,
        mut sent: Duration,
    ) -> Result<Vec<JobGuard>, QueueError> {
        let lease = self.options.lease;
        let mut held = vec![Settled::Done; jobs.len()];
        if !jobs.is_empty() && self.client.net().boot_time().saturating_sub(sent) > lease / 10 {
            let receipts = jobs.iter().map(|job| job.receipt.clone()).collect();
            let extend = Command::Extend { receipts, lease_ms: millis(lease) };
            sent = self.client.net().boot_time();
            let opts = CommandOptions {
                timeout: Some(self.client.call_timeout().min(lease)),
                ..CommandOptions::default()
            };
            let (outcome, _) = ask(&self.client, &self.queue, extend, opts).await?;
            let Outcome::Settled(settled) = outcome else { return Err(QueueError::of(outcome)) };
            held = settled;
        }
        let held = jobs.into_iter().zip(held).filter(|(_, held)| *held == Settled::Done);
        let guard = |(job, _)| JobGuard::new(&self.client, &self.queue, job, lease, sent);
        Ok(held.map(guard).collect())
    }

    /// Sends one pop with its own request id, which only its repetitions share. Its jobs are
    /// returned unless the caller receives them.
    async fn pop(&self, max: u32, wait: Duration) -> Result<(Popped, PendingPop<'_>), QueueError> {
        let request: u128 = rand::random();
        let command = Command::Pop {
            request,
            max,
            lease_ms: millis(self.options.lease),
            ack: false,
            consumer: self.name.clone(),
        };
        let opts = CommandOptions { wait, request_id: request, ..CommandOptions::default() };
        let runtime = Handle::current();
        let mut unheard = PendingPop { consumer: self, request, runtime, armed: true };
        let answer = ask(&self.client, &self.queue, command, opts).await;
        // Without an answer, it may have taken jobs.
        unheard.armed = answer.as_ref().is_err_and(QueueError::is_in_doubt);
        let (outcome, _) = answer?;
        unheard.armed = false;
        let Outcome::Popped(popped) = outcome else { return Err(QueueError::of(outcome)) };
        unheard.armed = !popped.jobs.is_empty();
        Ok((popped, unheard))
    }

    /// Returns the jobs of an abandoned pop.
    fn give_back(&self, request: u128, runtime: &Handle) {
        let (client, queue, unheard) =
            (self.client.clone(), self.queue.clone(), Arc::clone(&self.unheard));
        unheard.send_modify(|count| *count += 1);
        runtime.spawn(async move {
            let give_back = Command::GiveBack { request };
            // If this is not received, the leases end.
            let given = ask(&client, &queue, give_back.clone(), CommandOptions::default()).await;
            if matches!(given, Ok((Outcome::Moved(0), _))) {
                // The pop may still have been in flight; by then, its node knows that nobody waits
                // for it.
                tokio::time::sleep(OVERTAKEN).await;
                drop(ask(&client, &queue, give_back, CommandOptions::default()).await);
            }
            unheard.send_modify(|count| *count -= 1);
        });
    }

    /// Waits until the jobs of abandoned calls are returned. If the program exits before that,
    /// these jobs are delivered again when their leases end, which counts as a failed delivery.
    ///
    /// # Cancel safety
    /// Cancel safe: the jobs are still returned.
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
    /// jobs are returned without counting the delivery. For a second stop signal.
    pub fn shutdown_now(&self) {
        self.stop.cancel();
        self.stop_now.cancel();
    }
}

/// A pop in flight. If it is dropped after the node has answered, the node does not notice, so the
/// jobs must be returned.
struct PendingPop<'a> {
    consumer: &'a Consumer,
    request: u128,
    /// Where it began: it may be dropped in a thread without a runtime.
    runtime: Handle,
    armed: bool,
}

impl Drop for PendingPop<'_> {
    fn drop(&mut self) {
        if self.armed {
            self.consumer.give_back(self.request, &self.runtime);
        }
    }
}
