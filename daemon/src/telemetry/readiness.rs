//! Tracks whether the node is ready to serve requests, and the reason if it is not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

/// Whether the node serves requests; shared and cheap to clone.
#[derive(Debug, Clone)]
pub struct Readiness {
    /// Why the node does not serve requests, or `None` if it does.
    reason: watch::Sender<Option<String>>,
    /// Why the node refuses some requests although it is ready.
    but: Arc<Mutex<Option<&'static str>>>,
    is_stopping: Arc<AtomicBool>,
}

impl Readiness {
    /// Creates a handle that is not ready, for the given reason.
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: watch::Sender::new(Some(reason.into())),
            but: Arc::default(),
            is_stopping: Arc::default(),
        }
    }

    /// Marks the node as ready.
    pub fn set_ready(&self) {
        *self.but.lock() = None;
        self.set(None);
    }

    /// Marks the node as ready, although it refuses some requests for the given reason.
    pub fn set_degraded(&self, why: &'static str) {
        *self.but.lock() = Some(why);
        self.set(None);
    }

    /// Returns why a ready node refuses some requests, if it does.
    pub fn degraded_reason(&self) -> Option<&'static str> {
        *self.but.lock()
    }

    /// Marks the node as not ready, for the given reason.
    pub fn set_not_ready(&self, reason: impl Into<String>) {
        self.set(Some(reason.into()));
    }

    /// Marks the node as shutting down, and therefore not ready.
    pub fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.set_not_ready("the node is stopping");
    }

    /// Returns whether shutdown has begun. If so, the node must not be reported as ready again.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns why the node does not serve requests, or `None` if it does.
    pub fn not_ready_reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Returns a receiver that is notified whenever the reason for not being ready changes.
    pub fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.reason.subscribe()
    }

    fn set(&self, reason: Option<String>) {
        self.reason.send_if_modified(|old| {
            let changed = *old != reason;
            *old = reason;
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscriber_is_notified_only_when_readiness_changes() {
        let readiness = Readiness::new("starting");
        let mut seen = readiness.subscribe();
        assert_eq!(readiness.not_ready_reason().as_deref(), Some("starting"));
        readiness.set_not_ready("starting");
        assert!(!seen.has_changed().unwrap());
        readiness.set_degraded("full");
        assert_eq!(
            (readiness.not_ready_reason(), readiness.degraded_reason()),
            (None, Some("full"))
        );
        readiness.set_ready();
        assert_eq!(readiness.degraded_reason(), None);
        assert!(seen.has_changed().unwrap());
        assert_eq!(seen.borrow_and_update().as_deref(), None);
        readiness.set_not_ready("no leader");
        assert_eq!(readiness.not_ready_reason().as_deref(), Some("no leader"));
    }
}
