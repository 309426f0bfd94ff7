//! Requeues the jobs of a pop whose reply was never received. Used by this library and by the
//! nodes' gateways.

use std::time::Duration;

use dsync_core::queue::LEASE_MAX_MS;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// The delay before retrying an attempt that got no reply.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Limits how many abandoned pops in this process keep retrying during an outage. Beyond the limit,
/// jobs are requeued only when their leases expire.
static WAITING: Semaphore = Semaphore::const_new(4_096);

/// The outcome of one attempt to requeue the jobs of an abandoned pop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Returned {
    /// The number of jobs that were requeued.
    Jobs(u64),
    /// The queue could not be reached.
    Unanswered,
    /// The command was refused, and a retry would be refused too.
    Refused,
}

/// Calls `send` to requeue the jobs of an abandoned pop, and retries during an outage.
///
/// The pop may reach the queue up to `pop_delay` after the requeue command, so that command is
/// repeated once if it finds no jobs. `wait_guard` is dropped as soon as an attempt gets no reply,
/// which unblocks callers that should not wait for an outage to end.
pub async fn requeue_with_retries<F: Future<Output = Returned>>(
    send: impl Fn() -> F,
    pop_delay: Duration,
    wait_guard: impl Sized,
) {
    let until = Instant::now() + Duration::from_millis(LEASE_MAX_MS);
    let mut wait_guard = Some(wait_guard);
    let mut permit = None;
    let mut found_none = false;
    loop {
        match send().await {
            Returned::Jobs(0) if !found_none => {
                found_none = true;
                sleep(if permit.is_some() { RETRY_DELAY } else { pop_delay }).await;
            }
            Returned::Jobs(_) | Returned::Refused => return,
            Returned::Unanswered => {
                drop(wait_guard.take());
                permit = permit.or_else(|| WAITING.try_acquire().ok());
                if permit.is_none() || Instant::now() >= until {
                    return;
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requeue_outlasts_a_long_outage_and_retries_once_for_a_late_pop() {
        let back = Instant::now() + Duration::from_hours(5);
        let answers = Cell::new(0);
        let send = || async {
            if Instant::now() < back {
                return Returned::Unanswered;
            }
            answers.set(answers.get() + 1);
            Returned::Jobs(0)
        };
        requeue_with_retries(send, Duration::ZERO, ()).await;
        assert_eq!(answers.get(), 2);
    }
}
