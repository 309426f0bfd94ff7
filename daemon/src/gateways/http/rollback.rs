//! Undoes a request, such as a grant or a pop, if its caller disconnects before the response is
//! written.

use std::fmt;

use futures::future::BoxFuture;
use tracing::Instrument as _;

/// Work that runs in a task of its own when this is dropped, unless [`Rollback::disarm`] was called.
pub(super) struct Rollback(Option<BoxFuture<'static, ()>>);

impl fmt::Debug for Rollback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rollback").field(&self.0.is_some()).finish()
    }
}

impl Rollback {
    /// Creates an armed rollback that runs `undoing` when it is dropped.
    pub(super) fn new(undoing: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Some(Box::pin(undoing)))
    }

    /// Cancels the rollback, because the caller has the response or there is nothing to undo.
    pub(super) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for Rollback {
    fn drop(&mut self) {
        // Without a runtime the node has stopped, and leases end by themselves.
        if let (Some(undoing), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(undoing.in_current_span());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn rollback_runs_on_drop_unless_disarmed() {
        let undone = Arc::new(Notify::new());
        let rollback = || {
            let undone = Arc::clone(&undone);
            Rollback::new(async move { undone.notify_one() })
        };
        drop(rollback());
        undone.notified().await;
        rollback().disarm();
        drop(rollback());
        undone.notified().await;
        assert_eq!(Arc::strong_count(&undone), 1, "the disarmed one is gone");
    }
}
