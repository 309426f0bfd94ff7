//! Tracks the [stable index](dsync_core::cache::readers) at one node, and lets callers wait for it.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// The highest index that this node knows to be stable.
#[derive(Debug, Default)]
pub(crate) struct StableIndex {
    known: AtomicU64,
    advanced: Notify,
    /// The highest index that a caller has waited for.
    awaited: AtomicU64,
    /// Wakes the task that asks the leader for the stable index.
    pub(crate) demand: Notify,
}

impl StableIndex {
    pub(crate) fn known(&self) -> u64 {
        self.known.load(Ordering::SeqCst)
    }

    pub(crate) fn awaited(&self) -> u64 {
        self.awaited.load(Ordering::SeqCst)
    }

    /// Records that an index is stable.
    pub(crate) fn advance(&self, index: u64) {
        if self.known.fetch_max(index, Ordering::SeqCst) < index {
            self.advanced.notify_waiters();
        }
    }

    /// Waits until an index is stable, and has the node ask the leader for it if necessary.
    pub(crate) async fn wait_for(&self, index: u64) {
        if self.known() < index && self.awaited.fetch_max(index, Ordering::SeqCst) < index {
            self.demand.notify_one();
        }
        self.wait_without_requesting(index).await;
    }

    /// Waits until an index is stable. The index may come from another node.
    pub(super) async fn wait_without_requesting(&self, index: u64) {
        loop {
            let advanced = self.advanced.notified();
            if self.known() >= index {
                return;
            }
            advanced.await;
        }
    }
}
