//! Tracks how long the data in a socket may have been waiting, for protocols whose requests carry
//! no expiry. The time of a read says nothing about that if the node was frozen or busy.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Context;

use dsync_core::protocol::expiry::ArrivalBound;
use tokio::time::{Instant, Sleep, sleep};

/// Keeps the [`ArrivalBound`] of a socket or a listener current while its task waits for it. A
/// socket that is not being read keeps its old bound.
#[derive(Debug)]
pub(crate) struct ArrivalWatch {
    bound: ArrivalBound<Instant>,
    next_check: Pin<Box<Sleep>>,
}

impl ArrivalWatch {
    /// Starts to watch a socket in which nothing arrived before `earliest`.
    pub(crate) fn new(earliest: Instant) -> Self {
        let bound = ArrivalBound::new(earliest, Instant::now());
        Self { bound, next_check: Box::pin(sleep(bound.pause())) }
    }

    /// Returns the time before which no unread data has arrived.
    pub(crate) const fn earliest(&self) -> Instant {
        self.bound.earliest()
    }

    /// Records that the socket had nothing to read, and wakes the task when the next check is due.
    ///
    /// A read is also pending if the task has used up its cooperative budget. That does not count
    /// as a check, because the timer is then pending too.
    pub(crate) fn record_pending(&mut self, cx: &mut Context<'_>) {
        if self.next_check.as_mut().poll(cx).is_ready() {
            self.record_drained();
            if self.next_check.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
    }

    /// Records that everything that had arrived by the previous check has been read.
    pub(crate) fn record_drained(&mut self) {
        let now = Instant::now();
        self.bound.record_empty(now);
        self.next_check.as_mut().reset(now + self.bound.pause());
    }

    /// Runs `reading`, which waits for the socket whenever it is pending.
    pub(crate) async fn during<F: Future>(&mut self, reading: F) -> F::Output {
        let mut reading = pin!(reading);
        poll_fn(|cx| {
            let polled = reading.as_mut().poll(cx);
            if polled.is_pending() {
                self.record_pending(cx);
            }
            polled
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[tokio::test(start_paused = true)]
    async fn the_bound_advances_only_while_the_socket_is_waited_for() {
        let mut watch = ArrivalWatch::new(Instant::now());
        watch.during(sleep(HOUR)).await;
        assert!(watch.earliest().elapsed() <= Duration::from_secs(2));
        sleep(HOUR).await;
        watch.during(tokio::task::yield_now()).await;
        assert!(watch.earliest().elapsed() >= HOUR, "one check is not trusted");
        watch.during(sleep(Duration::from_millis(100))).await;
        assert!(watch.earliest().elapsed() <= Duration::from_secs(2));
    }
}
