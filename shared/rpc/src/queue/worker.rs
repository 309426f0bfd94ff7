//! The main loop of a consumer: pop jobs, call the handler, report the result.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::queue::DELAY_MAX_MS;
use dsync_core::time::ExponentialBackoff;
use futures::FutureExt as _;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::call::stats;
use super::consumer::Consumer;
use super::error::QueueError;
use super::failed_jobs::{FailedJobs, Fate};
use super::follow_up::run_in_job_scope;
use super::guard::{Delivered, JobGuard};
use super::intake::{Intake, Place};
use super::stop::StopReason;

/// The initial delay before retrying a failed pop. It doubles after each failure.
const RETRY_MIN: Duration = Duration::from_millis(100);
/// Maximum pause after a failed pop.
const RETRY_MAX: Duration = Duration::from_secs(5);

/// While draining, how long to wait for jobs that a limit holds back before checking the queue's
/// counts again.
const THROTTLED_JOB_WAIT: Duration = Duration::from_secs(1);

/// Timeout for requeuing a job after the grace period.
const REQUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for confirming the result of a finished job after the grace period.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for an aborted handler to reach an `.await`.
const HANDLER_ABORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a handler did not complete a job. Any error can be converted to `Retry` with `?`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Deliver the job again later; after the last attempt, move it to the dead letters.
    Retry {
        /// The delay before the next delivery, or `None` to use the job's backoff.
        delay: Option<Duration>,
        /// The reason, stored with the job.
        error: String,
    },
    /// Move the job to the dead letters without further attempts.
    Reject {
        /// The reason, stored with the job.
        error: String,
    },
}

impl Failure {
    /// Deliver the job again after its own backoff.
    pub fn retry(error: impl fmt::Display) -> Self {
        Self::Retry { delay: None, error: error.to_string() }
    }

    /// Deliver the job again after this delay, at most 30 days.
    pub fn retry_in(delay: Duration, error: impl fmt::Display) -> Self {
        Self::Retry { delay: Some(delay), error: error.to_string() }
    }

    /// Do not deliver the job again.
    pub fn reject(error: impl fmt::Display) -> Self {
        Self::Reject { error: error.to_string() }
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::retry(error)
    }
}

/// A pop in flight. It yields `None` if the worker is draining and no job is ready.
type PopInFlight = Pin<Box<dyn Future<Output = Result<Option<Vec<JobGuard>>, QueueError>> + Send>>;

/// What a worker does when the queue has nothing ready.
#[derive(Debug, Clone, Copy)]
enum WhenEmpty {
    Wait,
    End,
}

/// The pops of a worker, one at a time.
struct Pops<'a> {
    consumer: &'a Consumer,
    when_empty: WhenEmpty,
    in_flight: Option<PopInFlight>,
    backoff: ExponentialBackoff,
    /// Whether the last pop found no ready job.
    is_empty: bool,
    /// Set if a job has ended or was requeued since the last pop began, which may have made a job
    /// ready.
    has_changed: bool,
}

impl<'a> Pops<'a> {
    fn new(consumer: &'a Consumer, when_empty: WhenEmpty) -> Self {
        let in_flight = None;
        let backoff = ExponentialBackoff::new(RETRY_MIN, RETRY_MAX);
        Self { consumer, when_empty, in_flight, backoff, is_empty: false, has_changed: false }
    }

    const fn is_drained(&self) -> bool {
        self.is_empty && !self.has_changed
    }

    /// Waits for the pop in flight, or starts one for `room` jobs. Stays pending if there is no
    /// room or the queues are drained. Cancel safe.
    async fn next(&mut self, room: u32) -> Result<Vec<JobGuard>, QueueError> {
        if self.in_flight.is_none() && room > 0 && !self.is_drained() {
            (self.is_empty, self.has_changed) = (false, false);
            self.in_flight = Some(self.consumer.start_pop(room, self.when_empty));
        }
        let Some(pop) = &mut self.in_flight else { return std::future::pending().await };
        let taken = pop.await;
        self.in_flight = None;
        match taken {
            Ok(jobs) => {
                self.is_empty = jobs.is_none();
                self.backoff.reset();
                Ok(jobs.unwrap_or_default())
            }
            Err(error) if error.is_retryable() => {
                tracing::warn!(%error, "cannot pop jobs; retrying");
                self.in_flight = Some(empty_pop_after(self.backoff.advance()));
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }
}

impl Consumer {
    /// Runs until [`shutdown`](Consumer::shutdown): pops jobs and calls `handler` for each, with up
    /// to `concurrency` jobs at the same time.
    ///
    /// ```no_run
    /// # async fn example(client: dsync::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use dsync::queue::{Consumer, ConsumerOptions, Delivered, Failure};
    ///
    /// async fn send_mail(job: Delivered) -> Result<(), Failure> {
    ///     let text = std::str::from_utf8(job.payload()).map_err(Failure::reject)?;
    ///     println!("sending {text}");
    ///     Ok(())
    /// }
    ///
    /// let options = ConsumerOptions::new("mailer@host7").concurrency(8);
    /// Consumer::new(&client, "mails", options)?.run(send_mail).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// `Ok` acknowledges the job, [`Failure::Retry`] and a panic lead to another delivery, and
    /// [`Failure::Reject`] moves the job to the dead letters.
    ///
    /// The lease is renewed while the handler runs. If the lease is lost, the handler is stopped at
    /// its next `.await`, because another consumer may have the job. The handler is also stopped if
    /// the job is cancelled or exceeds its time limit; the latter counts as a failure. A handler
    /// that observes the stop itself, for example through [`Delivered::lost`], is treated as
    /// stopped even if it then returns `Ok`. During an outage, the consumer keeps retrying.
    ///
    /// # Errors
    /// Returns a `Fault` that retries cannot fix, such as a wrong cluster or an invalid lease,
    /// after the running jobs have finished.
    ///
    /// # Cancel safety
    /// Dropping the future stops the handlers; their jobs are delivered again when their leases
    /// end. Use `shutdown` instead.
    pub async fn run<H, F>(&self, handler: H) -> Result<(), QueueError>
    where
        H: Fn(Delivered) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        self.work(handler, WhenEmpty::Wait).await
    }

    /// Like [`Self::run`], but also ends when no handler runs and each queue has no ready job, or is
    /// paused. It waits for jobs that a limit of the queue holds back, but not for delayed ones.
    ///
    /// # Errors
    /// Returns [`QueueError::JobsFailed`] if one of its jobs became a dead letter, or failed and
    /// awaits a retry. For other errors, see [`Self::run`].
    ///
    /// # Cancel safety
    /// See [`Self::run`].
    pub async fn drain<H, F>(&self, handler: H) -> Result<(), QueueError>
    where
        H: Fn(Delivered) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        self.work(handler, WhenEmpty::End).await
    }

    async fn work<H, F>(&self, handler: H, when_empty: WhenEmpty) -> Result<(), QueueError>
    where
        H: Fn(Delivered) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let handler = Arc::new(handler);
        // Cancels the handlers that are still running after the grace period.
        let hurry = CancellationToken::new();
        let mut working = JoinSet::new();
        let mut intake = Intake::new(self.options.concurrency, self.prefetch);
        let mut pops = Pops::new(self, when_empty);
        // A worker that runs forever must not remember its failed jobs.
        let mut failed = matches!(when_empty, WhenEmpty::End).then(FailedJobs::default);
        let mut stopped = std::pin::pin!(self.stop.cancelled());
        let result = loop {
            while !self.stop.is_cancelled()
                && let Some((job, place)) = intake.start()
            {
                let handler = Arc::clone(&handler);
                let delivered = job.delivered();
                // The call itself may panic before it returns a future.
                let handling =
                    tokio::spawn(run_in_job_scope(async move { handler(delivered).await }));
                let delivered = job.delivered();
                let supervising = supervise_job(job, place, handling, hurry.clone());
                working.spawn(supervising.map(|fate| (delivered, fate)));
            }
            if pops.is_drained() && working.is_empty() && intake.is_empty() {
                break Ok(());
            }
            let room = intake.room();
            tokio::select! {
                biased;
                () = &mut stopped => break Ok(()),
                Some(ended) = working.join_next() => {
                    record_end(ended, &mut failed);
                    pops.has_changed = true;
                }
                has_returned = intake.changed() => pops.has_changed |= has_returned,
                jobs = pops.next(room) => match jobs {
                    Ok(jobs) => intake.add(jobs),
                    Err(error) => break Err(error),
                },
            }
        };
        drop(pops);
        intake.give_back();
        self.finish(working, &hurry, &mut failed).await;
        drop(tokio::time::timeout(REQUEUE_TIMEOUT, intake.given_back()).await);
        // During an outage, an abandoned pop must not delay a worker that was told to stop now.
        let hurried = self.stop_now.cancelled().then(|()| tokio::time::sleep(FINAL_REPORT_TIMEOUT));
        tokio::select! {
            _ = tokio::time::timeout(self.options.grace, self.given_back()) => {}
            () = hurried => {}
        }
        result.and_then(|()| failed.as_ref().map_or(Ok(()), FailedJobs::check))
    }

    fn start_pop(&self, max: u32, when_empty: WhenEmpty) -> PopInFlight {
        let consumer = self.clone();
        Box::pin(async move {
            match when_empty {
                WhenEmpty::Wait => consumer.next_batch(max, Duration::MAX).await.map(Some),
                WhenEmpty::End => consumer.next_ready(max).await,
            }
        })
    }

    /// Pops jobs while draining. Returns `None` if every queue is paused or has no ready job.
    async fn next_ready(&self, max: u32) -> Result<Option<Vec<JobGuard>>, QueueError> {
        let jobs = self.next_batch(max, Duration::ZERO).await?;
        if !jobs.is_empty() {
            return Ok(Some(jobs));
        }
        for queue in self.queues() {
            let stats = stats(&self.client, queue).await?;
            if stats.is_some_and(|stats| stats.ready > 0 && stats.paused.is_none()) {
                return self.next_batch(max, THROTTLED_JOB_WAIT).await.map(Some);
            }
        }
        Ok(None)
    }

    /// Waits for the running handlers to finish, and cancels those that outlast the grace period.
    async fn finish(
        &self,
        mut working: JoinSet<(Delivered, Fate)>,
        hurry: &CancellationToken,
        failed: &mut Option<FailedJobs>,
    ) {
        let all = async {
            while let Some(ended) = working.join_next().await {
                record_end(ended, failed);
            }
        };
        let in_grace = tokio::time::timeout(self.options.grace, all);
        if !matches!(self.stop_now.run_until_cancelled(in_grace).await, Some(Ok(()))) {
            hurry.cancel();
            while let Some(ended) = working.join_next().await {
                record_end(ended, failed);
            }
        }
    }
}

/// Returns a placeholder pop that yields no jobs after `pause`, which delays the next retry.
fn empty_pop_after(pause: Duration) -> PopInFlight {
    tokio::time::sleep(pause).map(|()| Ok(Some(Vec::new()))).boxed()
}

fn record_end(ended: Result<(Delivered, Fate), JoinError>, failed: &mut Option<FailedJobs>) {
    match (ended, failed) {
        (Ok((job, fate)), Some(failed)) => failed.record(&job, fate),
        (Ok(_), None) => {}
        (Err(error), _) => tracing::error!(%error, "a worker's task failed"),
    }
}

/// Waits for the handler, and reports the result of the job.
async fn supervise_job(
    job: JobGuard,
    mut place: Place,
    handling: JoinHandle<Result<(), Failure>>,
    hurry: CancellationToken,
) -> Fate {
    // Also stops the handler if this future is dropped.
    let mut handling = tokio_util::task::AbortOnDropHandle::new(handling);
    let receipt = job.receipt().clone();
    let said = tokio::select! {
        biased;
        said = &mut handling => said,
        reason = job.0.wait_until_stopped() => {
            log_job_warning(&receipt, &format!("{reason}; stopping the handler"));
            if reason == StopReason::LeaseLost {
                return Fate::Retrying;
            }
            // Keep the lease until the handler has stopped, so that no other consumer gets the job
            // or its group's slot.
            handling.abort();
            let stopped = tokio::time::timeout(HANDLER_ABORT_TIMEOUT, handling).await;
            stopped.unwrap_or_else(|_| Ok(Err(Failure::retry(reason))))
        }
        () = hurry.cancelled() => {
            // The handler stops at its next `.await`; only then can another consumer start.
            handling.abort();
            drop(tokio::time::timeout(HANDLER_ABORT_TIMEOUT, handling).await);
            let Ok(released) = tokio::time::timeout(REQUEUE_TIMEOUT, job.release()).await else {
                log_job_warning(&receipt, "requeuing the job was not confirmed in time");
                return Fate::Retrying;
            };
            return fate_after_report(&receipt, released.map(|()| Fate::Returned));
        }
    };
    // A handler that learned it must stop may have returned `Ok` with its work unfinished. Treat
    // that as a failure, because the nodes might still accept an ack.
    let said = match (said, job.0.observed_stop.get()) {
        (Ok(Ok(())), Some(reason)) => Ok(Err(Failure::retry(reason))),
        (result, _) => result,
    };
    if matches!(said, Ok(Ok(()))) {
        place.done();
    }
    // Allow some time after the grace period, or the acknowledgement of a finished job would be
    // cancelled.
    let too_late = hurry.cancelled().then(|()| tokio::time::sleep(FINAL_REPORT_TIMEOUT));
    tokio::select! {
        settled = report_handler_result(job, said) => fate_after_report(&receipt, settled),
        () = too_late => {
            log_job_warning(&receipt, "the result of a job was not confirmed in time");
            Fate::Retrying
        }
    }
}

async fn report_handler_result(
    job: JobGuard,
    said: Result<Result<(), Failure>, JoinError>,
) -> Result<Fate, QueueError> {
    if !matches!(said, Ok(Ok(()))) {
        match job.stop_reason() {
            Some(StopReason::Cancelled) => return job.release().await.map(|()| Fate::Finished),
            Some(limit @ StopReason::TimeLimit(_)) => {
                return fail_attempt(job, None, limit.to_string()).await;
            }
            Some(StopReason::LeaseLost) | None => {}
        }
    }
    match said {
        Ok(Ok(())) => job.ack().await.map(|()| Fate::Finished),
        Ok(Err(Failure::Retry { delay, error })) => {
            // A longer delay would be refused, and the job would come back at once.
            let delay = delay.map(|delay| delay.min(Duration::from_millis(DELAY_MAX_MS)));
            fail_attempt(job, delay, error).await
        }
        Ok(Err(Failure::Reject { error })) => {
            log_job_warning(job.receipt(), &format!("the job is rejected: {error}"));
            job.reject(error).await.map(|()| Fate::Dead)
        }
        Err(error) => fail_attempt(job, None, panic_text(error)).await,
    }
}

async fn fail_attempt(
    job: JobGuard,
    delay: Option<Duration>,
    error: String,
) -> Result<Fate, QueueError> {
    log_job_warning(job.receipt(), &format!("the job has failed: {error}"));
    Ok(if job.nack(delay, error).await? { Fate::Dead } else { Fate::Retrying })
}

fn log_job_warning(receipt: &super::Receipt, what: &str) {
    tracing::warn!(%receipt, "{what}");
}

fn fate_after_report(receipt: &super::Receipt, settled: Result<Fate, QueueError>) -> Fate {
    settled.unwrap_or_else(|error| {
        let what = "the result of a job could not be reported; the job will be delivered again";
        tracing::warn!(%receipt, %error, "{what}");
        Fate::Retrying
    })
}

fn panic_text(error: JoinError) -> String {
    let Ok(cause) = error.try_into_panic() else { return "the handler was stopped".to_owned() };
    let text = cause
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| cause.downcast_ref::<String>().cloned());
    format!("the handler panicked: {}", text.unwrap_or_else(|| "no text".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn handler_panic_is_reported_with_its_message() {
        let panicked = tokio::spawn(async { panic!("no such order") });
        let text = panic_text(panicked.await.unwrap_err());
        assert_eq!(text, "the handler panicked: no such order");
    }

    #[test]
    fn any_error_converts_to_a_retry_failure() {
        let parsed = || -> Result<u32, Failure> { Ok("x".parse::<u32>()?) };
        let error = "invalid digit found in string".to_owned();
        assert_eq!(parsed(), Err(Failure::Retry { delay: None, error }));
    }
}
