//! Facts about the node's replica, for readers who must not wait for the state machine's lock.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use dsync_core::cache::machine::BackingMachine;

/// The state as of the last applied entry.
#[derive(Debug, Default)]
pub(crate) struct Published {
    version: AtomicU64,
    limit: AtomicU64,
    is_open: AtomicBool,
    is_importing: AtomicBool,
}

impl Published {
    pub(super) fn update(&self, machine: &BackingMachine) {
        self.version.store(machine.latest_version(), Relaxed);
        self.limit.store(machine.limit(), Relaxed);
        self.is_open.store(machine.is_open(), Relaxed);
        self.is_importing.store(machine.import().is_running(), Relaxed);
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Relaxed)
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    pub(crate) fn is_importing(&self) -> bool {
        self.is_importing.load(Relaxed)
    }
}
