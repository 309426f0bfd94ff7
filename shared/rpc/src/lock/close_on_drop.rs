//! Closes a dropped session, even if the runtime is shutting down at the same time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::lock::{Outcome, Request};
use tokio::runtime::{Builder, Handle};

use super::error::LockError;
use super::inner::send_lock_command;
use crate::client::Client;

/// Maximum time that a runtime shutdown waits for the cluster to close a session.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Set if the last close request during a shutdown failed, so that later ones are not waited for.
static LAST_CLOSE_FAILED: AtomicBool = AtomicBool::new(false);

/// A request that closes a session. If this value is dropped before the reply arrives, the request
/// is sent in the background, or from another thread if the runtime shuts down.
pub(super) struct CloseOnDrop {
    pending: Option<(Client, Request)>,
    timeout: Duration,
    in_background: bool,
}

impl CloseOnDrop {
    /// Wraps a close request that has not been sent yet.
    pub(super) fn new(client: Client, request: Request, timeout: Duration) -> Self {
        Self { pending: Some((client, request)), timeout, in_background: false }
    }

    /// Sends the close request, and waits for the reply.
    ///
    /// # Cancel safety
    /// If the future is dropped, the request is sent in the background.
    pub(super) async fn send(mut self) -> Result<Outcome, LockError> {
        let Some((client, request)) = self.pending.clone() else {
            return Ok(Outcome::SessionExpired);
        };
        let answer = send_lock_command(&client, request, self.timeout).await;
        self.pending = None;
        answer
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let Some((client, request)) = self.pending.take() else { return };
        match Handle::try_current() {
            Ok(runtime) if !self.in_background => {
                let again = Self {
                    pending: Some((client, request)),
                    timeout: self.timeout,
                    in_background: true,
                };
                // If the runtime shuts down, it drops this task, and the drop handler closes the
                // session.
                drop(runtime.spawn(async move {
                    if let Err(error) = again.send().await {
                        tracing::debug!(%error, "a session was not closed: its lease will expire");
                    }
                }));
            }
            _ => send_from_thread(&client, request),
        }
    }
}

/// Sends a request from a new thread and connection, because the existing connections belong to the
/// runtime that has shut down.
fn send_from_thread(client: &Client, request: Request) {
    if !client.net().is_everywhere() {
        return;
    }
    let client = client.with_new_connections().fail_fast();
    let sending = move || {
        let Ok(runtime) = Builder::new_current_thread().enable_all().build() else { return };
        let sent = runtime.block_on(send_lock_command(&client, request, SHUTDOWN_TIMEOUT));
        LAST_CLOSE_FAILED.store(sent.is_err(), Ordering::Relaxed);
    };
    let waits = !LAST_CLOSE_FAILED.load(Ordering::Relaxed);
    let thread = std::thread::Builder::new().name("dsync-farewell".to_owned()).spawn(sending);
    if let Ok(thread) = thread
        && waits
    {
        drop(thread.join());
    }
}
