//! Takes back what a caller was given, if it disconnects before it has the response.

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
    /// Arms this work.
    pub(super) fn by(undoing: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Some(Box::pin(undoing)))
    }

    /// The caller has the response, or will retry.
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
    async fn it_runs_when_it_is_dropped_unless_it_was_disarmed() {
        let undone = Arc::new(Notify::new());
        let rollback = || {
            let undone = Arc::clone(&undone);
            Rollback::by(async move { undone.notify_one() })
        };
        drop(rollback());
        undone.notified().await;
        rollback().disarm();
        drop(rollback());
        undone.notified().await;
        assert_eq!(Arc::strong_count(&undone), 1, "the disarmed one is gone");
    }
}
