//! The backlog of one subscriber: the replies that its connection has not written yet.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};

use dsync_core::resp::reply::Reply;
use parking_lot::Mutex;

/// The memory of one place in a queue, including its spare capacity.
const SLOT_BYTES: usize = 16;

/// The memory of the backlogs of all subscribers of a node, in bytes.
pub(super) type Total = Arc<AtomicUsize>;

/// A reply that all its recipients share, so that its memory counts only once.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) reply: Reply,
    bytes: usize,
    total: Total,
}

impl Delivery {
    pub(super) fn new(reply: Reply, total: &Total) -> Arc<Self> {
        let bytes = size_of::<Self>() + reply.bytes();
        total.fetch_add(bytes, Relaxed);
        Arc::new(Self { reply, bytes, total: Arc::clone(total) })
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

/// A queue from the delivery task to one connection. An empty one holds no buffer.
#[derive(Debug)]
pub(crate) struct Inbox {
    state: Mutex<State>,
    total: Total,
}

#[derive(Debug, Default)]
struct State {
    queue: VecDeque<Arc<Delivery>>,
    bytes: usize,
    /// Why the subscriber must be disconnected.
    closed: Option<&'static str>,
    waker: Option<Waker>,
}

impl State {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Inbox {
    pub(super) fn new(total: &Total) -> Self {
        Self { state: Mutex::default(), total: Arc::clone(total) }
    }

    /// Adds a reply unless the inbox is closed, and returns the size of the backlog.
    pub(super) fn push(&self, delivery: Arc<Delivery>) -> usize {
        let mut state = self.state.lock();
        if state.closed.is_none() {
            self.total.fetch_add(SLOT_BYTES, Relaxed);
            state.bytes += delivery.bytes;
            state.queue.push_back(delivery);
            state.wake();
        }
        state.bytes
    }

    /// Frees the backlog, and tells the connection to end.
    pub(super) fn close(&self, why: &'static str) {
        let mut state = self.state.lock();
        self.total.fetch_sub(state.queue.len() * SLOT_BYTES, Relaxed);
        (state.queue, state.bytes) = Default::default();
        state.closed.get_or_insert(why);
        state.wake();
    }

    pub(super) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Returns the number of replies that wait.
    pub(crate) fn count(&self) -> usize {
        self.state.lock().queue.len()
    }

    /// Takes the oldest reply.
    pub(crate) fn pop(&self) -> Option<Arc<Delivery>> {
        let mut state = self.state.lock();
        let delivery = state.queue.pop_front()?;
        self.total.fetch_sub(SLOT_BYTES, Relaxed);
        state.bytes -= delivery.bytes;
        if state.queue.is_empty() {
            state.queue = VecDeque::new();
        }
        Some(delivery)
    }

    /// Polls until a reply waits or the inbox is closed.
    pub(crate) fn poll_ready(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.closed.is_some() || !state.queue.is_empty() {
            return Poll::Ready(());
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Polls until the inbox is closed, and returns the reason.
    pub(crate) fn poll_closed(&self, cx: &Context<'_>) -> Poll<&'static str> {
        let mut state = self.state.lock();
        state.waker = Some(cx.waker().clone());
        state.closed.map_or(Poll::Pending, Poll::Ready)
    }
}
