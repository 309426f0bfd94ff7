//! The short lease of a request that waits in a session with a long one.

use std::convert::Infallible;
use std::time::Duration;

use dsync_core::lock::Lease;
use parking_lot::Mutex;

use super::inner::{CLOCK_CHECK_INTERVAL, Inner};
use crate::lease;
use crate::oneshot_acquire::WAITING;

/// The lease of one request, as its client counts it.
pub(super) struct WaitingLease<'a> {
    session: &'a Inner,
    lease: Mutex<Lease>,
    /// It has run out once, so a later renewal says nothing about the request.
    had_gap: Mutex<bool>,
}

impl<'a> WaitingLease<'a> {
    /// That of a request which is sent now.
    pub(super) fn begin(session: &'a Inner) -> Self {
        let lease = Mutex::new(Lease { confirmed: session.now(), ttl: WAITING });
        Self { session, lease, had_gap: Mutex::new(false) }
    }

    /// Renews the lease whenever that is due.
    pub(super) async fn keep(&self) -> Infallible {
        loop {
            let due = self.lease.lock().renew_in(self.session.now(), Duration::ZERO);
            if due.is_zero() {
                self.renew().await;
            } else {
                tokio::time::sleep(due.min(CLOCK_CHECK_INTERVAL)).await;
            }
        }
    }

    /// Sends keep-alives until one is acknowledged. After a grant, that confirms it. Returns false if the
    /// cluster may have cancelled the request.
    ///
    /// It does not return if the session has ended: the caller waits for that too.
    pub(super) async fn renew(&self) -> bool {
        let session = self.session;
        loop {
            let sent = session.now();
            // As one that is fresh: each attempt gets its time, even after a gap.
            let fresh = Lease { confirmed: sent, ttl: WAITING };
            match lease::renew(&session.client, session.id, fresh).await {
                Ok(_) => {
                    let before = std::mem::replace(&mut *self.lease.lock(), fresh);
                    let mut had_gap = self.had_gap.lock();
                    *had_gap |= before.left(session.now()).is_zero();
                    return !*had_gap;
                }
                Err(fault) if lease::has_ended(&fault) => session.end(),
                Err(fault) => tracing::debug!(%fault, "a waiting request was not renewed"),
            }
            tokio::time::sleep(fresh.retry_after()).await;
        }
    }
}
