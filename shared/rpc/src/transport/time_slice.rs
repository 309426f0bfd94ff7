//! Makes a task yield after CPU-intensive work.
//!
//! tokio makes a task yield after 128 operations on channels and sockets, regardless of how much it
//! computes between them. This module charges computation to the same budget, so that the task
//! yields at its next real operation once the budget is used up.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::task::coop::{has_budget_remaining, poll_proceed};

use super::measure_cpu_time;

/// The CPU time that counts as one operation in tokio's cooperative budget, chosen so that a task's
/// budget lasts about a millisecond.
const OPERATION: Duration = Duration::from_micros(8);
/// The number of encoded or decoded bytes that count as one operation in the budget.
const OPERATION_BYTES: usize = 2 * 1024;

fn consume_coop_budget(operations: u128) {
    let mut cx = Context::from_waker(Waker::noop());
    for _ in (0..operations).take_while(|_| has_budget_remaining()) {
        if let Poll::Ready(operation) = poll_proceed(&mut cx) {
            operation.made_progress();
        }
    }
}

/// Charges the encoding or decoding of `bytes` bytes to the task's cooperative budget.
pub(crate) fn consume_coop_budget_for_bytes(bytes: usize) {
    consume_coop_budget(u128::try_from(bytes / OPERATION_BYTES).unwrap_or(u128::MAX));
}

/// Runs `work`, and charges the CPU time of each poll to the task's cooperative budget. Yields
/// instead of polling once the budget is used up.
pub async fn run_cooperatively<F: Future + ?Sized>(mut work: Pin<&mut F>) -> F::Output {
    poll_fn(|cx| {
        drop(ready!(poll_proceed(cx)));
        let (step, cpu_time) = measure_cpu_time(|| work.as_mut().poll(cx));
        consume_coop_budget(cpu_time.as_nanos() / OPERATION.as_nanos());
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
                consume_coop_budget_for_bytes(1 << 20);
                counted.fetch_add(1, SeqCst);
            };
            let steps = (0..10).map(async |_| run_cooperatively(pin!(step())).await);
            futures::future::join_all(steps).await;
        });
        assert_eq!(tokio::spawn(async move { seen.load(SeqCst) }).await.unwrap(), 1);
        costly.await.unwrap();
        assert_eq!(done.load(SeqCst), 10);
    }
}
