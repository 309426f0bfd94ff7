//! Lets the clients that set one key at the same time share a write.
//!
//! A key takes one write at a time. All that wait while one begins are concurrent with it, so they may as well have
//! taken effect a moment before it, and been overwritten. Once it is acknowledged, so are they.
//!
//! These clients see no versions. So unlike [`dsync_core::cache::merge`], this works in all formats and with write-back.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync_core::cache::op::Key;
use parking_lot::Mutex;

/// A client that has waited so long writes by itself: in an outage, the time limits of all would add up.
const PATIENCE: Duration = Duration::from_millis(200);

/// The keys that are being set.
#[derive(Debug, Default)]
pub(super) struct Overwrites(Mutex<HashMap<Key, Arc<Setters>>>);

#[derive(Debug, Default)]
struct Setters {
    /// How many have come. Each has its number from this.
    arrived: AtomicU64,
    /// Those up to this number are overwritten. Whoever has the lock writes.
    overwritten: tokio::sync::Mutex<u64>,
}

/// Forgets a key when its last client has gone.
struct Leaving<'a>(&'a Overwrites, &'a Key, Option<Arc<Setters>>);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        let mut all = self.0.0.lock();
        self.2 = None;
        if all.get(self.1).is_some_and(|setters| Arc::strong_count(setters) == 1) {
            all.remove(self.1);
        }
    }
}

impl Overwrites {
    /// Runs a write that replaces a key whatever it holds, unless another one has done for both: then `None`.
    /// `is_made` tells by its result whether it took effect.
    pub(super) async fn set<T>(
        &self,
        key: &Key,
        write: impl Future<Output = T>,
        is_made: impl FnOnce(&T) -> bool,
    ) -> Option<T> {
        let setters = Arc::clone(self.0.lock().entry(key.clone()).or_default());
        let leaving = Leaving(self, key, Some(setters));
        let Some(setters) = &leaving.2 else { return Some(write.await) };
        let number = setters.arrived.fetch_add(1, Ordering::SeqCst) + 1;
        let Ok(mut overwritten) = tokio::time::timeout(PATIENCE, setters.overwritten.lock()).await
        else {
            return Some(write.await);
        };
        if *overwritten >= number {
            return None;
        }
        let waiting = setters.arrived.load(Ordering::SeqCst);
        let result = write.await;
        if is_made(&result) {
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
    async fn a_write_stands_for_those_that_waited_when_it_began_if_it_succeeds() {
        let (all, key) = (Overwrites::default(), Key::parse("key", "k").unwrap());
        let ms = Duration::from_millis;
        // Each with the time at which it comes, and whether its write succeeds. A write takes 10 ms.
        let clients = [(0, true), (1, false), (2, true), (3, true), (25, true)];
        let results = join_all(clients.map(async |(comes, succeeds)| {
            sleep(ms(comes)).await;
            let write = async {
                sleep(ms(10)).await;
                succeeds
            };
            all.set(&key, write, |is_made| *is_made).await
        }));
        assert_eq!(results.await, [Some(true), Some(false), Some(true), None, Some(true)]);
        assert!(all.0.lock().is_empty());
    }
}
