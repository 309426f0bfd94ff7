//! Whether the node serves requests, and why not.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

/// Whether the node serves requests; shared and cheap to clone.
#[derive(Debug, Clone)]
pub struct Readiness {
    /// Why not; `None` if it does.
    reason: watch::Sender<Option<String>>,
    /// A restriction of a node that serves.
    but: Arc<Mutex<Option<&'static str>>>,
    is_stopping: Arc<AtomicBool>,
}

impl Readiness {
    /// Not ready, for this reason.
    pub fn new(reason: impl Into<String>) -> Self {
        Self {
            reason: watch::Sender::new(Some(reason.into())),
            but: Arc::default(),
            is_stopping: Arc::default(),
        }
    }

    /// The node serves.
    pub fn set_ready(&self) {
        *self.but.lock() = None;
        self.set(None);
    }

    /// The node serves only some requests, for this reason.
    pub fn set_ready_but(&self, why: &'static str) {
        *self.but.lock() = Some(why);
        self.set(None);
    }

    /// Why a serving node refuses some requests.
    pub fn but(&self) -> Option<&'static str> {
        *self.but.lock()
    }

    /// The node does not serve, for this reason.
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

    /// Why the node does not serve; `None` if it does.
    pub fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Watches all changes from now on.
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
    fn a_subscriber_hears_of_changes_only() {
        let readiness = Readiness::new("starting");
        let mut seen = readiness.subscribe();
        assert_eq!(readiness.reason().as_deref(), Some("starting"));
        readiness.set_not_ready("starting");
        assert!(!seen.has_changed().unwrap());
        readiness.set_ready_but("full");
        assert_eq!((readiness.reason(), readiness.but()), (None, Some("full")));
        readiness.set_ready();
        assert_eq!(readiness.but(), None);
        assert!(seen.has_changed().unwrap());
        assert_eq!(seen.borrow_and_update().as_deref(), None);
        readiness.set_not_ready("no leader");
        assert_eq!(readiness.reason().as_deref(), Some("no leader"));
    }
}
