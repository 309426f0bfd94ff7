//! Lets other tasks in after costly work.
//!
//! tokio makes a task yield after 128 operations on its channels and sockets, whatever it has computed between them.
//! Here computing counts as such operations, so that the next real one yields.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::task::coop::{has_budget_remaining, poll_proceed};

use super::time_step;

/// The time that counts as one operation: a task runs for about a millisecond.
const OPERATION: Duration = Duration::from_micros(8);
/// The bytes that are encoded or decoded in that time.
const OPERATION_BYTES: usize = 2 * 1024;

fn spend(operations: u128) {
    let mut cx = Context::from_waker(Waker::noop());
    for _ in (0..operations).take_while(|_| has_budget_remaining()) {
        if let Poll::Ready(operation) = poll_proceed(&mut cx) {
            operation.made_progress();
        }
    }
}

/// Counts the work on a message of this length.
pub(crate) fn spend_bytes(bytes: usize) {
    spend(u128::try_from(bytes / OPERATION_BYTES).unwrap_or(u128::MAX));
}

/// Runs `work`, and counts the time of each of its steps. No step begins once the task has had its time.
pub async fn fairly<F: Future + ?Sized>(mut work: Pin<&mut F>) -> F::Output {
    poll_fn(|cx| {
        drop(ready!(poll_proceed(cx)));
        let (step, cpu_time) = time_step(|| work.as_mut().poll(cx));
        spend(cpu_time.as_nanos() / OPERATION.as_nanos());
        step
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[tokio::test]
    async fn another_task_runs_between_two_costly_steps() {
        let done = Arc::new(AtomicUsize::new(0));
        let (counted, seen) = (Arc::clone(&done), Arc::clone(&done));
        let costly = tokio::spawn(async move {
            let step = async || {
                spend_bytes(1 << 20);
                counted.fetch_add(1, SeqCst);
            };
            let steps = (0..10).map(async |_| fairly(pin!(step())).await);
            futures::future::join_all(steps).await;
        });
        assert_eq!(tokio::spawn(async move { seen.load(SeqCst) }).await.unwrap(), 1);
        costly.await.unwrap();
        assert_eq!(done.load(SeqCst), 10);
    }
}
