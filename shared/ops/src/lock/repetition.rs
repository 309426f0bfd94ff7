//! Tells the repetition of a request for locks from another request with its id.
//!
//! The cluster answers both with the first outcome. The wait compares the locks and their modes; this compares the rest.

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::AcquireRequest;
use dsync_core::Code;
use dsync_core::lock::{Grant, HolderDetails};

use super::refusal::id_reused;
use crate::{Backend, Result, Served, human};

/// Refuses a request whose id has got grants with another owner, note or maximum hold time.
pub async fn check(
    backend: &dyn Backend,
    request: &AcquireRequest,
    grants: &[Grant],
) -> Result<()> {
    // A grant that was entered has the options of the command around this one.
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
        Some(held) if !is_as_asked(held, request) => Err(id_reused(&request.what())),
        Some(_) | None => Ok(()),
    }
}

fn is_as_asked(held: &HolderDetails, request: &AcquireRequest) -> bool {
    let asked = request.max_hold.map(human::millis);
    let has_hold = match (held.held_ms, held.hold_left_ms) {
        (Some(held), Some(left @ 1..)) => asked == Some(held + left),
        (_, left) => left.is_some() == asked.is_some(),
    };
    has_hold
        && held.holder.owner == request.owner
        && held.note.as_deref().unwrap_or_default() == request.note
}
