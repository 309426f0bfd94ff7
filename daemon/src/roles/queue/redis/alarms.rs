//! Tracks the *alarm* of each queue: the time at which its next schedule is due, as last reported
//! to this node.

use std::collections::{BTreeSet, HashMap};

use dsync_core::protocol::name::Name;

/// The next due time of each queue's schedules. An alarm may be early, which only costs a check,
/// but is never late.
#[derive(Debug, Default)]
pub(super) struct Alarms {
    by_queue: HashMap<Name, u64>,
    by_time: BTreeSet<(u64, Name)>,
}

impl Alarms {
    /// Records the alarm from a script result. Results arrive in any order, so the earliest alarm
    /// is kept.
    pub(super) fn record(&mut self, queue: &Name, at_ms: u64) {
        if self.by_queue.get(queue).is_none_or(|known| at_ms < *known) {
            self.forget(queue);
            self.by_queue.insert(queue.clone(), at_ms);
            self.by_time.insert((at_ms, queue.clone()));
        }
    }

    pub(super) fn forget(&mut self, queue: &Name) {
        if let Some(at_ms) = self.by_queue.remove(queue) {
            self.by_time.remove(&(at_ms, queue.clone()));
        }
    }

    /// Returns the `max` earliest alarms.
    pub(super) fn first(&self, max: usize) -> Vec<(u64, Name)> {
        self.by_time.iter().take(max).cloned().collect()
    }
}
