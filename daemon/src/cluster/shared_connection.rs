//! One connection to another node, which many requests share.

use std::time::Duration;

use dsync::Connection;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A connection that is opened on demand. Only one request connects at a time, because the other
/// node has few connection slots for nodes, and Raft needs them too.
#[derive(Debug)]
pub(crate) struct SharedConnection<C> {
    open: Mutex<Option<Connection<C>>>,
    dialing: tokio::sync::Mutex<()>,
}

impl<C> Default for SharedConnection<C> {
    fn default() -> Self {
        Self { open: Mutex::new(None), dialing: tokio::sync::Mutex::new(()) }
    }
}

impl<C: Clone> SharedConnection<C> {
    /// Returns the shared connection, if it is open.
    pub(crate) fn current_if_open(&self) -> Option<Connection<C>> {
        self.open.lock().as_ref().filter(|open| !open.is_closed()).cloned()
    }

    /// Opens a connection, or waits for the request that is already opening one. The wait and
    /// `open` are each limited to `most`.
    ///
    /// # Errors
    /// Returns the reason why no connection could be opened.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn dial<F>(
        &self,
        most: Duration,
        until: Instant,
        open: impl FnOnce(Duration) -> F,
    ) -> Result<Connection<C>, String>
    where
        F: Future<Output = Result<Connection<C>, String>>,
    {
        let left = || most.min(until.saturating_duration_since(Instant::now()));
        let within = left();
        let Ok(_dialing) = tokio::time::timeout(within, self.dialing.lock()).await else {
            return Err(format!("no connection within {} ms", within.as_millis()));
        };
        if let Some(opened) = self.current_if_open() {
            return Ok(opened);
        }
        let opened = open(left()).await?;
        *self.open.lock() = Some(opened.clone());
        Ok(opened)
    }

    /// Stops using the connection `broken`, unless another request has already replaced it.
    pub(crate) fn discard(&self, broken: &Connection<C>) {
        self.open.lock().take_if(|open| open.is_same(broken));
    }

    /// Makes the next request open a new connection. Requests in flight are not affected.
    pub(crate) fn renew(&self) {
        *self.open.lock() = None;
    }
}
