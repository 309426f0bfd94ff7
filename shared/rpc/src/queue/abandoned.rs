//! Returns the jobs of a pop whose answer nobody has received. For the library and the gateways of nodes.

use std::time::Duration;

use dsync_core::queue::LEASE_MAX_MS;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// Pause after an attempt that got no answer.
const AGAIN: Duration = Duration::from_secs(1);

/// The pops of this process that wait for the end of an outage. The jobs of any more return when their leases end.
static WAITING: Semaphore = Semaphore::const_new(4_096);

/// What became of the command that returns the jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Returned {
    /// The queue has taken back so many.
    Jobs(u64),
    /// The queue could not be reached.
    Unanswered,
    /// It would be refused again.
    Refused,
}

/// Sends that command until the queue has answered, however long it is away. A pop may arrive `overtaken` later than
/// the command. `patience` is dropped when the first attempt has failed, for those who do not wait out an outage.
pub async fn give_back<F: Future<Output = Returned>>(
    send: impl Fn() -> F,
    overtaken: Duration,
    patience: impl Sized,
) {
    let until = Instant::now() + Duration::from_millis(LEASE_MAX_MS);
    let (mut patience, mut permit, mut found_none) = (Some(patience), None, false);
    loop {
        match send().await {
            Returned::Jobs(0) if !found_none => {
                found_none = true;
                sleep(if permit.is_some() { AGAIN } else { overtaken }).await;
            }
            Returned::Jobs(_) | Returned::Refused => return,
            Returned::Unanswered => {
                drop(patience.take());
                permit = permit.or_else(|| WAITING.try_acquire().ok());
                if permit.is_none() || Instant::now() >= until {
                    return;
                }
                sleep(AGAIN).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_goes_on_through_an_outage_of_hours_and_looks_once_more_for_a_late_pop() {
        let (back, answers) = (Instant::now() + Duration::from_secs(5 * 3_600), Cell::new(0));
        let send = || async {
            if Instant::now() < back {
                return Returned::Unanswered;
            }
            answers.set(answers.get() + 1);
            Returned::Jobs(0)
        };
        give_back(send, Duration::ZERO, ()).await;
        assert_eq!(answers.get(), 2);
    }
}
