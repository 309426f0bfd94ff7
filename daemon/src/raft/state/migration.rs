//! Tracks whether the state has reached a format that this version serves.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dsync_core::compat::format::Format;
use parking_lot::Mutex;

/// The progress of one replica from an old format to a served one.
#[derive(Debug)]
pub(crate) struct Migration {
    /// The oldest format that is served.
    pub(crate) target: Format,
    /// An atomic, because every request reads it.
    is_done: AtomicBool,
    /// The index of the entry that raised the format to the target, if this run has applied it.
    raised_at: AtomicU64,
    /// Why the format has not been raised yet.
    pub(crate) waiting_reason: Mutex<Option<String>>,
}

impl Migration {
    pub(crate) fn new(target: Format) -> Self {
        Self {
            target,
            is_done: AtomicBool::new(false),
            raised_at: AtomicU64::new(0),
            waiting_reason: Mutex::default(),
        }
    }

    /// Returns whether the applied state has a served format.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Acquire)
    }

    /// Returns the index that a snapshot must cover so that no start replays an old format again.
    pub(crate) fn snapshot_needed_at(&self) -> u64 {
        self.raised_at.load(Ordering::Relaxed)
    }

    /// Records the format of a state that was loaded or changed.
    pub(crate) fn record_format(&self, format: Format) {
        self.is_done.store(format >= self.target, Ordering::Release);
    }

    /// Records that the entry at `index` has changed the format from `before` to `after`.
    pub(crate) fn record_entry(&self, index: u64, before: Format, after: Format) {
        if before < self.target && after >= self.target {
            self.raised_at.store(index, Ordering::Relaxed);
            tracing::info!(from = %before, to = %after, "the data is upgraded to the new format");
        }
        self.record_format(after);
    }
}
