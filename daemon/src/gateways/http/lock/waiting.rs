//! The clock, timeouts and rollback of an HTTP request that waits for a lock.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::withdraw;
use dsync::wait::Waiter;
use dsync_core::lock::wait::{Limits, Wait, Withdrawal};
use dsync_core::lock::{DAY_MS, Lease, RequestKey, SessionView};
use dsync_ops::lock::service::Locks;
use dsync_ops::{Backend as _, Error, Result};
use futures::FutureExt as _;
use tokio::time::Instant;

use crate::gateways::http::backend::HttpBackend;
use crate::gateways::http::rollback::Rollback;
use crate::gateways::node::ANSWER_TIMEOUT;

/// Timeout for a node to answer a poll, excluding the poll's wait. It is short so that another node
/// can be tried before the lease expires.
const POLL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The initial value of the waiter's clock. It is nonzero so that the clock can represent a lease
/// that began before the request.
const CLOCK_OFFSET: Duration = Duration::from_millis(DAY_MS);

/// A [`Waiter`] that sends its lock requests through this node.
pub(super) struct NodeWaiter<'a> {
    backend: &'a HttpBackend,
    started: Instant,
}

impl<'a> NodeWaiter<'a> {
    pub(super) fn new(backend: &'a HttpBackend) -> Self {
        Self { backend, started: Instant::now() }
    }

    /// Returns the limits for a request that waits for a final decision. The cluster enforces
    /// `wait`, so the limits allow extra time for its decision to arrive.
    pub(super) fn blocking_wait_limits(&self, wait: Duration) -> Limits {
        Limits { parks: false, ..self.long_poll_limits(wait + ANSWER_TIMEOUT / 2) }
    }

    /// Returns the limits for a request that gets a ticket if it is still waiting after `poll`.
    pub(super) fn long_poll_limits(&self, poll: Duration) -> Limits {
        let deadline = CLOCK_OFFSET + self.backend.until.saturating_duration_since(self.started);
        Limits { until: CLOCK_OFFSET + poll, parks: true, deadline, patience: ANSWER_TIMEOUT }
    }

    /// Returns the remaining time of `lease`, measured on this waiter's clock.
    pub(super) fn remaining_ttl(&self, lease: Lease) -> Duration {
        (lease.confirmed + lease.ttl).saturating_sub(self.now())
    }
}

impl Waiter for NodeWaiter<'_> {
    type Failure = Error;

    fn now(&self) -> Duration {
        CLOCK_OFFSET + self.started.elapsed()
    }

    async fn send(&self, request: LockRequest, timeout: Option<Duration>) -> Result<LockReply> {
        let mut attempt = self.backend.clone();
        attempt.until = if let LockRequest::Await { wait_ms, .. } = request {
            attempt
                .until
                .min(Instant::now() + Duration::from_millis(wait_ms) + POLL_ATTEMPT_TIMEOUT)
        } else {
            // The request may have waited for hours, so measure this timeout from now.
            Instant::now() + timeout.unwrap_or(ANSWER_TIMEOUT)
        };
        Ok(attempt.lock(request).await?.reply)
    }

    fn is_stopping(&self) -> bool {
        self.backend.node.stop.is_cancelled()
    }
}

/// Computes a session's lease from a view of the session that was requested at time `requested_at`.
pub(super) fn session_lease(session: &SessionView, requested_at: Duration) -> Lease {
    let [ttl, left] = [session.ttl_ms, session.expires_in_ms].map(Duration::from_millis);
    Lease { confirmed: requested_at.saturating_sub(ttl.saturating_sub(left)), ttl }
}

/// A guard that withdraws a new lock request when dropped, which happens if the request fails or
/// its caller disconnects. A request with an idempotency key is not withdrawn.
pub(super) struct WaitGuard<'a> {
    backend: &'a HttpBackend,
    pub(super) wait: Wait,
    is_armed: bool,
}

impl<'a> WaitGuard<'a> {
    pub(super) fn new(backend: &'a HttpBackend, limits: Limits) -> Self {
        let wait = Wait::new(RequestKey::Detached(backend.id), limits);
        // Do not withdraw a request with an idempotency key: its caller may retry and get the same
        // grant. Without a retry, the short lease expires.
        Self { backend, wait, is_armed: !backend.has_key }
    }

    /// Disarms this guard, and returns the withdrawal as a rollback to attach to the response.
    pub(super) fn take_rollback(&mut self) -> Option<Rollback> {
        let withdrawal = self.wait.withdrawal().filter(|_| std::mem::take(&mut self.is_armed))?;
        Some(Rollback::new(withdraw_request_best_effort(self.backend.clone(), withdrawal)))
    }

    /// Returns a guard that withdraws a conversion if it is dropped after the caller's token was
    /// revoked or has expired.
    ///
    /// This applies even with an idempotency key, because a conversion has no short lease that
    /// would end it. A withdrawal never undoes a completed conversion.
    pub(super) fn token_invalidation_guard(&self) -> Rollback {
        let backend = self.backend.clone();
        let key = RequestKey::Detached(self.backend.id);
        Rollback::new(async move {
            if backend.node.token_invalidated().now_or_never().is_some() {
                withdraw_request_best_effort(backend, Withdrawal::Cancel(key)).await;
            }
        })
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        drop(self.take_rollback());
    }
}

async fn withdraw_request_best_effort(backend: HttpBackend, withdrawal: Withdrawal) {
    if let Err(error) = withdraw(&Locks(&backend.with_new_deadline()), withdrawal).await {
        tracing::debug!(
            "cannot withdraw a lock request; it will expire with its lease: {}",
            error.fault
        );
    }
}
