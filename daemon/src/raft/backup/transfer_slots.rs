//! Limits the number of concurrent backup transfers, because each backup is held as a whole, on
//! disk or in memory.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::protocol::error::CausedFault;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of concurrent transfers in each direction.
pub(super) const SLOTS: usize = 2;
/// A transfer that was idle for this time can be preempted by another one: its client was probably
/// interrupted.
const PREEMPT_AFTER: Duration = Duration::from_secs(3);
/// Idle transfers are dropped after this time, even if no other one needs the slot.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval of checks for a free slot.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Transfer<T> {
    /// The transfer's data, or `None` if the slot is reserved but no transfer is running in it.
    data: Option<T>,
    touched: Instant,
}

/// The transfer slots for either uploads or downloads. Cheap to clone.
#[derive(Debug)]
pub(super) struct TransferSlots<T>(Arc<Mutex<VecMap<u64, Transfer<T>>>>);

impl<T> Clone for TransferSlots<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Default for TransferSlots<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Send + 'static> TransferSlots<T> {
    /// Takes a slot for the transfer with that id. If all are taken, waits until one is free, or
    /// its transfer has been idle for a few seconds.
    pub(super) async fn take(&self, id: u64) -> Result<TransferSlot<T>, CausedFault> {
        let busy =
            || CausedFault::unavailable(format!("{SLOTS} backups are already being transferred"));
        self.wait_for_slot(SLOTS, id).await.ok_or_else(busy)
    }

    /// Like [`take`](Self::take), but allows only one transfer at a time. Restores use this,
    /// because memory and the log can each hold only one restore.
    pub(super) async fn take_exclusive(&self, id: u64) -> Result<TransferSlot<T>, CausedFault> {
        self.wait_for_slot(1, id)
            .await
            .ok_or_else(|| CausedFault::unavailable("another restore is running"))
    }

    async fn wait_for_slot(&self, slots: usize, id: u64) -> Option<TransferSlot<T>> {
        let until = Instant::now() + PREEMPT_AFTER;
        loop {
            let now = Instant::now();
            if self.try_take(slots, id) {
                return Some(TransferSlot { all: self.clone(), id });
            }
            if now > until {
                return None;
            }
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }

    fn try_take(&self, slots: usize, id: u64) -> bool {
        let mut all = self.0.lock();
        all.remove(&id);
        if all.len() >= slots {
            let idle = all
                .iter()
                .filter(|(_, one)| one.data.is_some() && one.touched.elapsed() >= PREEMPT_AFTER);
            let longest = idle.min_by_key(|(_, one)| one.touched).map(|(id, _)| *id);
            let Some(longest) = longest else { return false };
            all.remove(&longest);
        }
        all.insert(id, Transfer { data: None, touched: Instant::now() });
        true
    }

    /// Calls `with` on the data of transfer `id`, if it exists, and resets its idle timer.
    pub(super) fn with_transfer_data<R>(
        &self,
        id: u64,
        with: impl FnOnce(&mut T) -> R,
    ) -> Option<R> {
        let mut all = self.0.lock();
        let transfer = all.get_mut(&id)?;
        transfer.touched = Instant::now();
        transfer.data.as_mut().map(with)
    }

    /// Ends a transfer. Its slot is released when the returned value is dropped.
    pub(super) fn end(&self, id: u64) -> Option<(TransferSlot<T>, T)> {
        let data = self.0.lock().get_mut(&id)?.data.take()?;
        Some((TransferSlot { all: self.clone(), id }, data))
    }
}

/// A slot whose transfer has not begun yet; dropping it releases the slot.
#[derive(Debug)]
pub(super) struct TransferSlot<T> {
    all: TransferSlots<T>,
    id: u64,
}

impl<T: Send + 'static> TransferSlot<T> {
    /// Returns the id of the transfer.
    pub(super) const fn id(&self) -> u64 {
        self.id
    }

    /// Starts the transfer. Its data is dropped after the idle timeout, because it may take
    /// gigabytes.
    pub(super) fn begin(self, data: T) {
        let begun = Transfer { data: Some(data), touched: Instant::now() };
        self.all.0.lock().insert(self.id, begun);
        let all = self.all.clone();
        let id = self.id;
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(IDLE_TIMEOUT).await;
                let is_idle = |one: &Transfer<T>| one.touched.elapsed() >= IDLE_TIMEOUT;
                let is_over = all.0.lock().get(&id).is_none_or(is_idle);
                if is_over {
                    drop(all.end(id));
                    return;
                }
            }
        });
    }
}

impl<T> Drop for TransferSlot<T> {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if all.get(&self.id).is_some_and(|one| one.data.is_none()) {
            all.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_transfer_is_preempted_within_seconds() {
        let slots = TransferSlots::default();
        for id in [1, 2] {
            slots.take(id).await.unwrap().begin(id);
        }
        // The client of transfer 1 keeps sending requests.
        let asks = slots.clone();
        let begun = Instant::now();
        let asking = tokio::spawn(async move {
            while asks.with_transfer_data(1, |_| ()).is_some() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        let third = slots.take(3).await.unwrap();
        assert!(begun.elapsed() < IDLE_TIMEOUT / 10, "{:?}", begun.elapsed());
        assert_eq!(slots.end(1).unwrap().1, 1);
        assert!(slots.end(2).is_none());
        asking.await.unwrap();

        // A reserved slot whose transfer has not started cannot be preempted.
        let fourth = slots.take(4).await.unwrap();
        assert!(slots.take(5).await.unwrap_err().message.contains("already being transferred"));
        drop(third);
        slots.take(5).await.unwrap();
        fourth.begin(4);
        tokio::time::sleep(IDLE_TIMEOUT * 2).await;
        assert!(slots.end(4).is_none(), "nobody asks for it");
    }

    #[tokio::test(start_paused = true)]
    async fn new_restore_preempts_an_abandoned_restore_but_not_a_running_one() {
        let slots = TransferSlots::default();
        slots.take_exclusive(1).await.unwrap().begin(1);
        slots.take_exclusive(2).await.unwrap().begin(2);
        assert!(slots.end(1).is_none());
        let replicated = slots.end(2).unwrap();
        assert!(slots.take_exclusive(3).await.unwrap_err().message.contains("another restore"));
        drop(replicated);
        slots.take_exclusive(3).await.unwrap();
    }
}
