//! The time of Redis, as its last answers have told it, by which a pop names its deadline.

use dsync_core::name::Name;
use dsync_core::queue::{PARTITIONS, partition_of};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

/// For each partition, since each may be on a server of its own: a time of Redis, and when it was heard.
#[derive(Debug)]
pub(super) struct Clocks(Mutex<Vec<Option<(u64, Instant)>>>);

impl Clocks {
    pub(super) fn new() -> Self {
        Self(Mutex::new(vec![None; PARTITIONS.into()]))
    }

    pub(super) fn hear(&self, queue: &Name, now_ms: u64) {
        if let Some(clock) = self.0.lock().get_mut(usize::from(partition_of(queue))) {
            *clock = Some((now_ms, Instant::now()));
        }
    }

    /// The time of Redis at an instant; too early by as long as the answer took, and 0 before the first one. A pop that
    /// is refused for that is made again with what its refusal has told.
    pub(super) fn at(&self, queue: &Name, instant: Instant) -> u64 {
        let clock = self.0.lock().get(usize::from(partition_of(queue))).copied().flatten();
        clock.map_or(0, |(then_ms, heard)| {
            then_ms + millis(instant.saturating_duration_since(heard))
        })
    }
}
