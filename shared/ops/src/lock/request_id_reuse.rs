//! Distinguishes a retry of a lock request from a different request that reuses its id.
//!
//! The cluster replies to both with the original outcome. `Wait` compares the locks and their
//! modes, and this module compares the owner, the note and the maximum hold time.

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::AcquireRequest;
use dsync_core::lock::{Grant, HolderDetails};

use super::refusal::reused_id_error;
use super::service::query;
use crate::{Backend, Result, human};

/// Fails if the request id was already used to acquire the locks with a different owner, note or
/// maximum hold time.
pub async fn check_request_id_not_reused(
    backend: &dyn Backend,
    request: &AcquireRequest,
    grants: &[Grant],
) -> Result<()> {
    // Skip grants that were acquired more than once by nested commands, because they keep the
    // options of the outer command.
    let Some(grant) = grants.iter().find(|grant| grant.count == 1) else { return Ok(()) };
    let holders = LockRequest::Holders { locks: vec![grant.lock.clone()], each: u32::MAX };
    let read = |reply| if let LockReply::Holders(all) = reply { Some(all) } else { None };
    let holders = query(backend, holders, read).await.map_err(|mut error| {
        error.fault.effect = dsync_core::Effect::Unknown;
        error
    })?;
    match holders.iter().find(|one| one.holder.token == grant.token) {
        Some(held) if !matches_request(held, request) => Err(reused_id_error(&request.what())),
        Some(_) | None => Ok(()),
    }
}

fn matches_request(held: &HolderDetails, request: &AcquireRequest) -> bool {
    let asked = request.max_hold.map(human::millis);
    let max_hold_matches = match (held.held_ms, held.hold_left_ms) {
        (Some(held), Some(left @ 1..)) => asked == Some(held + left),
        (_, left) => left.is_some() == asked.is_some(),
    };
    max_hold_matches
        && held.holder.owner == request.owner
        && held.note.as_deref().unwrap_or_default() == request.note
}
