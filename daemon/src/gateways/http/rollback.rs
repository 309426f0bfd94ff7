//! Takes back what a caller was given, if it went away before it heard of it.

use std::fmt;

use futures::future::BoxFuture;
use tracing::Instrument as _;

/// What has to be done if the caller does not hear of the answer. Dropping it does that, in a task of its
/// own; [`Undo::heard`] ends the need.
pub(super) struct Undo(Option<BoxFuture<'static, ()>>);

impl fmt::Debug for Undo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Undo").field(&self.0.is_some()).finish()
    }
}

impl Undo {
    /// Does this unless the caller has heard.
    pub(super) fn by(undoing: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Some(Box::pin(undoing)))
    }

    /// The caller has heard of the answer, or will ask again.
    pub(super) fn heard(mut self) {
        self.0 = None;
    }
}

impl Drop for Undo {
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
    async fn what_nobody_heard_of_is_undone() {
        let undone = Arc::new(Notify::new());
        let undo = || {
            let undone = Arc::clone(&undone);
            Undo::by(async move { undone.notify_one() })
        };
        drop(undo());
        undone.notified().await;
        undo().heard();
        drop(undo());
        undone.notified().await;
        assert_eq!(Arc::strong_count(&undone), 1, "the one that was heard of is gone");
    }
}
