//! Renews the lease of a job in the background.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dsync_core::queue::Command;
use dsync_core::time::millis;
use tokio::sync::oneshot;

use super::call::CommandOptions;
use super::error::QueueError;
use super::guard::{CLOCK_CHECK_INTERVAL, JobLease};
use super::stop::StopReason;

/// Keeps the lease of a job renewed until this value is dropped.
pub(super) struct Heartbeat {
    held: Arc<JobLease>,
    /// Shared by the jobs of one pop. Dropping the last clone cancels their shared timer.
    _pop: Arc<oneshot::Sender<()>>,
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        self.held.is_dropped.store(true, Ordering::SeqCst);
        self.held.changed.notify_waiters();
    }
}

/// Starts the heartbeats for the jobs of a pop. They share one timer at first, and only the jobs
/// that outlast it get a task, so a quick job needs no task or timer of its own.
pub(super) fn start(
    jobs: Vec<Arc<JobLease>>,
    now: Duration,
) -> impl Iterator<Item = (Arc<JobLease>, Heartbeat)> {
    let (pop, all_dropped) = oneshot::channel();
    if let Some(due) = jobs.iter().map(|held| held.lease().renew_in(now, Duration::ZERO)).min() {
        let jobs: Vec<_> = jobs.iter().map(Arc::downgrade).collect();
        drop(tokio::spawn(async move {
            if tokio::time::timeout(due.min(CLOCK_CHECK_INTERVAL), all_dropped).await.is_err() {
                for held in jobs.iter().filter_map(Weak::upgrade) {
                    drop(tokio::spawn(run(held)));
                }
            }
        }));
    }
    let pop = Arc::new(pop);
    jobs.into_iter()
        .map(move |held| (Arc::clone(&held), Heartbeat { held, _pop: Arc::clone(&pop) }))
}

/// Runs until the guard is dropped or the lease is lost.
async fn run(held: Arc<JobLease>) {
    tokio::select! {
        biased;
        () = wait_until_dropped(&held) => {}
        () = renew_until_stopped(&held) => held.stop(StopReason::LeaseLost),
    }
}

async fn wait_until_dropped(held: &JobLease) {
    loop {
        let changed = held.changed.notified();
        if held.is_dropped.load(Ordering::SeqCst) {
            return;
        }
        changed.await;
    }
}

/// Extends the lease whenever a renewal is due, and returns when the work must stop.
async fn renew_until_stopped(held: &JobLease) {
    let mut not_before = Duration::ZERO;
    loop {
        let due = held.lease().renew_in(held.now(), not_before);
        tokio::time::sleep(due.min(CLOCK_CHECK_INTERVAL)).await;
        if due > CLOCK_CHECK_INTERVAL {
            continue;
        }
        // Most jobs finish before their first extension, so box this future to keep their tasks
        // small.
        match Box::pin(try_extend_lease(held)).await {
            Some(next) => not_before = next,
            None => return,
        }
    }
}

/// Extends the lease once. Returns the time before which it must not be tried again (0 after a
/// success), or `None` if the lease is lost.
async fn try_extend_lease(held: &JobLease) -> Option<Duration> {
    let receipt = &held.delivery.receipt;
    let lease = held.lease();
    let left = held.time_left();
    if left.is_zero() {
        log_lease_loss(held, "the lease expired before an extension was acknowledged");
        return None;
    }
    // Limit this attempt, so that there is time for another before the lease ends.
    let timeout = held.client.write_timeout(lease.keep_alive_timeout()).min(left);
    let options = CommandOptions { timeout: Some(timeout), ..CommandOptions::default() };
    match extend(held, None, options).await {
        Ok(()) => Some(Duration::ZERO),
        Err(QueueError::Stale { .. }) => {
            log_lease_loss(held, "the node refused to extend the lease");
            None
        }
        Err(error) => {
            tracing::debug!(%receipt, why = %error, "a lease was not extended; retrying");
            Some(held.now() + lease.retry_after())
        }
    }
}

fn log_lease_loss(held: &JobLease, why: &str) {
    if held.stop_reason() == Some(StopReason::LeaseLost) {
        tracing::warn!(receipt = %held.delivery.receipt, why, "the lease of a job was lost");
    }
}

/// Extends the lease once, with a new length or the current one.
pub(super) async fn extend(
    held: &JobLease,
    lease: Option<Duration>,
    options: CommandOptions,
) -> Result<(), QueueError> {
    // Send one extension at a time. If two were reordered, the node and this client would disagree
    // about the length of the lease.
    let _turn = held.extending.lock().await;
    let lease = lease.unwrap_or_else(|| held.lease().ttl);
    let receipts = vec![held.delivery.receipt.clone()];
    let sent = held.now();
    held.send_or_stop_if_stale(Command::Extend { receipts, lease_ms: millis(lease) }, options)
        .await?;
    held.record_extension(sent, lease);
    Ok(())
}
