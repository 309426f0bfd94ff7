//! Throttles TLS handshakes and CPU-heavy connections by making them take turns. Otherwise a burst
//! of them would fill the runtime's queue and make Raft miss its heartbeats.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use dsync::transport::measure_cpu_time;
use tokio::sync::Semaphore;

use crate::inbound::memory::Accounts;

/// Maximum number of handshakes or throttled connections that one [`Turns`] lets run at the same
/// time.
const AT_ONCE: usize = 2;
/// A connection is considered costly if a single poll takes more CPU time than this.
const COSTLY_POLL_TIME: Duration = Duration::from_millis(2);
/// Number of polls for which a connection stays throttled after a costly one. Reading a long
/// request takes many cheap polls.
const THROTTLED_POLLS: u32 = 32;

/// A semaphore that limits how many throttled futures are polled at the same time.
#[derive(Debug)]
pub(super) struct Turns(Semaphore);

impl Turns {
    pub(super) const fn new() -> Self {
        Self(Semaphore::const_new(AT_ONCE))
    }

    /// Runs `work`, and waits for a turn before each poll. No turn is held while `work` waits for
    /// the network, so a silent client delays nobody.
    pub(super) async fn run<F: Future>(&self, work: F) -> F::Output {
        self.poll_throttled(pin!(work), u32::MAX, None).await
    }

    /// Like [`Self::run`], but throttles a connection only after a costly poll or while it holds
    /// large replies. A connection with requests in flight never waits, because their replies would
    /// pile up before being charged to the budget.
    pub(super) async fn throttle_if_costly<F: Future>(
        &self,
        work: Pin<&mut F>,
        memory: &Accounts,
    ) -> F::Output {
        self.poll_throttled(work, 0, Some(memory)).await
    }

    async fn poll_throttled<F: Future>(
        &self,
        mut work: Pin<&mut F>,
        mut in_turn: u32,
        memory: Option<&Accounts>,
    ) -> F::Output {
        loop {
            let mut turn = None;
            let is_costly = in_turn > 0 || memory.is_some_and(|it| it.replies.needs_throttling());
            if is_costly && memory.is_none_or(|it| it.in_flight.load(Ordering::Relaxed) == 0) {
                (turn, in_turn) = (Some(self.0.acquire().await), in_turn.saturating_sub(1));
                // Let timers, sockets and all other tasks run first.
                tokio::task::yield_now().await;
            }
            let (step, cpu_time) =
                poll_fn(|cx| Poll::Ready(measure_cpu_time(|| work.as_mut().poll(cx)))).await;
            if let Poll::Ready(output) = step {
                return output;
            }
            if cpu_time > COSTLY_POLL_TIME {
                in_turn = in_turn.max(THROTTLED_POLLS);
            }
            drop(turn);
            // Sleep until `work` wakes this task.
            futures::pending!();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    #[tokio::test]
    async fn bursts_do_not_starve_other_tasks_and_silent_clients_hold_no_turn() {
        let turns = Arc::new(Turns::new());
        let done = Arc::new(AtomicUsize::new(0));
        let start = |is_silent: bool| {
            let turns = Arc::clone(&turns);
            let done = Arc::clone(&done);
            let work = async move {
                if is_silent {
                    std::future::pending::<()>().await;
                }
                done.fetch_add(1, SeqCst);
            };
            tokio::spawn(async move { turns.run(work).await })
        };
        let _silent = [true; AT_ONCE].map(start);
        let burst = [false; 100].map(start);
        let seen = Arc::clone(&done);
        assert!(tokio::spawn(async move { seen.load(SeqCst) }).await.unwrap() < 10);
        futures::future::join_all(burst).await;
        assert_eq!(done.load(SeqCst), 100);
    }
}
