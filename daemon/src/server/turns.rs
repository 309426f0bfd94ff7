//! Lets TLS handshakes take turns. Each needs the processor for a while, and a burst of them would
//! fill the runtime's queue for so long that Raft misses its heartbeats.

use std::pin::pin;
use std::task::Poll;

use tokio::sync::Semaphore;

/// Maximum number of handshakes that compute at the same time.
const AT_ONCE: usize = 2;

/// The turns of one server.
#[derive(Debug)]
pub(super) struct Turns(Semaphore);

impl Turns {
    pub(super) const fn new() -> Self {
        Self(Semaphore::const_new(AT_ONCE))
    }

    /// Runs `work`, and waits for a turn before each of its steps. It has none while it waits for the network, so a
    /// silent client holds up nobody.
    pub(super) async fn run<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let turn = self.0.acquire().await;
            // Timers, sockets and all other tasks come first.
            tokio::task::yield_now().await;
            if let Poll::Ready(output) = futures::poll!(work.as_mut()) {
                return output;
            }
            drop(turn);
            // Until `work` wakes this task.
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
    async fn other_tasks_do_not_wait_for_a_burst_nor_a_burst_for_silent_clients() {
        let (turns, done) = (Arc::new(Turns::new()), Arc::new(AtomicUsize::new(0)));
        let start = |is_silent: bool| {
            let (turns, done) = (Arc::clone(&turns), Arc::clone(&done));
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
