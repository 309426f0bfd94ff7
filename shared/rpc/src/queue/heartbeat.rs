//! Renews the lease of a job in the background.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dsync_core::queue::Command;
use tokio::sync::oneshot;

use super::call::CommandOptions;
use super::error::QueueError;
use super::guard::{CLOCK_CHECK_INTERVAL, JobLease};
use super::stop::StopReason;
use crate::dial::millis;

/// Keeps up the lease of a job until it is dropped.
pub(super) struct Heartbeat {
    held: Arc<JobLease>,
    /// Shared by the jobs of a pop: the last one ends their common wait.
    _pop: Arc<oneshot::Sender<()>>,
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        self.held.is_dropped.store(true, Ordering::SeqCst);
        self.held.changed.notify_waiters();
    }
}

/// Starts the heartbeats for the jobs of a pop. They wait together for the first look at the clock,
/// so a quick job needs no task or timer of its own.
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
        () = dropped(&held) => {}
        () = keep(&held) => held.stop(StopReason::LeaseLost),
    }
}

async fn dropped(held: &JobLease) {
    loop {
        let changed = held.changed.notified();
        if held.is_dropped.load(Ordering::SeqCst) {
            return;
        }
        changed.await;
    }
}

/// Returns when the work must stop.
async fn keep(held: &JobLease) {
    let mut not_before = Duration::ZERO;
    loop {
        let due = held.lease().renew_in(held.now(), not_before);
        tokio::time::sleep(due.min(CLOCK_CHECK_INTERVAL)).await;
        if due > CLOCK_CHECK_INTERVAL {
            continue;
        }
        // Boxed: most jobs end before this, and their tasks stay small.
        match Box::pin(beat(held)).await {
            Some(next) => not_before = next,
            None => return,
        }
    }
}

/// Extends the lease once. Returns the time before which it must not be tried again (0 after a
/// success), or `None` if the lease is lost.
async fn beat(held: &JobLease) -> Option<Duration> {
    let receipt = &held.delivery.receipt;
    let lease = held.lease();
    let left = held.time_left();
    if left.is_zero() {
        note_end(held, "the lease expired before an extension was acknowledged");
        return None;
    }
    // There must be time for another attempt before the lease ends.
    let timeout = held.client.write_timeout(lease.attempt()).min(left);
    let options = CommandOptions { timeout: Some(timeout), ..CommandOptions::default() };
    match extend(held, None, options).await {
        Ok(()) => Some(Duration::ZERO),
        Err(QueueError::Stale { .. }) => {
            note_end(held, "the node refused to extend the lease");
            None
        }
        Err(error) => {
            tracing::debug!(%receipt, why = %error, "a lease was not extended; retrying");
            Some(held.now() + lease.retry_after())
        }
    }
}

fn note_end(held: &JobLease, why: &str) {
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
    // One at a time: if two extensions overtook each other, the node and this side would have
    // different lengths.
    let _turn = held.extending.lock().await;
    let lease = lease.unwrap_or_else(|| held.lease().ttl);
    let receipts = vec![held.delivery.receipt.clone()];
    let sent = held.now();
    held.go_on(Command::Extend { receipts, lease_ms: millis(lease) }, options).await?;
    held.acknowledge(sent, lease);
    Ok(())
}
