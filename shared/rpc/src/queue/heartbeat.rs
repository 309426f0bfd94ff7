//! Renews the lease of a job in the background.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::queue::Command;
use tokio_util::sync::CancellationToken;

use super::call::CommandOptions;
use super::error::QueueError;
use super::guard::{CLOCK_CHECK_INTERVAL, JobLease};
use super::stop::StopReason;
use crate::dial::millis;

/// Runs until the guard is dropped or the lease is lost.
pub(super) async fn run(held: Arc<JobLease>, ended: CancellationToken) {
    tokio::select! {
        () = ended.cancelled() => {}
        () = keep(&held) => held.stop(StopReason::LeaseLost),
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
    let (lease, left) = (held.lease(), held.time_left());
    if left.is_zero() {
        note_end(held, "it expired before an extension was acknowledged");
        return None;
    }
    // There must be time for another attempt before the lease ends.
    let options =
        CommandOptions { timeout: Some(lease.attempt().min(left)), ..CommandOptions::default() };
    match extend(held, None, options).await {
        Ok(()) => Some(Duration::ZERO),
        Err(QueueError::Stale { .. }) => {
            note_end(held, "the node says so");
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
