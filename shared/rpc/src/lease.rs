//! Keeping held locks: how their lease is renewed, and their loss noticed. [`Session`](crate::lock::Session) and
//! `dsctl` use this.

use std::time::Duration;

use dsync_core::lock::{GrantStatus, Lease, SessionId, Token};
use dsync_core::protocol::name::Name;
use dsync_core::{Code, Fault};

use crate::api::{LockReply, LockRequest};
use crate::client::{CallOptions, Client};
use crate::dial::millis;

/// Maximum time between two checks of the clock: tokio's timers stop while the machine is
/// suspended, but the lease does not.
pub(crate) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum wait of one long poll.
const SLICE: Duration = Duration::from_secs(2);
/// Pause after a failed poll.
const RETRY: Duration = Duration::from_millis(200);
/// Minimum time for a keep-alive.
const LEAST: Duration = Duration::from_millis(200);

/// Renews the lease of a session, and returns how long it is now, from the call on.
///
/// # Errors
/// See [`has_ended`]; after all others it can be tried again, and there is time left for that.
pub async fn renew(client: &Client, session: SessionId, lease: Lease) -> Result<Duration, Fault> {
    let left = lease.left(client.net().boot_time()).max(LEAST);
    let timeout = left.min(client.write_timeout(lease.attempt()));
    let options = CallOptions { timeout, ..CallOptions::default() };
    let reply = client.lock(LockRequest::KeepAlive { session }, options).await?.result?;
    let LockReply::KeptAlive { expires_in_ms } = reply else { return Err(unexpected(&reply)) };
    Ok(Duration::from_millis(expires_in_ms))
}

/// The session that could not be renewed has ended.
pub const fn has_ended(fault: &Fault) -> bool {
    matches!(fault.code, Code::SessionExpired | Code::NotFound)
}

/// Waits until a grant is in another state than the `known` one, or for some seconds: a lock can be taken away by
/// force or by wound-wait while its session is valid. `None`: no node answers, and the lease decides.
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
    let request = LockRequest::Holding { lock, token, known, wait_ms: millis(SLICE) };
    let options = CallOptions { timeout: 2 * SLICE, ..CallOptions::default() };
    let answer = client.lock(request, options).await;
    if let Ok(LockReply::Holding(status)) = answer.and_then(|answer| answer.result) {
        return Some(status);
    }
    tokio::time::sleep(RETRY).await;
    None
}

pub(crate) fn unexpected(reply: &LockReply) -> Fault {
    Fault::new(Code::Internal, format!("unexpected reply: {reply:?}"))
}
