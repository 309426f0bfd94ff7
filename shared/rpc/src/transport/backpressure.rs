//! Backpressure for connections with too many requests or answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

/// Counts requests in flight, and stops reading at a limit.
#[derive(Debug)]
pub struct InFlightLimit {
    in_flight: AtomicUsize,
    limit: usize,
    closed: AtomicBool,
    waker: AtomicWaker,
    /// Whether too much data is waiting to be sent.
    full: AtomicBool,
    /// The wakers of requests that wait for `full` to be cleared.
    held: Mutex<Vec<Waker>>,
    /// The memory reservation of the long message that arrived last.
    arrived: Mutex<Option<OwnedSemaphorePermit>>,
}

impl InFlightLimit {
    /// Creates a limit of `limit` requests in flight.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            in_flight: AtomicUsize::new(0),
            limit,
            closed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            full: AtomicBool::new(false),
            held: Mutex::default(),
            arrived: Mutex::default(),
        })
    }

    /// Counts a new request until the permit is dropped, which also frees the memory reserved for a
    /// long request.
    #[must_use]
    pub fn enter(self: &Arc<Self>) -> Permit {
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        Permit { gate: Arc::clone(self), _room: self.arrived.lock().take() }
    }

    /// Waits while too much data waits to be sent: a request that has not started needs little
    /// memory, but its answer may have a megabyte.
    pub async fn writable(&self) {
        std::future::poll_fn(|cx| {
            if !self.full.load(Ordering::Acquire) {
                return Poll::Ready(());
            }
            let mut held = self.held.lock();
            // The limit may have been lifted meanwhile; the task that lifts it checks for waiting
            // requests afterwards.
            if !self.full.load(Ordering::Acquire) {
                return Poll::Ready(());
            }
            held.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Sets whether too much data waits to be sent.
    pub(super) fn set_full(&self, full: bool) {
        if self.full.swap(full, Ordering::AcqRel) && !full {
            let held = std::mem::take(&mut *self.held.lock());
            held.into_iter().for_each(Waker::wake);
        }
    }

    /// Returns the number of requests in flight.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Acquire)
    }

    /// Stops reading permanently.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    /// Stores the memory reservation of the message that has just arrived, for its permit to take.
    pub(super) fn store_reservation(&self, room: Option<OwnedSemaphorePermit>) {
        *self.arrived.lock() = room;
    }

    fn is_blocked(&self) -> bool {
        self.closed.load(Ordering::Acquire) || self.in_flight() >= self.limit
    }

    pub(super) fn poll_open(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.is_blocked() {
            return Poll::Ready(());
        }
        self.waker.register(cx.waker());
        if self.is_blocked() { Poll::Pending } else { Poll::Ready(()) }
    }
}

/// A request in flight.
#[derive(Debug)]
pub struct Permit {
    gate: Arc<InFlightLimit>,
    _room: Option<OwnedSemaphorePermit>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let before = self.gate.in_flight.fetch_sub(1, Ordering::AcqRel);
        if before >= self.gate.limit {
            self.gate.waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn new_requests_wait_while_the_write_buffer_is_full() {
        let gate = InFlightLimit::new(9);
        gate.writable().await;
        gate.set_full(true);
        let mut waiting = Box::pin(gate.writable());
        assert!(waiting.as_mut().now_or_never().is_none());
        gate.set_full(false);
        waiting.await;
    }

    #[test]
    fn long_message_holds_its_memory_until_it_is_answered() {
        let gate = InFlightLimit::new(9);
        let room = Arc::new(Semaphore::new(5));
        gate.store_reservation(Arc::clone(&room).try_acquire_many_owned(5).ok());
        let permit = gate.enter();
        gate.store_reservation(None);
        let other = gate.enter();
        assert_eq!(room.available_permits(), 0);
        drop(other);
        assert_eq!(room.available_permits(), 0);
        drop(permit);
        assert_eq!((room.available_permits(), gate.in_flight()), (5, 0));
    }
}
