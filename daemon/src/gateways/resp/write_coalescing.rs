//! Coalesces concurrent unconditional writes to the same key.
//!
//! A key accepts one write at a time. All writes that are waiting when a write begins are
//! concurrent with it, so they can be treated as if they took effect just before it and were
//! overwritten. When that write is acknowledged, the waiting writes are acknowledged too.
//!
//! Redis clients never see versions. So unlike [`dsync_core::cache::merge`], this works in all
//! formats and with write-back.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync_core::cache::op::Key;
use parking_lot::Mutex;

/// How long a client waits for other writers before it sends its own write. Without this limit, the
/// timeouts of all waiting clients would add up during an outage.
const WAIT_TIMEOUT: Duration = Duration::from_millis(200);

/// The keys that have unconditional writes in flight.
#[derive(Debug, Default)]
pub(super) struct Overwrites(Mutex<HashMap<Key, Arc<KeyWriters>>>);

#[derive(Debug, Default)]
struct KeyWriters {
    /// The number of writes that have arrived. Each write gets its sequence number from this
    /// counter.
    arrived: AtomicU64,
    /// Writes up to this sequence number are complete or overwritten. A client holds this lock
    /// while it writes.
    overwritten: tokio::sync::Mutex<u64>,
}

/// A guard that removes a key's entry from the map when the last writer drops it.
struct EntryGuard<'a>(&'a Overwrites, &'a Key, Option<Arc<KeyWriters>>);

impl Drop for EntryGuard<'_> {
    fn drop(&mut self) {
        let mut all = self.0.0.lock();
        self.2 = None;
        if all.get(self.1).is_some_and(|writers| Arc::strong_count(writers) == 1) {
            all.remove(self.1);
        }
    }
}

impl Overwrites {
    /// Runs `write`, which must replace the key unconditionally. Returns `None` without running it
    /// if a concurrent write has superseded it. `took_effect` checks whether a write succeeded.
    pub(super) async fn set<T>(
        &self,
        key: &Key,
        write: impl Future<Output = T>,
        took_effect: impl FnOnce(&T) -> bool,
    ) -> Option<T> {
        let writers = Arc::clone(self.0.lock().entry(key.clone()).or_default());
        let guard = EntryGuard(self, key, Some(writers));
        let Some(writers) = &guard.2 else { return Some(write.await) };
        let number = writers.arrived.fetch_add(1, Ordering::SeqCst) + 1;
        let Ok(mut overwritten) =
            tokio::time::timeout(WAIT_TIMEOUT, writers.overwritten.lock()).await
        else {
            return Some(write.await);
        };
        if *overwritten >= number {
            return None;
        }
        let waiting = writers.arrived.load(Ordering::SeqCst);
        let result = write.await;
        if took_effect(&result) {
            *overwritten = waiting;
        }
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn successful_write_acknowledges_the_writes_waiting_when_it_began() {
        let all = Overwrites::default();
        let key = Key::parse("key", "k").unwrap();
        let ms = Duration::from_millis;
        // Each client has an arrival time and a flag for whether its write succeeds. A write takes
        // 10 ms.
        let clients = [(0, true), (1, false), (2, true), (3, true), (25, true)];
        let results = join_all(clients.map(async |(comes, succeeds)| {
            sleep(ms(comes)).await;
            let write = async {
                sleep(ms(10)).await;
                succeeds
            };
            all.set(&key, write, |took_effect| *took_effect).await
        }));
        assert_eq!(results.await, [Some(true), Some(false), Some(true), None, Some(true)]);
        assert!(all.0.lock().is_empty());
    }
}
