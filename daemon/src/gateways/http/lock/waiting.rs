//! How a request by HTTP waits: its clock, its time limits, and what undoes it.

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

use crate::gateways::http::backend::NodeBackend;
use crate::gateways::http::rollback::Rollback;
use crate::gateways::node::ANSWER_TIMEOUT;

/// Time for a node to answer a poll, besides its wait. Then another one is asked, while the lease still lasts.
const ATTEMPT: Duration = Duration::from_secs(2);
/// The first reading of the clock: a lease may have begun so much earlier.
const START: Duration = Duration::from_millis(DAY_MS);

/// The node, for a request that waits.
pub(super) struct NodeWaiter<'a> {
    backend: &'a NodeBackend,
    begun: Instant,
}

impl<'a> NodeWaiter<'a> {
    pub(super) fn new(backend: &'a NodeBackend) -> Self {
        Self { backend, begun: Instant::now() }
    }

    /// For an answer that is final: the cluster ends the `wait`, and its verdict needs time too.
    pub(super) fn until_decided(&self, wait: Duration) -> Limits {
        Limits { parks: false, ..self.until_parked(wait + ANSWER_TIMEOUT / 2) }
    }

    /// For an answer that is a ticket after this time.
    pub(super) fn until_parked(&self, poll: Duration) -> Limits {
        let deadline = START + self.backend.until.saturating_duration_since(self.begun);
        Limits { until: START + poll, parks: true, deadline, patience: ANSWER_TIMEOUT }
    }

    /// Time until a lease ends at the cluster.
    pub(super) fn left(&self, lease: Lease) -> Duration {
        (lease.confirmed + lease.ttl).saturating_sub(self.now())
    }
}

impl Waiter for NodeWaiter<'_> {
    type Failure = Error;

    fn now(&self) -> Duration {
        START + self.begun.elapsed()
    }

    async fn send(&self, request: LockRequest, timeout: Option<Duration>) -> Result<LockReply> {
        let mut attempt = self.backend.clone();
        attempt.until = if let LockRequest::Await { wait_ms, .. } = request {
            attempt.until.min(Instant::now() + Duration::from_millis(wait_ms) + ATTEMPT)
        } else {
            // The request may have waited for hours, and its answer has its time from now on.
            Instant::now() + timeout.unwrap_or(ANSWER_TIMEOUT)
        };
        Ok(attempt.lock(request).await?.reply)
    }

    fn is_stopping(&self) -> bool {
        self.backend.node.stop.is_cancelled()
    }
}

/// The lease of a session, by a view that was `asked` for then.
pub(super) fn lease_of(session: &SessionView, asked: Duration) -> Lease {
    let [ttl, left] = [session.ttl_ms, session.expires_in_ms].map(Duration::from_millis);
    Lease { confirmed: asked.saturating_sub(ttl.saturating_sub(left)), ttl }
}

/// The wait of a new request, which is withdrawn when this is dropped: it has failed, or its caller has left.
pub(super) struct Pending<'a> {
    backend: &'a NodeBackend,
    pub(super) wait: Wait,
    is_armed: bool,
}

impl<'a> Pending<'a> {
    pub(super) fn new(backend: &'a NodeBackend, limits: Limits) -> Self {
        let wait = Wait::new(RequestKey::Detached(backend.id), limits);
        // A caller with a key may retry, and then gets the same grant. If it does not, the short lease ends.
        Self { backend, wait, is_armed: !backend.has_key }
    }

    /// Hands the withdrawal over to the response.
    pub(super) fn rollback(&mut self) -> Option<Rollback> {
        let withdrawal = self.wait.withdrawal().filter(|_| std::mem::take(&mut self.is_armed))?;
        Some(Rollback::by(give_back(self.backend.clone(), withdrawal)))
    }

    /// Withdraws a conversion, also one with a key, if this is dropped after the caller's token has ended. It has no
    /// short lease that would end it, and a withdrawal takes back no conversion that is done.
    pub(super) fn end_with_token(&self) -> Rollback {
        let (backend, key) = (self.backend.clone(), RequestKey::Detached(self.backend.id));
        Rollback::by(async move {
            if backend.node.token_ended().now_or_never().is_some() {
                give_back(backend, Withdrawal::Cancel(key)).await;
            }
        })
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        drop(self.rollback());
    }
}

async fn give_back(backend: NodeBackend, withdrawal: Withdrawal) {
    if let Err(error) = withdraw(&Locks(&backend.renewed()), withdrawal).await {
        tracing::debug!("a request was not withdrawn, and ends with its lease: {}", error.fault);
    }
}
