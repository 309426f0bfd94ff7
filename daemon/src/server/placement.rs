//! Runs each client connection on the thread of the role that it uses.
//!
//! The proposer of a role lets the other tasks of its thread run before it closes a log entry. With the connections
//! on that thread, every request that has arrived gets into the entry, and none has to wake another thread.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use dsync::net::Stream;
use dsync_core::node::Role;
use dsync_core::node::affinity::Affinity;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;
use tracing::Span;

use super::accept::Shared;
use crate::inbound::movable::MovableStream;

/// Maximum number of client connections on the thread of a role. Each can take a turn ahead of a heartbeat, so
/// the others stay on the main threads.
pub(super) const CLIENTS_PER_ROLE: usize = 128;

/// The future that serves a connection until it ends.
type Serving = BoxFuture<'static, ()>;

/// Where a connection runs. The default never moves it.
#[derive(Clone, Default)]
pub(super) struct Placement(Option<Arc<State>>);

struct State {
    affinity: Mutex<Affinity>,
    must_move: AtomicBool,
    has_moved: Arc<AtomicBool>,
    /// The span of the node, which names no role.
    node_span: Span,
}

impl Placement {
    /// Creates the placement of a new connection.
    pub(super) fn new<N, P>(shared: &Shared<N, P>) -> Self {
        Self((!shared.roles.is_empty()).then(|| {
            Arc::new(State {
                affinity: Mutex::default(),
                must_move: false.into(),
                has_moved: Arc::default(),
                node_span: Span::current(),
            })
        }))
    }

    /// Makes the connection's stream follow it.
    pub(super) fn wrap(&self, stream: Stream) -> Stream {
        let Some(state) = &self.0 else { return stream };
        Box::new(MovableStream { stream, has_moved: Arc::clone(&state.has_moved) })
    }

    /// Counts a request for this role. Returns whether that is the role of the connection.
    pub(super) fn count(&self, role: Role) -> bool {
        let Some(state) = &self.0 else { return true };
        let mut affinity = state.affinity.lock();
        if affinity.count(role) {
            state.must_move.store(true, Ordering::Relaxed);
        }
        affinity.role() == Some(role)
    }

    /// Whether the connection moves as soon as its task yields.
    pub(super) fn is_moving(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.must_move.load(Ordering::Relaxed))
    }

    /// The span for log lines that must not be attributed to the role of the thread.
    pub(super) fn node_span(&self) -> Span {
        self.0.as_ref().map_or_else(Span::none, |state| state.node_span.clone())
    }

    /// Serves a connection, and moves it whenever its role changes. One that `names_role`, as nodes do, always gets
    /// that thread.
    ///
    /// # Cancel safety
    /// Dropping the future ends the connection.
    pub(super) async fn run<N, P>(self, shared: &Shared<N, P>, serving: Serving, names_role: bool) {
        let Some(state) = &self.0 else { return serving.await };
        let mut unfinished = self.clone().run_until_move(serving).await;
        while let Some(serving) = unfinished {
            state.must_move.store(false, Ordering::Relaxed);
            let role = state.affinity.lock().role();
            let thread = shared.thread_of(role);
            let permit =
                thread.filter(|_| !names_role).and_then(|it| it.clients.try_acquire().ok());
            state.has_moved.store(true, Ordering::Relaxed);
            let running = self.clone().run_until_move(serving);
            unfinished = match thread.filter(|_| names_role || permit.is_some()) {
                Some(thread) => {
                    AbortOnDropHandle::new(thread.runtime.spawn(running)).await.ok().flatten()
                }
                None => running.await,
            };
        }
    }

    /// Returns the connection when it must move, or `None` when it has ended.
    async fn run_until_move(self, mut serving: Serving) -> Option<Serving> {
        let has_ended = poll_fn(|cx| {
            let has_ended = !self.is_moving() && serving.as_mut().poll(cx).is_ready();
            if has_ended || self.is_moving() { Poll::Ready(has_ended) } else { Poll::Pending }
        });
        (!has_ended.await).then_some(serving)
    }
}
