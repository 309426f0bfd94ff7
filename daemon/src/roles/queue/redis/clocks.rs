//! Estimates Redis's clock from its latest replies, to express deadlines and expiries in Redis time.

use dsync_core::protocol::expiry::RemoteClock;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{PARTITIONS, partition_of};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The last time reported by Redis, and when it was received. For Redis Cluster there is one entry
/// per partition, because each partition may be on a different server.
#[derive(Debug)]
pub(super) struct Clocks {
    readings: Mutex<Vec<Option<RemoteClock<Instant>>>>,
    is_cluster: bool,
}

impl Clocks {
    pub(super) fn new(is_cluster: bool) -> Self {
        Self { readings: Mutex::new(vec![None; PARTITIONS.into()]), is_cluster }
    }

    fn index(&self, queue: &Name) -> usize {
        if self.is_cluster { partition_of(queue).into() } else { 0 }
    }

    pub(super) fn record_time(&self, queue: &Name, remote_ms: u64) {
        if let Some(clock) = self.readings.lock().get_mut(self.index(queue)) {
            *clock = Some(RemoteClock { remote_ms, received: Instant::now() });
        }
    }

    /// Converts `instant` to Redis time. The estimate errs on the early side, and is 0 before the
    /// first reply. If that makes a command miss its limit, the command is retried using the time
    /// from the new reply.
    pub(super) fn redis_time_at(&self, queue: &Name, instant: Instant) -> u64 {
        let clock = self.readings.lock().get(self.index(queue)).copied().flatten();
        clock.map_or(0, |clock| clock.time_at(instant))
    }
}
