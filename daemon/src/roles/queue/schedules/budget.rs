//! Limits how long schedules compute at a time. They do so on the thread that also sends the heartbeats of Raft, and
//! after an outage all of them are due at once.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

/// Steps of the calendar after which all schedules pause: a millisecond or two.
const STEPS_MAX: usize = 1_000;
/// What a piece of work counts for besides its steps: it reads a record and an expression.
const PIECE: usize = 20;
/// Long enough for the thread to look at its sockets and timers.
const PAUSE: Duration = Duration::from_millis(1);

/// The budget of one node.
#[derive(Debug, Clone, Default)]
pub(super) struct Budget(Arc<Mutex<usize>>);

/// The part of one queue. Queues take turns, so one that is on time waits for few pieces of the others.
#[derive(Debug)]
pub(super) struct Share(Mutex<Budget>);

impl Budget {
    pub(super) fn share(&self) -> Share {
        Share(Mutex::new(self.clone()))
    }
}

impl Share {
    /// Does a piece of work, which counts its steps, when it has its turn.
    pub(super) async fn spend<T>(&self, work: impl FnOnce(&Cell<usize>) -> T) -> T {
        let budget = self.0.lock().await;
        let mut spent = budget.0.lock().await;
        if *spent >= STEPS_MAX {
            tokio::time::sleep(PAUSE).await;
            *spent = 0;
        }
        let steps = Cell::new(PIECE);
        let result = work(&steps);
        *spent += steps.get();
        result
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures::future::join_all;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn long_pieces_do_not_follow_each_other_and_another_queue_need_not_wait_for_all() {
        let budget = Budget::default();
        let (behind, on_time) = (budget.share(), budget.share());
        let long = |steps: &Cell<usize>| {
            steps.set(STEPS_MAX);
            Instant::now()
        };
        let (times, own) =
            tokio::join!(join_all((0..100).map(|_| behind.spend(long))), on_time.spend(long));
        assert_eq!(times.iter().collect::<BTreeSet<_>>().len(), 100);
        assert!(times.iter().filter(|time| **time < own).count() <= 2);
    }
}
