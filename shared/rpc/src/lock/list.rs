//! Lists locks.

use dsync_core::Fault;
use dsync_core::lock::LockView;

use crate::api::{LockReply, LockRequest};
use crate::client::{CallOptions, Client};
use crate::lease::unexpected_reply_error;

/// Returns the locks whose names begin with `prefix`, sorted by name. A lock is listed while it is
/// held, waited for or delayed. No session is needed.
///
/// A long list is read in pages, so it is not a snapshot of one moment.
///
/// ```no_run
/// # async fn example(client: dsync::Client) -> Result<(), dsync::Fault> {
/// for lock in dsync::lock::list(&client, "deploy/").await? {
///     println!("{} has {} waiters", lock.name, lock.waiters.len());
/// }
/// # Ok(()) }
/// ```
///
/// # Errors
/// `Unavailable` or `Timeout` if no node answers within the client's timeout.
///
/// # Cancel safety
/// Cancel safe.
pub async fn list(client: &Client, prefix: &str) -> Result<Vec<LockView>, Fault> {
    let mut locks: Vec<LockView> = Vec::new();
    loop {
        let after = locks.last().map(|lock| lock.name.clone());
        let request =
            LockRequest::List { prefix: prefix.to_owned(), waiting: false, after, limit: u32::MAX };
        let options = CallOptions { timeout: client.call_timeout(), ..CallOptions::default() };
        let reply = client.lock(request, options).await?.result?;
        let LockReply::Locks { items, more } = reply else {
            return Err(unexpected_reply_error(&reply));
        };
        locks.extend(items);
        if !more {
            return Ok(locks);
        }
    }
}
