//! Checks that a retried lock request matches the request that the cluster recorded under its id.

use std::collections::BTreeSet;

use dsync::oneshot_acquire::{AcquireRequest, PendingAcquire};
use dsync_ops::lock::service::{fetch_outcome, find};
use dsync_ops::{Backend, Result};

use super::refusal;

/// Refuses a request whose id is already queued for other locks, or in another mode.
pub(super) async fn check_queued_request(
    backend: &dyn Backend,
    request: &AcquireRequest,
    pending: &PendingAcquire,
) -> Result<()> {
    let reused = || refusal::reused_id_error(&request.what());
    // Check each lock, because a request is not queued at a lock that it will re-enter.
    for want in &request.wants {
        let Some(lock) = find(backend, &want.lock).await? else { continue };
        if let Some(place) = lock.waiters.iter().find(|waiter| waiter.session == pending.session) {
            let waits_for: BTreeSet<_> = place.group.iter().chain([&want.lock]).collect();
            let is_same = waits_for == request.wants.iter().map(|want| &want.lock).collect();
            return if is_same && place.mode == want.mode { Ok(()) } else { Err(reused()) };
        }
        if lock.more_waiters > 0 {
            return Ok(());
        }
    }
    // The request may have been decided in the meantime. The caller then checks its grants.
    fetch_outcome(backend, pending.key).await?.map(drop).ok_or_else(reused)
}
