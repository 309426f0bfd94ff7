//! Guards for delivered jobs, which hold a job's lease while it is processed.

use std::fmt;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dsync_core::Code;
use dsync_core::lock::Lease;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Command, Delivery, GROUP_HEADER, JobId, JobResult, Outcome, Receipt, Settled, check,
};
use dsync_core::time::millis;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::acks::Acks;
use super::call::{CommandOptions, lookup, send_queue_command};
use super::error::QueueError;
use super::gather::Gatherer;
use super::heartbeat::{self, Heartbeat};
use super::stop::{StopReason, TimeLimit};
use crate::api::ACK_AND_POP_WAIT;
use crate::client::Client;

/// Maximum sleep before the clock is checked again: tokio's timers stop while the machine is
/// suspended, but the lease continues.
pub(super) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for asking why a lease was not extended. It is short, because another consumer may
/// already have the job.
const STOP_REASON_LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// The lease and delivery state that all handles of one delivered job share.
pub(super) struct JobLease {
    pub(super) client: Client,
    pub(super) queue: Name,
    pub(super) delivery: Delivery,
    lease: Mutex<Lease>,
    /// Locked while the lease is being extended.
    pub(super) extending: tokio::sync::Mutex<()>,
    stop: OnceLock<StopReason>,
    /// The stop reason that the application has seen, after which it may have left work undone.
    pub(super) observed_stop: OnceLock<StopReason>,
    /// Set when the guard is dropped.
    pub(super) is_dropped: AtomicBool,
    /// Notified when `stop` or `is_dropped` is set.
    pub(super) changed: Notify,
    limit: Option<TimeLimit>,
    /// The result that the acknowledgement will store for the producer.
    result: Mutex<Option<JobResult>>,
}

/// A delivered job, for reading; clones share it. It does not renew the lease: this is done by its
/// [`JobGuard`], which dereferences to it.
#[derive(Clone)]
pub struct Delivered(pub(super) Arc<JobLease>);

/// A leased job. The guard renews the lease each time a third of it has elapsed.
///
/// Report the result with [`ack`](Self::ack), [`nack`](Self::nack), [`reject`](Self::reject) or
/// [`release`](Self::release). If the guard is dropped without that, it only stops renewing: the
/// job is delivered again when the lease ends, and the delivery counts as failed. So a job that
/// makes its consumer return early or panic moves to the dead letters after its last attempt,
/// instead of being delivered again immediately and forever.
#[must_use = "the lease is no longer renewed once the guard is dropped"]
pub struct JobGuard {
    job: Delivered,
    acks: Arc<Gatherer<Acks>>,
    _heartbeat: Heartbeat,
}

impl fmt::Debug for Delivered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivered")
            .field("queue", &self.0.queue)
            .field("receipt", &self.0.delivery.receipt)
            .field("attempt", &self.0.delivery.attempt)
            .field("valid", &self.0.stop_reason().is_none())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for JobGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JobGuard").field(&self.job).finish()
    }
}

impl Deref for JobGuard {
    type Target = Delivered;
    fn deref(&self) -> &Delivered {
        &self.job
    }
}

impl JobLease {
    pub(super) fn now(&self) -> Duration {
        self.client.net().boot_time()
    }

    pub(super) fn lease(&self) -> Lease {
        *self.lease.lock()
    }

    pub(super) fn record_extension(&self, sent: Duration, lease: Duration) {
        let mut held = self.lease.lock();
        held.ttl = lease;
        held.acknowledge(sent, lease);
    }

    /// Stops the job permanently. If it already has a stop reason, that reason is kept.
    pub(super) fn stop(&self, reason: StopReason) {
        let reason = self.stop_reason().unwrap_or(reason);
        self.stop.get_or_init(|| reason);
        self.changed.notify_waiters();
    }

    pub(super) fn stop_reason(&self) -> Option<StopReason> {
        let by_clock =
            || StopReason::from_deadlines(self.now(), self.lease().deadline(), self.limit);
        self.stop.get().copied().or_else(by_clock)
    }

    /// Returns how long the work may continue without another lease extension.
    pub(super) fn time_left(&self) -> Duration {
        if self.stop.get().is_some() {
            return Duration::ZERO;
        }
        let limit = self.limit.map_or(Duration::MAX, |limit| limit.end);
        self.lease().deadline().min(limit).saturating_sub(self.now())
    }

    /// Waits until the work must stop, without recording that the application has seen it.
    pub(super) async fn wait_until_stopped(&self) -> StopReason {
        loop {
            let changed = self.changed.notified();
            if let Some(reason) = self.stop_reason() {
                return reason;
            }
            drop(tokio::time::timeout(self.time_left().min(CLOCK_CHECK_INTERVAL), changed).await);
        }
    }

    /// Sends a command that is valid only while the work may continue, such as an extension. If the
    /// node rejects it as stale, looks up the reason and stops the job.
    pub(super) async fn send_or_stop_if_stale(
        &self,
        command: Command,
        options: CommandOptions,
    ) -> Result<(), QueueError> {
        let answer = self.send_receipt_command(command, options).await.map(drop);
        if let Err(QueueError::Stale { receipt }) = &answer
            && self.stop_reason().is_none()
        {
            let client = self.client.clone().timeout(STOP_REASON_LOOKUP_TIMEOUT);
            let found = lookup(&client, &self.queue, &receipt.id, false).await;
            let reason = found.map(|found| StopReason::from_stale_lookup(&found, receipt.token));
            self.stop(reason.unwrap_or(StopReason::LeaseLost));
        }
        answer
    }

    /// Sends a command that refers to this delivery's receipt, and returns its result.
    pub(super) async fn send_receipt_command(
        &self,
        command: Command,
        options: CommandOptions,
    ) -> Result<Settled, QueueError> {
        let (outcome, _) = send_queue_command(&self.client, &self.queue, command, options).await?;
        let Outcome::Settled(settled) = outcome else { return Err(QueueError::of(outcome)) };
        match settled.as_slice() {
            [Settled::Stale] => Err(QueueError::Stale { receipt: self.delivery.receipt.clone() }),
            [other] => Ok(*other),
            _ => Err(QueueError::of(Outcome::Settled(settled))),
        }
    }
}

impl Delivered {
    /// Returns the name of the job's queue.
    pub fn queue(&self) -> &Name {
        &self.0.queue
    }

    /// Returns the job's id.
    pub fn id(&self) -> &JobId {
        &self.0.delivery.receipt.id
    }

    /// Returns the receipt of this delivery: its token is larger than those of earlier deliveries
    /// in the queue.
    pub fn receipt(&self) -> &Receipt {
        &self.0.delivery.receipt
    }

    /// Returns the payload.
    pub fn payload(&self) -> &[u8] {
        &self.0.delivery.payload
    }

    /// Returns the job's headers.
    pub fn headers(&self) -> &[(String, String)] {
        &self.0.delivery.headers
    }

    /// Returns the value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    /// Returns the priority, 0 to 9.
    pub fn priority(&self) -> u8 {
        self.0.delivery.priority
    }

    /// Returns the number of this delivery, starting at 1.
    pub fn attempt(&self) -> u32 {
        self.0.delivery.attempt
    }

    /// Returns the maximum number of deliveries, or 0 if there is no limit.
    pub fn max_attempts(&self) -> u32 {
        self.0.delivery.max_attempts
    }

    /// Returns the time between the push and the delivery.
    pub fn age(&self) -> Duration {
        Duration::from_millis(self.0.delivery.age_ms)
    }

    /// Returns the error of the last failed delivery.
    pub fn last_error(&self) -> Option<&str> {
        self.0.delivery.last_error.as_deref()
    }

    /// Returns the length of the lease.
    pub fn lease(&self) -> Duration {
        self.0.lease().ttl
    }

    /// Returns the job's group, if it has one.
    pub fn group(&self) -> Option<&str> {
        self.header(GROUP_HEADER)
    }

    /// Returns the time limit of this delivery.
    pub fn time_limit(&self) -> Option<Duration> {
        self.0.limit.map(|limit| limit.length)
    }

    /// Reports the job's progress as a text of at most 1 KiB. A lookup of the job shows the latest
    /// report.
    ///
    /// # Errors
    /// `Stale`: the work must stop, and [`Self::stop_reason`] says why. `Fault`: the text is too
    /// long, or no node answered.
    ///
    /// # Cancel safety
    /// The report may have arrived.
    pub async fn progress(&self, text: impl Into<String>) -> Result<(), QueueError> {
        let command = Command::Progress { receipt: self.receipt().clone(), text: text.into() };
        let result = self.0.send_or_stop_if_stale(command, CommandOptions::default()).await;
        if let (Err(QueueError::Stale { .. }), Some(reason)) = (&result, self.0.stop_reason()) {
            self.0.observed_stop.get_or_init(|| reason);
        }
        result
    }

    /// Sets the result, which is stored for the producer when the job is acknowledged.
    ///
    /// A result above 512 KiB does not fail the job, because a retry would repeat its work. Those
    /// who wait for the job get [`QueueError::ResultNotKept`] instead.
    ///
    /// # Errors
    /// Returns a `Fault` if a node would refuse the acknowledgement.
    pub fn set_result(&self, result: impl Into<Vec<u8>>) -> Result<(), QueueError> {
        let result = JobResult::within_limit(result.into());
        if let Some(reason) = result.error() {
            tracing::warn!(receipt = %self.receipt(), "the result of a job is not kept: {reason}");
        }
        check(&Command::ack_with_result(self.receipt().clone(), result.clone()))?;
        *self.0.result.lock() = Some(result);
        Ok(())
    }

    /// Returns the reason why the work must stop, or `None` if it may continue.
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.0.stop_reason().inspect(|reason| {
            self.0.observed_stop.get_or_init(|| *reason);
        })
    }

    /// Returns true while the lease is valid and the work may continue, as far as this client
    /// knows.
    ///
    /// # Time
    /// Counted from the time the last acknowledged extension was sent; before the first one, from
    /// the arrival of the job. The clock continues while the machine is suspended.
    pub fn is_valid(&self) -> bool {
        self.stop_reason().is_none()
    }

    /// Returns the time, on the network's boot clock, after which another consumer may get the job.
    /// Every acknowledged extension moves it.
    pub fn deadline(&self) -> Duration {
        let is_lost = self.0.stop.get() == Some(&StopReason::LeaseLost);
        if is_lost { Duration::ZERO } else { self.0.lease().deadline() }
    }

    /// Waits until the work must stop: the lease is lost, so that another consumer may have the
    /// job, or the job was cancelled or is past its time limit. See [`Self::stop_reason`].
    ///
    /// Once a handler of [`Consumer::run`](super::Consumer::run) has learned that it must stop, its
    /// job is not acknowledged even if it returns `Ok`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn lost(&self) {
        let reason = self.0.wait_until_stopped().await;
        self.0.observed_stop.get_or_init(|| reason);
    }
}

impl JobGuard {
    /// Creates the guards for the jobs of a pop, whose leases were requested at `sent` and started
    /// no earlier.
    pub(super) fn from_pop(
        acks: &Arc<Gatherer<Acks>>,
        deliveries: impl Iterator<Item = Delivery>,
        lease: Duration,
        sent: Duration,
    ) -> Vec<Self> {
        let Acks { client, queue } = acks.call();
        let now = client.net().boot_time();
        let held = deliveries.map(|delivery| {
            let left = Duration::from_millis(delivery.lease_ms).min(lease);
            // The reply to a retried pop reports only the remainder of the lease.
            let confirmed = (sent + left).saturating_sub(lease);
            Arc::new(JobLease {
                client: client.clone(),
                queue: queue.clone(),
                limit: TimeLimit::of(&delivery.headers, now),
                delivery,
                lease: Mutex::new(Lease { confirmed, ttl: lease }),
                extending: tokio::sync::Mutex::new(()),
                stop: OnceLock::new(),
                observed_stop: OnceLock::new(),
                is_dropped: AtomicBool::new(false),
                changed: Notify::new(),
                result: Mutex::new(None),
            })
        });
        let guard =
            |(held, beat)| Self { job: Delivered(held), acks: Arc::clone(acks), _heartbeat: beat };
        heartbeat::start(held.collect(), now).map(guard).collect()
    }

    /// Reports the result of the job, and retries while the lease is valid. The lease is renewed
    /// meanwhile, so that an outage does not cause finished work to be repeated.
    async fn report_result(&self, command: Command) -> Result<Settled, QueueError> {
        loop {
            match self.report_result_once(&command).await {
                Err(error) if is_transient(&error) && self.job.0.now() < self.deadline() => {
                    tracing::debug!(%error, "the result of a job was not confirmed; retrying");
                    tokio::time::sleep(self.job.0.lease().retry_after()).await;
                }
                told => return told,
            }
        }
    }

    async fn report_result_once(&self, command: &Command) -> Result<Settled, QueueError> {
        // An ack that piggybacks on a pop may be confirmed late. A renewal in that interval would
        // find the job gone and report it as lost, so send the ack alone if a renewal is due soon.
        let is_due = self.job.0.lease().renew_at() < self.job.0.now() + ACK_AND_POP_WAIT * 2;
        if is_due || !matches!(command, Command::Ack(ack) if ack.result.is_none()) {
            // Boxed, so that the future of an ack stays small.
            return Box::pin(
                self.job.0.send_receipt_command(command.clone(), CommandOptions::default()),
            )
            .await;
        }
        match self.acks.send_batched(self.receipt().clone()).await? {
            Settled::Stale => Err(QueueError::Stale { receipt: self.receipt().clone() }),
            settled @ (Settled::Done | Settled::Dead) => Ok(settled),
        }
    }

    /// Returns a cloneable handle to the job.
    pub fn delivered(&self) -> Delivered {
        self.job.clone()
    }

    /// Acknowledges the job as done, which removes it and stores its
    /// [result](Delivered::set_result).
    ///
    /// # Errors
    /// `Stale`: the lease was already lost; the job will be, or was, delivered again. `Fault`: not
    /// confirmed before the lease ended; if the command did not arrive, the job is delivered again.
    ///
    /// # Cancel safety
    /// If the command did not arrive, this is the same as dropping the guard.
    pub async fn ack(self) -> Result<(), QueueError> {
        let receipt = self.receipt().clone();
        let result = self.job.0.result.lock().take();
        let command = match result {
            Some(result) => Command::ack_with_result(receipt, result),
            None => Command::ack(vec![receipt]),
        };
        self.report_result(command).await.map(drop)
    }

    /// Reports a failure: the job is delivered again after `delay` (`None`: its own backoff), or
    /// moves to the dead letters if this was its last attempt. Returns true if it has moved there.
    ///
    /// # Errors
    /// See [`Self::ack`].
    ///
    /// # Cancel safety
    /// See [`Self::ack`].
    pub async fn nack(
        self,
        delay: Option<Duration>,
        error: impl Into<String>,
    ) -> Result<bool, QueueError> {
        let receipts = vec![self.receipt().clone()];
        let command =
            Command::Nack { receipts, delay_ms: delay.map(millis), error: truncate_error(error) };
        Ok(self.report_result(command).await? == Settled::Dead)
    }

    /// Reports a permanent failure: the job moves to the dead letters.
    ///
    /// # Errors
    /// See [`Self::ack`].
    ///
    /// # Cancel safety
    /// See [`Self::ack`].
    pub async fn reject(self, error: impl Into<String>) -> Result<(), QueueError> {
        let receipts = vec![self.receipt().clone()];
        let command = Command::Reject { receipts, error: truncate_error(error) };
        self.report_result(command).await.map(drop)
    }

    /// Returns the job to the queue: it is available immediately, and this delivery does not count.
    ///
    /// # Errors
    /// See [`Self::ack`].
    ///
    /// # Cancel safety
    /// See [`Self::ack`].
    pub async fn release(self) -> Result<(), QueueError> {
        self.release_after(Duration::ZERO).await
    }

    /// Like [`Self::release`], but the job is delivered again only after `delay`, at most 30 days.
    ///
    /// # Errors
    /// See [`Self::ack`].
    ///
    /// # Cancel safety
    /// See [`Self::ack`].
    pub async fn release_after(self, delay: Duration) -> Result<(), QueueError> {
        self.report_result(Command::release(vec![self.receipt().clone()], millis(delay)))
            .await
            .map(drop)
    }

    /// Changes the length of the lease, which starts again now and is renewed as before.
    /// Long-running jobs do not need this, but a longer lease survives a longer disconnection.
    ///
    /// # Errors
    /// See [`Self::ack`].
    ///
    /// # Cancel safety
    /// The lease may have been extended.
    pub async fn extend(&self, lease: Duration) -> Result<(), QueueError> {
        heartbeat::extend(&self.job.0, Some(lease), CommandOptions::default()).await
    }
}

fn is_unsupported_by_cluster(error: &QueueError) -> bool {
    matches!(error, QueueError::Fault(fault) if fault.code == Code::Incompatible)
}

fn is_transient(error: &QueueError) -> bool {
    error.is_retryable() && !is_unsupported_by_cluster(error)
}

fn truncate_error(error: impl Into<String>) -> String {
    dsync_core::text::abridged(&error.into(), dsync_core::queue::ERROR_MAX)
}
