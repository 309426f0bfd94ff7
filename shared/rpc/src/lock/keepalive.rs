//! Renews a session's lease in the background.

use std::sync::Weak;
use std::time::Duration;

use dsync_core::lock::SessionId;

use super::inner::Inner;
use crate::lease::{self, CLOCK_CHECK_INTERVAL};

/// Renews the lease for as long as the session has a handle and has not ended.
pub(super) async fn keep_alive(session: Weak<Inner>) {
    let mut not_before = Duration::ZERO;
    loop {
        let Some(inner) = session.upgrade() else { return };
        let due = inner.lease().renew_in(inner.now(), not_before);
        let over = inner.cancellation_token();
        drop(inner);
        tokio::select! {
            () = over.cancelled() => return,
            () = tokio::time::sleep(due.min(CLOCK_CHECK_INTERVAL)) => {}
        }
        if due > CLOCK_CHECK_INTERVAL {
            continue;
        }
        match renew(&session).await {
            Some(next) => not_before = next,
            None => return,
        }
    }
}

/// Sends one keep-alive. Returns the earliest time for the next one, or `None` if the session has
/// ended.
///
/// No strong reference is held during the request, so that dropping the last handle ends the
/// session.
async fn renew(session: &Weak<Inner>) -> Option<Duration> {
    let inner = session.upgrade()?;
    let client = inner.client.clone();
    let id = inner.id;
    let left = inner.time_left();
    if left.is_zero() {
        inner.end();
        log_renewal_failure(id, "its lease expired before a keep-alive was acknowledged", true);
        return None;
    }
    let sent = inner.now();
    let lease = inner.lease();
    drop(inner);
    let renewed = lease::renew(&client, id, lease).await;
    let inner = session.upgrade()?;
    match renewed {
        Ok(expires_in) => {
            // Once the loss was reported, the program may have given up its locks, so a later
            // answer must be ignored.
            if inner.is_valid() {
                inner.record_keep_alive(sent, expires_in);
            }
            Some(Duration::ZERO)
        }
        Err(fault) if lease::has_ended(&fault) => {
            inner.end();
            log_renewal_failure(id, &fault.message, true);
            None
        }
        Err(fault) => {
            log_renewal_failure(id, &fault.message, false);
            Some(inner.now() + inner.lease().retry_after())
        }
    }
}

fn log_renewal_failure(session: SessionId, why: &str, over: bool) {
    if over {
        tracing::warn!(session = session.0, why, "the session has ended");
    } else {
        tracing::debug!(session = session.0, why, "a keep-alive failed; retrying");
    }
}
