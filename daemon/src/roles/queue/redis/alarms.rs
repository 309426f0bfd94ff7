//! When the schedules of queues need attention, as far as this node has heard.

use std::collections::{BTreeSet, HashMap};

use dsync_core::protocol::name::Name;

/// An alarm may be too early, which costs a look, but never too late.
#[derive(Debug, Default)]
pub(super) struct Alarms {
    by_queue: HashMap<Name, u64>,
    by_time: BTreeSet<(u64, Name)>,
}

impl Alarms {
    /// Notes the alarm in the result of a call. Results come in any order, so the earliest counts.
    pub(super) fn hear(&mut self, queue: &Name, at_ms: u64) {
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

    /// The earliest ones.
    pub(super) fn first(&self, max: usize) -> Vec<(u64, Name)> {
        self.by_time.iter().take(max).cloned().collect()
    }
}
