//! Distinguishes a retry of a lock request from a different request that reuses its id.
//!
//! The cluster replies to both with the original outcome. `Wait` compares the locks and their
//! modes, and this module compares the owner, the note and the maximum hold time.

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::AcquireRequest;
use dsync_core::Code;
use dsync_core::lock::{Grant, HolderDetails};

use super::refusal::reused_id_error;
use crate::{Backend, Result, Served, human};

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
    let read = LockRequest::Holders { locks: vec![grant.lock.clone()], each: u32::MAX };
    let holders = match backend.lock(read).await {
        Ok(Served { reply: LockReply::Holders(holders), .. }) => holders,
        Err(mut error) if error.fault.code != Code::Incompatible => {
            error.fault.effect = dsync_core::Effect::Unknown;
            return Err(error);
        }
        // Before format 3, grants have no options.
        Ok(_) | Err(_) => return Ok(()),
    };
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
