//! Limits the memory that incoming long messages use.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::PollSemaphore;

/// The memory limit for incoming long messages of all connections.
///
/// A message uses its space from its first bytes until it is answered. If there is no space, it is
/// not read any further; messages continue in the order in which they started. Short messages never
/// wait.
pub struct InboundBudget {
    memory: Arc<Semaphore>,
    bytes: u32,
    full: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for InboundBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let free = self.memory.available_permits();
        f.debug_struct("Arrivals")
            .field("bytes", &self.bytes)
            .field("free", &free)
            .finish_non_exhaustive()
    }
}

impl InboundBudget {
    /// Creates a limit in bytes; `full` is called for each message that has to wait.
    pub fn new(bytes: usize, full: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let memory = Arc::new(Semaphore::new(usize::try_from(bytes).unwrap_or(usize::MAX)));
        Arc::new(Self { memory, bytes, full: Box::new(full) })
    }

    /// Reserves memory for a message that does not come through a [`Transport`](super::Transport),
    /// waiting if necessary.
    ///
    /// Dropping the result frees the memory. Returns `None` if the budget is no longer enforced.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn space(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes);
        if let Ok(space) = Arc::clone(&self.memory).try_acquire_many_owned(bytes) {
            return Some(space);
        }
        (self.full)();
        Arc::clone(&self.memory).acquire_many_owned(bytes).await.ok()
    }
}

/// One connection's reservation in the inbound budget.
#[derive(Debug)]
pub(super) struct Share {
    inbound_budget: Arc<InboundBudget>,
    wanted: Option<Reservation>,
    held: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
struct Reservation {
    memory: PollSemaphore,
    bytes: u32,
    reported: bool,
}

impl Share {
    pub(super) const fn of(inbound_budget: Arc<InboundBudget>) -> Self {
        Self { inbound_budget, wanted: None, held: None }
    }

    /// Requests memory for a long message of which `bytes` bytes have not arrived yet.
    pub(super) fn request_reservation(&mut self, bytes: usize) {
        // A message that is longer than the limit uses all of the space.
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.inbound_budget.bytes);
        let memory = PollSemaphore::new(Arc::clone(&self.inbound_budget.memory));
        self.wanted = Some(Reservation { memory, bytes, reported: false });
    }

    /// Waits until the rest of the message may be read. Returns the reserved size once, when the
    /// reservation succeeds.
    pub(super) fn poll_reservation(&mut self, cx: &mut Context<'_>) -> Poll<Option<usize>> {
        let Some(wanted) = &mut self.wanted else { return Poll::Ready(None) };
        let memory = wanted.memory.poll_acquire_many(cx, wanted.bytes);
        if memory.is_pending() && !wanted.reported {
            wanted.reported = true;
            (self.inbound_budget.full)();
        }
        self.held = ready!(memory);
        let bytes = self.wanted.take().map(|wanted| wanted.bytes);
        Poll::Ready(bytes.and_then(|bytes| usize::try_from(bytes).ok()))
    }

    /// Takes the reservation of a completed message. Only long messages have one.
    pub(super) fn end(&mut self) -> Option<OwnedSemaphorePermit> {
        self.held.take()
    }
}
