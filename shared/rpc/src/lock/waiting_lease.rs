//! The short lease of a request that waits in a session with a long one.

use std::convert::Infallible;
use std::time::Duration;

use dsync_core::lock::{Command, Grant, Lease, Outcome, RequestKey};

use super::error::LockError;
use super::inner::{CLOCK_CHECK_INTERVAL, Inner, ask};
use crate::lease;
use crate::oneshot_acquire::WAITING;

/// Renews the lease of a request that is sent now, whenever that is due.
pub(super) async fn keep(session: &Inner) -> Infallible {
    let mut due = Lease { confirmed: session.now(), ttl: WAITING }.renew_at();
    loop {
        let renewal = Lease { confirmed: session.now(), ttl: WAITING };
        if renewal.confirmed < due {
            let left = due.saturating_sub(renewal.confirmed);
            tokio::time::sleep(left.min(CLOCK_CHECK_INTERVAL)).await;
            continue;
        }
        // If the session has ended, the request has too, and its caller learns that.
        due = match lease::renew(&session.client, session.id, renewal).await {
            Ok(_) => renewal.renew_at(),
            Err(_) => session.now() + renewal.retry_after(),
        };
    }
}

/// Confirms the grants of such a request. A keep-alive would too, but it waits for company in the log, and
/// does not tell whether it came in time.
///
/// # Errors
/// `Cancelled` if the cluster has taken the grants back; `SessionLost`; `Fault`.
pub(super) async fn confirm(
    session: &Inner,
    grants: &[Grant],
    timeout: Duration,
) -> Result<(), LockError> {
    // One that was entered is held either way.
    let Some(new) = grants.iter().min_by_key(|grant| grant.count) else { return Ok(()) };
    let renew = Command::Renew { lock: new.lock.clone(), token: new.token, ttl_ms: None };
    let request = session.request(renew);
    let _answered = Answered(session, request.key);
    let outcome = ask(&session.client, request, timeout).await?;
    if outcome == Outcome::SessionExpired {
        session.end();
        return Err(LockError::SessionLost);
    }
    if matches!(outcome, Outcome::Renewed { .. }) { Ok(()) } else { Err(LockError::Cancelled) }
}

/// Lets the cluster forget an answer, also if nobody has waited for it.
struct Answered<'a>(&'a Inner, RequestKey);

impl Drop for Answered<'_> {
    fn drop(&mut self) {
        self.0.answered(self.1);
    }
}
