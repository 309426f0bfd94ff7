//! Runs each client connection on the thread of the role that it uses.
//!
//! The proposer of a role lets the other tasks of its thread run before it closes a log entry. With the connections
//! on that thread, every request that has arrived gets into the entry, and none has to wake another thread.
//!
//! Lock requests must not wait behind jobs, and a new client first needs the main threads for its handshake. So the
//! connections that the queue's or the cache's thread has no room for move to an overflow runtime, and those that mix
//! roles move to another one. Only further lock connections stay on the main threads.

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

/// Maximum number of client connections on the thread of a role. Each one can delay a heartbeat.
pub(super) const CLIENTS_PER_ROLE: usize = 128;

/// The future that serves a connection until it ends.
type Serving = BoxFuture<'static, ()>;

/// Tracks which role's thread a connection should run on. With the default value, the connection
/// never moves.
#[derive(Clone, Default)]
pub(super) struct Placement(Option<Arc<State>>);

struct State {
    affinity: Mutex<Affinity>,
    must_move: AtomicBool,
    has_moved: Arc<AtomicBool>,
    /// The node's tracing span, without a `role` field.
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

    /// Wraps `stream` so that its socket is registered with the new runtime after each move.
    pub(super) fn wrap(&self, stream: Stream) -> Stream {
        let Some(state) = &self.0 else { return stream };
        Box::new(MovableStream { stream, has_moved: Arc::clone(&state.has_moved) })
    }

    /// Counts a request for `role`. Returns whether the connection is assigned to that role, which
    /// is always true for a connection that cannot move.
    pub(super) fn record_request(&self, role: Role) -> bool {
        let Some(state) = &self.0 else { return true };
        let mut affinity = state.affinity.lock();
        if affinity.record_request(role) {
            state.must_move.store(true, Ordering::Relaxed);
        }
        affinity.role() == Some(role)
    }

    /// Returns whether the connection's thread will be chosen again as soon as its task yields.
    pub(super) fn is_thread_move_pending(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.must_move.load(Ordering::Relaxed))
    }

    /// Returns the span for log lines that must not be attributed to the current thread's role.
    pub(super) fn node_span(&self) -> Span {
        self.0.as_ref().map_or_else(Span::none, |state| state.node_span.clone())
    }

    /// Serves a connection, and moves it whenever its role changes. If the handshake named a role
    /// (`names_role`), as those of nodes do, [`CLIENTS_PER_ROLE`] does not apply.
    ///
    /// # Cancel safety
    /// Dropping the future ends the connection.
    pub(super) async fn run<N, P>(self, shared: &Shared<N, P>, serving: Serving, names_role: bool) {
        let Some(state) = &self.0 else { return serving.await };
        let mut unfinished = self.clone().run_until_thread_move(serving).await;
        while let Some(serving) = unfinished {
            state.must_move.store(false, Ordering::Relaxed);
            let role = state.affinity.lock().role();
            let thread = shared.thread_of(role);
            let permit =
                thread.filter(|_| !names_role).and_then(|it| it.clients.try_acquire().ok());
            state.has_moved.store(true, Ordering::Relaxed);
            let running = self.clone().run_until_thread_move(serving);
            let runtime = match thread.filter(|_| names_role || permit.is_some()) {
                Some(thread) => Some(&thread.runtime),
                None if role.is_none() => shared.mixed.as_ref(),
                None => shared.overflow.as_ref().filter(|_| role != Some(Role::Lock)),
            };
            unfinished = match runtime {
                Some(runtime) => {
                    AbortOnDropHandle::new(runtime.spawn(running)).await.ok().flatten()
                }
                None => running.await,
            };
        }
    }

    /// Polls `serving` until the connection must move, and returns the unfinished future. Returns
    /// `None` if the connection has ended.
    async fn run_until_thread_move(self, mut serving: Serving) -> Option<Serving> {
        let has_ended = poll_fn(|cx| {
            let has_ended = !self.is_thread_move_pending() && serving.as_mut().poll(cx).is_ready();
            if has_ended || self.is_thread_move_pending() {
                Poll::Ready(has_ended)
            } else {
                Poll::Pending
            }
        });
        (!has_ended.await).then_some(serving)
    }
}
