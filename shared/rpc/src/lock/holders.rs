//! Who holds a lock.

use dsync_core::Fault;
use dsync_core::lock::HolderDetails;
use dsync_core::name::Name;

use crate::api::{LockReply, LockRequest};
use crate::client::{CallOptions, Client};
use crate::lease::unexpected;

/// The holders of a lock, with the notes and ages of their grants; at most 1 000. This needs no session:
/// a program that was refused, or only follows a leader, learns where that one is.
///
/// # Errors
/// `Incompatible` if the nodes run a version without notes; `Unavailable` or `Timeout` if no node answers
/// within the client's timeout.
///
/// # Cancel safety
/// Cancel safe.
pub async fn holders(client: &Client, lock: &str) -> Result<Vec<HolderDetails>, Fault> {
    let request = LockRequest::Holders { locks: vec![Name::parse("lock", lock)?], each: u32::MAX };
    let options = CallOptions { timeout: client.call_timeout(), ..CallOptions::default() };
    let reply = client.lock(request, options).await?.result?;
    let LockReply::Holders(holders) = reply else { return Err(unexpected(&reply)) };
    Ok(holders)
}
