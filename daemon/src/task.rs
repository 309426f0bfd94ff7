//! Starts tasks, and waits for several futures at once.

pub(crate) mod disk_probe;

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::{MaybeDone, maybe_done};
use tokio::task::JoinHandle;
use tracing::{Id, Instrument as _, Span};

thread_local! {
    static THREAD_SPAN: RefCell<Option<Id>> = const { RefCell::new(None) };
}

/// Records that the current thread stays inside `span`, so that tasks spawned from it need not
/// enter the span at each poll. All other threads of the runtime must stay inside `span` too.
pub(crate) fn set_thread_span(span: &Span) {
    THREAD_SPAN.set(span.id());
}

fn span_for_task() -> Span {
    let span = Span::current();
    if THREAD_SPAN.with_borrow(|entered| *entered == span.id()) { Span::none() } else { span }
}

/// Spawns a task in the current span. The future is boxed, so that tokio's task code is compiled
/// once per result type instead of once per task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed().instrument(span_for_task()))
}

/// Runs `work` on a thread that may block, in the current span. Returns `None` if it panicked, or
/// if the runtime is shutting down.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let span = span_for_task();
    tokio::task::spawn_blocking(move || span.in_scope(work)).await.ok()
}

/// Like `join_all`, for a few futures, such as one per node. Whenever one is woken, all are polled.
///
/// The `futures` crate does the same for up to thirty, but adds a scheduler for more, which is
/// compiled again for each use.
pub(crate) fn join_few<F: Future>(futures: impl IntoIterator<Item = F>) -> JoinFew<F> {
    let mut all = Vec::new();
    for future in futures {
        all.push(Box::pin(maybe_done(future)));
    }
    JoinFew(all)
}

/// A future that returns the outputs of several futures, in their original order.
pub(crate) struct JoinFew<F: Future>(Vec<Pin<Box<MaybeDone<F>>>>);

impl<F: Future> Future for JoinFew<F> {
    type Output = Vec<F::Output>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut waits = false;
        for one in &mut self.0 {
            waits |= one.as_mut().poll(cx).is_pending();
        }
        if waits {
            return Poll::Pending;
        }
        let mut outputs = Vec::with_capacity(self.0.len());
        for one in &mut self.0 {
            if let Some(output) = one.as_mut().take_output() {
                outputs.push(output);
            }
        }
        Poll::Ready(outputs)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn join_few_runs_futures_concurrently_and_keeps_their_order() {
        let begun = Instant::now();
        let after = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            begun.elapsed().as_secs()
        };
        assert_eq!(join_few([3, 0, 2].map(after)).await, [3, 0, 2]);
        assert!(join_few([].map(after)).await.is_empty());
    }
}
