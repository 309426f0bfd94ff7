//! Estimates Redis's clock from its latest replies, to express pop deadlines in Redis time.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{PARTITIONS, partition_of};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The last time reported by Redis, and when it was received. There is one entry per partition,
/// because each partition may be on a different server.
#[derive(Debug)]
pub(super) struct Clocks(Mutex<Vec<Option<(u64, Instant)>>>);

impl Clocks {
    pub(super) fn new() -> Self {
        Self(Mutex::new(vec![None; PARTITIONS.into()]))
    }

    pub(super) fn record_time(&self, queue: &Name, now_ms: u64) {
        if let Some(clock) = self.0.lock().get_mut(usize::from(partition_of(queue))) {
            *clock = Some((now_ms, Instant::now()));
        }
    }

    /// Converts `instant` to Redis time. The estimate is early by the latency of the last reply,
    /// and is 0 before the first reply. If that makes a pop miss its deadline, the pop is retried
    /// using the time from the new reply.
    pub(super) fn redis_time_at(&self, queue: &Name, instant: Instant) -> u64 {
        let clock = self.0.lock().get(usize::from(partition_of(queue))).copied().flatten();
        clock.map_or(0, |(then_ms, heard)| {
            then_ms + millis(instant.saturating_duration_since(heard))
        })
    }
}
