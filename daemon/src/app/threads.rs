//! Creates the tokio runtimes of the process and of its roles.

use std::io;

use dsync_core::node::Role;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tracing::Span;

use crate::task::set_thread_span;

/// Maximum number of worker threads per runtime. It is low because most work goes through a single
/// Raft log.
const WORKERS_MAX: usize = 4;

/// Configures a runtime. On up to two cores, the runtime has a single thread, because passing
/// requests between threads costs more than it gains. Otherwise at least half of the cores are left
/// for the log writer and the kernel's network stack.
///
/// On a single thread, a slow step of a state machine delays heartbeats, so the work in one log
/// entry is limited.
pub(super) fn runtime_builder() -> Builder {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let mut builder = if cores <= 2 {
        Builder::new_current_thread()
    } else {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads((cores / 2).min(WORKERS_MAX));
        builder
    };
    builder.enable_all();
    builder
}

/// A dedicated runtime in a process with all roles. Separate threads let the kernel share the CPUs
/// between roles as it does between processes. Dropping this stops the runtime.
#[derive(Debug)]
pub(super) struct DedicatedRuntime {
    pub(super) handle: Handle,
    _end: oneshot::Sender<()>,
}

impl DedicatedRuntime {
    /// Uses the caller's runtime, because a simulation must stay on one thread.
    pub(super) fn current() -> Self {
        Self { handle: Handle::current(), _end: oneshot::channel().0 }
    }

    /// Starts a runtime for `role` on a new thread. All threads of the runtime log within `span`.
    pub(super) async fn for_role(role: Role, span: Span) -> io::Result<Self> {
        // Locks and jobs pass through one log, and are batched best if their clients share its thread.
        // Cache hits are independent of each other, so they can use more threads.
        let builder =
            if role == Role::Cache { runtime_builder() } else { Builder::new_current_thread() };
        Self::start(role.as_str(), builder, span).await
    }

    /// Starts a runtime for client connections that no role's thread takes.
    pub(super) async fn for_clients(name: &'static str, span: Span) -> io::Result<Self> {
        Self::start(name, runtime_builder(), span).await
    }

    async fn start(name: &'static str, mut builder: Builder, span: Span) -> io::Result<Self> {
        let (started, handle) = oneshot::channel();
        let (end, ended) = oneshot::channel::<()>();
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _within = span.enter();
            let first = span.clone();
            let last = span.clone();
            set_thread_span(&span);
            builder
                .enable_all()
                .thread_name(name)
                .on_thread_start(move || {
                    set_thread_span(&first);
                    first.with_subscriber(|(id, to)| to.enter(id));
                })
                .on_thread_stop(move || _ = last.with_subscriber(|(id, to)| to.exit(id)));
            match builder.build() {
                Ok(runtime) => {
                    drop(started.send(Ok(runtime.handle().clone())));
                    runtime.block_on(ended).unwrap_or_default();
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        Ok(Self { handle: handle.await.map_err(io::Error::other)??, _end: end })
    }
}
