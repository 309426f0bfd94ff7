//! Renews the leases of held locks, and detects when a lock is lost. Used by
//! [`Session`](crate::lock::Session) and `dsctl`.

use std::time::Duration;

use dsync_core::lock::{GrantStatus, Lease, SessionId, Token};
use dsync_core::protocol::name::Name;
use dsync_core::time::millis;
use dsync_core::{Code, Fault};

use crate::api::{LockReply, LockRequest};
use crate::client::{CallOptions, Client};

/// Maximum time between two checks of the clock: tokio's timers stop while the machine is
/// suspended, but the lease does not.
pub(crate) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum wait of one long poll.
const POLL_WAIT: Duration = Duration::from_secs(2);
/// The delay before retrying a failed long poll.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Minimum timeout of a keep-alive, unless the timeout of a single attempt is shorter.
const KEEP_ALIVE_TIMEOUT_MIN: Duration = Duration::from_millis(200);

/// Renews the lease of a session, and returns its new duration, counted from the start of the call.
///
/// # Errors
/// [`has_ended`] identifies the errors that mean the session is over. After any other error, the
/// caller can retry.
pub async fn renew(client: &Client, session: SessionId, lease: Lease) -> Result<Duration, Fault> {
    let left = lease.time_remaining(client.net().boot_time()).max(KEEP_ALIVE_TIMEOUT_MIN);
    let timeout = left.min(client.write_timeout(lease.keep_alive_timeout()));
    let options = CallOptions { timeout, ..CallOptions::default() };
    let reply = client.lock(LockRequest::KeepAlive { session }, options).await?.result?;
    let LockReply::KeptAlive { expires_in_ms } = reply else {
        return Err(unexpected_reply_error(&reply));
    };
    Ok(Duration::from_millis(expires_in_ms))
}

/// Returns whether a renewal failed because the session has ended.
pub const fn has_ended(fault: &Fault) -> bool {
    matches!(fault.code, Code::SessionExpired | Code::NotFound)
}

/// Waits up to a few seconds for the status of a grant to differ from `known`, and returns the
/// status.
///
/// A lock can be revoked by force or by wound-wait while its session is valid. Returns `None` if
/// the request fails, in which case the caller must rely on the lease.
///
/// # Cancel safety
/// Cancel safe.
pub async fn await_change(
    client: &Client,
    lock: &Name,
    token: Token,
    known: &GrantStatus,
) -> Option<GrantStatus> {
    let lock = lock.clone();
    let known = known.clone();
    let request = LockRequest::Holding { lock, token, known, wait_ms: millis(POLL_WAIT) };
    let options = CallOptions { timeout: 2 * POLL_WAIT, ..CallOptions::default() };
    let answer = client.lock(request, options).await;
    if let Ok(LockReply::Holding(status)) = answer.and_then(|answer| answer.result) {
        return Some(status);
    }
    tokio::time::sleep(RETRY_DELAY).await;
    None
}

pub(crate) fn unexpected_reply_error(reply: &LockReply) -> Fault {
    Fault::new(Code::Internal, format!("unexpected reply: {reply:?}"))
}
