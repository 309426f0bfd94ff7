//! Tracks waiting consumers, in one FIFO wait list per queue.
//!
//! A notification says how many jobs are available, and wakes as many consumers from the front of
//! the list. A consumer that gets no job keeps its place. If a consumer leaves without using its
//! notification, the next one gets it, so that no job is left unnoticed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The wait lists of all queues at this node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Waiting {
    lines: Arc<Mutex<HashMap<Name, WaitQueue>>>,
}

#[derive(Debug, Default)]
struct WaitQueue {
    next: u64,
    consumers: BTreeMap<u64, WaitingConsumer>,
    /// The timer that wakes the first consumer. It is cancelled when the wait list is removed.
    wake_timer: Option<WakeTimer>,
}

#[derive(Debug)]
struct WakeTimer {
    at: Instant,
    _sleeping: AbortOnDropHandle<()>,
}

#[derive(Debug, Default)]
struct WaitingConsumer {
    woken: Option<WakeReason>,
    notify: Arc<Notify>,
}

/// Why a consumer was woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WakeReason {
    /// Jobs are available, and one consumer was woken for each of them.
    Jobs,
    /// A limit may allow another delivery now. Only the first consumer is woken. If it stays, it
    /// finds out when to try again; if it leaves, the next one is woken.
    Time,
}

impl WaitingConsumer {
    fn wake(&mut self, why: WakeReason) {
        self.woken.get_or_insert(why);
        self.notify.notify_one();
    }
}

impl Waiting {
    /// Adds a consumer to the end of the queue's wait list.
    pub(super) fn join(&self, queue: &Name) -> WaitGuard {
        let mut lines = self.lines.lock();
        let line = lines.entry(queue.clone()).or_default();
        let number = line.next;
        line.next += 1;
        let place = WaitingConsumer::default();
        let notify = Arc::clone(&place.notify);
        line.consumers.insert(number, place);
        let by_time = AtomicBool::new(false);
        WaitGuard { waiting: self.clone(), queue: queue.clone(), number, notify, by_time }
    }

    /// Wakes one consumer for each of `jobs` available jobs, from the front of the wait list.
    pub(crate) fn wake(&self, queue: &Name, jobs: usize) {
        let mut lines = self.lines.lock();
        if let Some(line) = lines.get_mut(queue) {
            line.consumers.values_mut().take(jobs).for_each(|place| place.wake(WakeReason::Jobs));
        }
    }

    /// Wakes all consumers, because the state of the queues is unknown.
    pub(crate) fn wake_all(&self) {
        for line in self.lines.lock().values_mut() {
            line.consumers.values_mut().for_each(|place| place.wake(WakeReason::Jobs));
        }
    }

    /// Sets a timer that wakes the queue's first waiting consumer after `pause`, unless an earlier
    /// timer is already set.
    pub(super) fn wake_first_after(&self, queue: &Name, pause: Duration) {
        let at = Instant::now() + pause;
        let mut lines = self.lines.lock();
        let Some(line) = lines.get_mut(queue) else { return };
        if line.wake_timer.as_ref().is_some_and(|set| set.at <= at) {
            return;
        }
        let waiting = self.clone();
        let queue = queue.clone();
        let sleeping = AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep_until(at).await;
            if let Some(line) = waiting.lines.lock().get_mut(&queue)
                && line.wake_timer.as_ref().is_some_and(|set| set.at == at)
            {
                line.wake_timer = None;
                line.consumers.values_mut().take(1).for_each(|place| place.wake(WakeReason::Time));
            }
        }));
        line.wake_timer = Some(WakeTimer { at, _sleeping: sleeping });
    }

    /// Returns the number of waiting consumers, over all queues.
    pub(crate) fn count(&self) -> usize {
        self.lines.lock().values().map(|line| line.consumers.len()).sum()
    }

    /// Returns whether consumers wait for this queue.
    pub(crate) fn has_waiting_consumers(&self, queue: &Name) -> bool {
        self.lines.lock().contains_key(queue)
    }
}

/// A position in a wait queue. Dropping it leaves the queue.
#[derive(Debug)]
pub(super) struct WaitGuard {
    waiting: Waiting,
    queue: Name,
    number: u64,
    notify: Arc<Notify>,
    /// Whether the last notification that this consumer used came from a timer.
    by_time: AtomicBool,
}

impl WaitGuard {
    /// Waits for a notification, and uses it.
    ///
    /// # Cancel safety
    /// Cancel safe: an unused notification goes to the next consumer when this one leaves.
    pub(super) async fn wait_for_notification(&self) {
        loop {
            if self.take_notification() {
                return;
            }
            self.notify.notified().await;
        }
    }

    fn take_notification(&self) -> bool {
        let mut lines = self.waiting.lines.lock();
        let place =
            lines.get_mut(&self.queue).and_then(|line| line.consumers.get_mut(&self.number));
        let woken = place.and_then(|place| place.woken.take());
        if let Some(why) = woken {
            self.by_time.store(why == WakeReason::Time, Ordering::Relaxed);
        }
        woken.is_some()
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let mut lines = self.waiting.lines.lock();
        let Some(line) = lines.get_mut(&self.queue) else { return };
        let unused = line.consumers.remove(&self.number).and_then(|place| place.woken);
        let by_time = self.by_time.load(Ordering::Relaxed).then_some(WakeReason::Time);
        if let Some(why) = unused.or(by_time)
            && let Some(next) = line.consumers.values_mut().find(|place| place.woken.is_none())
        {
            next.wake(why);
        }
        if line.consumers.is_empty() {
            lines.remove(&self.queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn queue() -> Name {
        Name::parse("queue", "q").unwrap()
    }

    #[tokio::test]
    async fn wakes_one_consumer_per_job_in_fifo_order() {
        let waiting = Waiting::default();
        let turns: Vec<WaitGuard> = (0..4).map(|_| waiting.join(&queue())).collect();
        waiting.wake(&queue(), 2);
        let woken: Vec<bool> =
            turns.iter().map(|t| t.wait_for_notification().now_or_never().is_some()).collect();
        assert_eq!(woken, [true, true, false, false]);
        assert!(turns[0].wait_for_notification().now_or_never().is_none(), "one wake is one try");
    }

    #[tokio::test]
    async fn unused_wakeup_passes_to_the_next_consumer() {
        let waiting = Waiting::default();
        let (first, second) = (waiting.join(&queue()), waiting.join(&queue()));
        waiting.wake(&queue(), 1);
        drop(first);
        assert!(second.wait_for_notification().now_or_never().is_some());
        drop(second);
        assert_eq!(waiting.count(), 0);
        assert!(!waiting.has_waiting_consumers(&queue()), "an empty line is forgotten");
    }

    #[tokio::test]
    async fn used_wakeup_does_not_pass_to_the_next_consumer() {
        let waiting = Waiting::default();
        let (first, second) = (waiting.join(&queue()), waiting.join(&queue()));
        waiting.wake(&queue(), 1);
        first.wait_for_notification().await;
        drop(first);
        assert!(second.wait_for_notification().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn earliest_timer_wakes_only_the_first_consumer() {
        let waiting = Waiting::default();
        let (first, second) = (waiting.join(&queue()), waiting.join(&queue()));
        let begun = Instant::now();
        waiting.wake_first_after(&queue(), Duration::from_secs(5));
        waiting.wake_first_after(&queue(), Duration::from_secs(1));
        waiting.wake_first_after(&queue(), Duration::from_secs(3));
        first.wait_for_notification().await;
        assert_eq!(begun.elapsed(), Duration::from_secs(1));
        assert!(second.wait_for_notification().now_or_never().is_none());
    }

    /// A waiter that stays polls again by itself. When it leaves, with or without a job, the next
    /// waiter must be woken to poll instead.
    #[tokio::test(start_paused = true)]
    async fn timer_wakeup_passes_to_the_next_consumer_even_if_used() {
        let waiting = Waiting::default();
        let (first, second) = (waiting.join(&queue()), waiting.join(&queue()));
        let third = waiting.join(&queue());
        waiting.wake_first_after(&queue(), Duration::from_secs(1));
        first.wait_for_notification().await;
        drop(first);
        assert!(second.wait_for_notification().now_or_never().is_some());
        waiting.wake(&queue(), 1);
        assert!(second.wait_for_notification().now_or_never().is_some(), "jobs are there");
        drop(second);
        assert!(third.wait_for_notification().now_or_never().is_none(), "and as many were woken");
    }
}
