//! Lists the holders of a lock.

use dsync_core::Fault;
use dsync_core::lock::HolderDetails;
use dsync_core::protocol::name::Name;

use crate::api::{LockReply, LockRequest};
use crate::client::{CallOptions, Client};
use crate::lease::unexpected_reply_error;

/// Returns up to 1 000 holders of a lock, with the notes and ages of their grants.
///
/// No session is needed, so any program can use this to find the current leader.
///
/// # Errors
/// `Unavailable` or `Timeout` if no node answers within the client's timeout.
///
/// # Cancel safety
/// Cancel safe.
pub async fn holders(client: &Client, lock: &str) -> Result<Vec<HolderDetails>, Fault> {
    let request = LockRequest::Holders { locks: vec![Name::parse("lock", lock)?], each: u32::MAX };
    let options = CallOptions { timeout: client.call_timeout(), ..CallOptions::default() };
    let reply = client.lock(request, options).await?.result?;
    let LockReply::Holders(holders) = reply else { return Err(unexpected_reply_error(&reply)) };
    Ok(holders)
}
