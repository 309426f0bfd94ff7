//! Pops from one of the queues of a consumer.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Delivery, LEASE_MIN_MS, Outcome, Popped, Settled};
use dsync_core::time::millis;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::abandoned::{Returned, requeue_with_retries};
use super::acks::Acks;
use super::call::{CommandOptions, send, send_queue_command, unexpected_reply_error};
use super::error::QueueError;
use super::gather::{Gatherer, Piggybacked};
use super::guard::JobGuard;
use crate::api::{ACK_AND_POP_WAIT, AckAndPop};
use crate::client::Client;

/// Pause after an empty answer that came before the end of the wait, for example from a paused
/// queue.
const EMPTY_PAUSE: Duration = Duration::from_millis(250);
/// The longest wait of one pop request. It is limited because proxies close connections that are
/// silent for 10 s, and a frozen node is noticed only after the wait.
pub(super) const POP_WAIT_MAX: Duration = Duration::from_secs(5);
/// Pause before repeating a command that was to requeue the jobs of an abandoned pop, but found
/// none. The command may have overtaken the pop.
const LATE_POP_DELAY: Duration = Duration::from_millis(150);

/// One queue of a consumer.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) client: Client,
    pub(super) queue: Name,
    pub(super) consumer: Name,
    pub(super) acks: Arc<Gatherer<Acks>>,
    /// The lease of popped jobs, or zero for the queue's default.
    pub(super) lease: Duration,
    /// Number of the consumer's abandoned pops that may have leased jobs.
    pub(super) unheard: Arc<watch::Sender<usize>>,
}

/// The result of one pop.
pub(super) struct Taken {
    pub(super) jobs: Vec<JobGuard>,
    /// If there are no jobs, the time after which some may become ready without a new push.
    pub(super) next: Option<Duration>,
}

impl Source {
    /// Pops up to `max` jobs, waiting for them until `until`.
    pub(super) async fn wait(&self, max: u32, until: Instant) -> Result<Vec<JobGuard>, QueueError> {
        loop {
            let begun = Instant::now();
            let slice = until.saturating_duration_since(begun).min(POP_WAIT_MAX);
            let Taken { jobs, .. } = self.pop_once(max, slice).await?;
            let left = until.saturating_duration_since(Instant::now());
            if !jobs.is_empty() || left.is_zero() {
                return Ok(jobs);
            }
            if begun.elapsed() < slice / 2 {
                tokio::time::sleep(EMPTY_PAUSE.min(left)).await;
            }
        }
    }

    /// Pops up to `max` jobs, and piggybacks any pending acknowledgements on the request.
    pub(super) async fn pop_once(&self, max: u32, wait: Duration) -> Result<Taken, QueueError> {
        let Some(piggybacked) = self.acks.take_for_piggyback() else {
            return self.pop_jobs_with_acks(None, max, wait).await;
        };
        let begun = Instant::now();
        let taken =
            self.pop_jobs_with_acks(Some(piggybacked), max, wait.min(ACK_AND_POP_WAIT)).await?;
        let left = wait.saturating_sub(begun.elapsed());
        if !taken.jobs.is_empty() || left.is_zero() {
            return Ok(taken);
        }
        self.pop_jobs_with_acks(None, max, left).await
    }

    async fn pop_jobs_with_acks(
        &self,
        piggybacked: Option<Piggybacked<Acks>>,
        max: u32,
        wait: Duration,
    ) -> Result<Taken, QueueError> {
        // Let queued acknowledgements go first, because they may free capacity under a queue's
        // limit.
        self.acks.wait_until_dispatched().await;
        let sent = self.client.net().boot_time();
        let (popped, mut unheard) = self.pop(piggybacked, max, wait).await?;
        let jobs = self.guard_held_jobs(popped.jobs, sent).await?;
        unheard.armed = false;
        Ok(Taken { jobs, next: popped.next_ms.map(Duration::from_millis) })
    }

    /// Returns the lease length with which these jobs are renewed. The reply to a retried pop
    /// reports only the remainder of the queue's lease, which may be below the minimum that a node
    /// accepts.
    fn renewal_lease(&self, jobs: &[Delivery]) -> Duration {
        if !self.lease.is_zero() {
            return self.lease;
        }
        Duration::from_millis(jobs.iter().map(|job| job.lease_ms).fold(LEASE_MIN_MS, u64::max))
    }

    /// Creates guards for those jobs of a pop that this consumer still holds.
    ///
    /// The pop was sent at `sent`, but it may have waited, and this program may have been paused
    /// since. If much time has passed, the leases are renewed first, and jobs that another consumer
    /// may have are skipped.
    async fn guard_held_jobs(
        &self,
        jobs: Vec<Delivery>,
        mut sent: Duration,
    ) -> Result<Vec<JobGuard>, QueueError> {
        let lease = self.renewal_lease(&jobs);
        let mut held = vec![Settled::Done; jobs.len()];
        if !jobs.is_empty() && self.client.net().boot_time().saturating_sub(sent) > lease / 10 {
            let receipts = jobs.iter().map(|job| job.receipt.clone()).collect();
            let extend = Command::Extend { receipts, lease_ms: millis(lease) };
            sent = self.client.net().boot_time();
            let opts = CommandOptions {
                timeout: Some(self.client.call_timeout().min(lease)),
                ..CommandOptions::default()
            };
            let (outcome, _) = send_queue_command(&self.client, &self.queue, extend, opts).await?;
            let Outcome::Settled(settled) = outcome else { return Err(QueueError::of(outcome)) };
            held = settled;
        }
        let held = jobs.into_iter().zip(held).filter(|(_, held)| *held == Settled::Done);
        Ok(JobGuard::from_pop(&self.acks, held.map(|(job, _)| job), lease, sent))
    }

    /// Sends one pop with a new request id, which only its retries share. Its jobs are requeued
    /// unless the caller receives them.
    async fn pop(
        &self,
        piggybacked: Option<Piggybacked<Acks>>,
        max: u32,
        wait: Duration,
    ) -> Result<(Popped, PendingPop<'_>), QueueError> {
        let request: u128 = rand::random();
        let command = Command::Pop {
            request,
            max,
            lease_ms: millis(self.lease).max(u64::from(!self.lease.is_zero())),
            ack: false,
            consumer: self.consumer.clone(),
        };
        let opts = CommandOptions { wait, request_id: request, ..CommandOptions::default() };
        let runtime = Handle::current();
        let mut unheard = PendingPop { source: self, request, runtime, armed: true };
        let answer = match piggybacked {
            Some(piggybacked) => self.ack_and_pop(piggybacked, &command, opts).await,
            None => send_queue_command(&self.client, &self.queue, command, opts)
                .await
                .map(|(outcome, _)| outcome),
        };
        // If the outcome is unknown, the pop may have leased jobs.
        unheard.armed = answer.as_ref().is_err_and(QueueError::is_in_doubt);
        let outcome = answer?;
        unheard.armed = false;
        let Outcome::Popped(popped) = outcome else { return Err(QueueError::of(outcome)) };
        unheard.armed = !popped.jobs.is_empty();
        Ok((popped, unheard))
    }

    async fn ack_and_pop(
        &self,
        piggybacked: Piggybacked<Acks>,
        pop: &Command,
        opts: CommandOptions,
    ) -> Result<Outcome, QueueError> {
        dsync_core::queue::check(pop)?;
        let done = piggybacked.items();
        let receipts = done.len();
        let request = AckAndPop::request(&self.queue, done, pop, opts.wait);
        let reply =
            send(&self.client, request.ok_or_else(|| unexpected_reply_error(pop))?, opts).await?;
        let (settled, outcome) = reply
            .into_acks_and_pop(receipts)
            .ok_or_else(|| unexpected_reply_error(&"expected the result of a pop"))?;
        // Acknowledgements that the node has not confirmed are sent again on their own.
        if let Some(settled) = settled {
            piggybacked.deliver_answers(settled);
        }
        Ok(outcome)
    }

    /// Requeues the jobs of an abandoned pop in the background.
    fn requeue_abandoned_pop(&self, request: u128, runtime: &Handle) {
        let client = self.client.clone();
        let queue = self.queue.clone();
        self.unheard.send_modify(|count| *count += 1);
        let unheard = AbandonedPopGuard(Arc::clone(&self.unheard));
        runtime.spawn(async move {
            let send = || async {
                match send_queue_command(
                    &client,
                    &queue,
                    Command::abandon(request),
                    CommandOptions::default(),
                )
                .await
                {
                    Ok((Outcome::Moved(jobs), _)) => Returned::Jobs(jobs),
                    Err(error) if error.is_retryable() => Returned::Unanswered,
                    Ok(_) | Err(_) => Returned::Refused,
                }
            };
            requeue_with_retries(send, LATE_POP_DELAY, unheard).await;
        });
    }
}

/// Decrements the consumer's count of abandoned pops when dropped.
struct AbandonedPopGuard(Arc<watch::Sender<usize>>);

impl Drop for AbandonedPopGuard {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// A pop whose jobs have not reached the caller yet. Dropping it requeues them, because the node
/// cannot notice that a reply that it has already sent was discarded.
struct PendingPop<'a> {
    source: &'a Source,
    request: u128,
    /// The runtime that started the pop, because this value may be dropped on a thread without a
    /// runtime.
    runtime: Handle,
    armed: bool,
}

impl Drop for PendingPop<'_> {
    fn drop(&mut self) {
        if self.armed {
            self.source.requeue_abandoned_pop(self.request, &self.runtime);
        }
    }
}
