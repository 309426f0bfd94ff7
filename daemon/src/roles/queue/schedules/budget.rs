//! Limits how long schedule evaluation runs without a pause. It may share a thread with Raft
//! heartbeats, and after an outage all schedules are due at once.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

/// Number of steps after which evaluation pauses. A step computes one scheduled time, and this many
/// take one or two milliseconds.
const STEPS_MAX: usize = 1_000;
/// Fixed cost of one evaluation, in steps, for reading the record and the cron expression.
const BASE_STEPS: usize = 20;
/// Length of a pause, which lets the thread poll its sockets and timers.
const PAUSE: Duration = Duration::from_millis(1);

/// Counts the steps (computations of a scheduled time) of all queues of a node since the last
/// pause.
#[derive(Debug, Clone, Default)]
pub(super) struct Budget(Arc<Mutex<usize>>);

/// One queue's handle to the [`Budget`]. Queues take turns, so a queue that is on time does not
/// wait for another queue's whole backlog.
#[derive(Debug)]
pub(super) struct Share(Mutex<Budget>);

impl Budget {
    pub(super) fn new_queue_share(&self) -> Share {
        Share(Mutex::new(self.clone()))
    }
}

impl Share {
    /// Waits for this queue's turn, then runs `work`, which must add its steps to the counter.
    pub(super) async fn run_throttled<T>(&self, work: impl FnOnce(&Cell<usize>) -> T) -> T {
        let budget = self.0.lock().await;
        let mut spent = budget.0.lock().await;
        if *spent >= STEPS_MAX {
            tokio::time::sleep(PAUSE).await;
            *spent = 0;
        }
        let steps = Cell::new(BASE_STEPS);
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
    async fn long_evaluations_pause_and_do_not_starve_other_queues() {
        let budget = Budget::default();
        let (behind, on_time) = (budget.new_queue_share(), budget.new_queue_share());
        let long = |steps: &Cell<usize>| {
            steps.set(STEPS_MAX);
            Instant::now()
        };
        let (times, own) = tokio::join!(
            join_all((0..100).map(|_| behind.run_throttled(long))),
            on_time.run_throttled(long)
        );
        assert_eq!(times.iter().collect::<BTreeSet<_>>().len(), 100);
        assert!(times.iter().filter(|time| **time < own).count() <= 2);
    }
}
