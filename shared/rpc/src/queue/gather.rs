//! Batches concurrent requests from many tasks into one command.
//!
//! Requests are not delayed to fill a batch: they are sent at once, unless earlier calls are still
//! in flight.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::queue::{BATCH_BYTES_MAX, BATCH_MAX};
use dsync_core::{Code, Effect, Fault};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, oneshot};

use super::error::QueueError;

/// The number of calls in flight at which new requests wait. With two, one call executes while the
/// other is in transit.
const IN_FLIGHT: usize = 2;
/// Maximum wait for earlier calls, so that a hung call does not use up the timeouts of later ones.
const IN_FLIGHT_WAIT_MAX: Duration = Duration::from_millis(20);

/// A command that takes a list of items, and returns a result for each of them.
pub(super) trait ListCall: Send + Sync + 'static {
    type Item: Clone + Send + Sync;
    type Answer: Send;
    /// Whether waiting items may [piggyback](Gatherer::take_for_piggyback) on another request.
    const CAN_PIGGYBACK: bool = false;

    /// Returns an upper bound on the encoded size of an item.
    fn size(item: &Self::Item) -> usize;

    /// Sends the items in one command, and returns one answer per item, in the same order.
    fn send(&self, items: Vec<Self::Item>) -> BoxFuture<'_, Answers<Self::Answer>>;
}

pub(super) type Answers<T> = Result<Vec<T>, QueueError>;
type Reply<C> = oneshot::Sender<Result<<C as ListCall>::Answer, QueueError>>;
type Request<C> = (<C as ListCall>::Item, Reply<C>);

/// Gathers the items of one kind of command for one queue.
pub(super) struct Gatherer<C: ListCall> {
    call: C,
    /// The items that wait to be sent. Whenever this is not empty, a task has been spawned to send
    /// them.
    waiting: Mutex<Vec<Request<C>>>,
    turns: Semaphore,
    left: Notify,
}

impl<C: ListCall> fmt::Debug for Gatherer<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gatherer").finish_non_exhaustive()
    }
}

impl<C: ListCall> Gatherer<C> {
    pub(super) fn new(call: C) -> Arc<Self> {
        let turns = Semaphore::new(IN_FLIGHT);
        Arc::new(Self { call, waiting: Mutex::default(), turns, left: Notify::new() })
    }

    /// Returns the underlying call, for items that must be sent without batching.
    pub(super) const fn call(&self) -> &C {
        &self.call
    }

    /// Sends an item in a batch with the items of other tasks, and waits for its answer.
    ///
    /// # Cancel safety
    /// An item that is still queued is not sent. A call in flight continues as long as any caller
    /// waits for its answer.
    pub(super) async fn send_batched(
        self: &Arc<Self>,
        item: C::Item,
    ) -> Result<C::Answer, QueueError> {
        let (reply, answer) = oneshot::channel();
        self.enqueue([(item, reply)], &Handle::current());
        answer.await.unwrap_or_else(|_| {
            Err(Fault::unknown("the task that sends the request ended without a reply").into())
        })
    }

    fn enqueue(self: &Arc<Self>, requests: impl IntoIterator<Item = Request<C>>, runtime: &Handle) {
        let is_first = {
            let mut waiting = self.waiting.lock();
            let was_empty = waiting.is_empty();
            waiting.extend(requests);
            was_empty && !waiting.is_empty()
        };
        if is_first {
            // Send from a separate task, because this caller may be cancelled while others still
            // wait.
            drop(runtime.spawn(SendTask { of: Arc::clone(self), has_left: false }.run()));
        }
    }

    /// Takes the waiting items so that they can piggyback on a request that is about to be sent.
    /// Returns `None` if there are no items, or too many for one request.
    pub(super) fn take_for_piggyback(self: &Arc<Self>) -> Option<Piggybacked<C>> {
        let mut waiting = self.waiting.lock();
        waiting.retain(|(_, reply)| !reply.is_closed());
        let requests =
            (1..=BATCH_MAX).contains(&waiting.len()).then(|| std::mem::take(&mut *waiting))?;
        Some(Piggybacked { of: Arc::clone(self), requests, runtime: Handle::current() })
    }

    /// Waits until the queued items have been taken for sending, so that the caller's request does
    /// not start before them.
    pub(super) async fn wait_until_dispatched(&self) {
        let left = self.left.notified();
        if !self.waiting.lock().is_empty() {
            left.await;
        }
    }

    async fn send(&self, mut requests: Vec<Request<C>>) {
        if requests.len() == 1 {
            if let Some(only) = requests.pop() {
                self.send_alone(only).await;
            }
            return;
        }
        let (items, mut replies): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
        let deserted = async {
            for reply in &mut replies {
                reply.closed().await;
            }
        };
        let answers = tokio::select! {
            biased;
            answers = self.call.send(items.clone()) => answers,
            () = deserted => return,
        };
        match answers {
            Ok(answers) => {
                for (reply, answer) in replies.into_iter().zip(answers) {
                    drop(reply.send(Ok(answer)));
                }
            }
            Err(error) if may_be_caused_by_one_item(&error) => {
                join_all(items.into_iter().zip(replies).map(|one| self.send_alone(one))).await;
            }
            Err(error) => {
                for reply in replies {
                    drop(reply.send(Err(error.clone())));
                }
            }
        }
    }

    async fn send_alone(&self, (item, mut reply): Request<C>) {
        let answers = tokio::select! {
            biased;
            () = reply.closed() => return,
            answers = self.call.send(vec![item]) => answers,
        };
        if let Some(answer) = answers.map(|mut answers| answers.pop()).transpose() {
            drop(reply.send(answer));
        }
    }
}

/// Items that piggyback on another request. If this is dropped before they are answered, the items
/// are queued again to be resent.
pub(super) struct Piggybacked<C: ListCall> {
    of: Arc<Gatherer<C>>,
    requests: Vec<Request<C>>,
    /// The runtime for resending the items, because this value may be dropped on a thread without a
    /// runtime.
    runtime: Handle,
}

impl<C: ListCall> Piggybacked<C> {
    pub(super) fn items(&self) -> Vec<C::Item> {
        self.requests.iter().map(|(item, _)| item.clone()).collect()
    }

    pub(super) fn deliver_answers(mut self, answers: Vec<C::Answer>) {
        for ((_, reply), answer) in self.requests.drain(..).zip(answers) {
            drop(reply.send(Ok(answer)));
        }
    }
}

impl<C: ListCall> Drop for Piggybacked<C> {
    fn drop(&mut self) {
        self.of.enqueue(std::mem::take(&mut self.requests), &self.runtime);
    }
}

/// The task that sends the queued items.
struct SendTask<C: ListCall> {
    of: Arc<Gatherer<C>>,
    has_left: bool,
}

impl<C: ListCall> SendTask<C> {
    async fn run(mut self) {
        let of = Arc::clone(&self.of);
        if C::CAN_PIGGYBACK {
            // Yield first, so that a task that is about to send another request can take these
            // items with it.
            tokio::task::yield_now().await;
        }
        let _turn = tokio::time::timeout(IN_FLIGHT_WAIT_MAX, of.turns.acquire()).await;
        join_all(
            split_into_batches::<C>(self.take_waiting_requests())
                .into_iter()
                .map(|part| of.send(part)),
        )
        .await;
    }

    fn take_waiting_requests(&mut self) -> Vec<Request<C>> {
        self.has_left = true;
        let requests = std::mem::take(&mut *self.of.waiting.lock());
        self.of.left.notify_waiters();
        requests
    }
}

impl<C: ListCall> Drop for SendTask<C> {
    /// Fails the queued items if this task's runtime shuts down, so that callers on other runtimes
    /// do not wait forever.
    fn drop(&mut self) {
        if !self.has_left {
            drop(self.take_waiting_requests());
        }
    }
}

/// Drops the requests whose callers are gone, and splits the rest into batches that each fit into a
/// command.
fn split_into_batches<C: ListCall>(requests: Vec<Request<C>>) -> Vec<Vec<Request<C>>> {
    let mut parts = Vec::<Vec<_>>::new();
    let mut bytes = 0;
    for request in requests.into_iter().filter(|(_, reply)| !reply.is_closed()) {
        let size = C::size(&request.0);
        match parts.last_mut() {
            Some(part) if part.len() < BATCH_MAX && bytes + size <= BATCH_BYTES_MAX => {
                bytes += size;
                part.push(request);
            }
            _ => {
                bytes = size;
                parts.push(vec![request]);
            }
        }
    }
    parts
}

/// Returns whether a batch had no effect and may have failed because of a single item.
fn may_be_caused_by_one_item(error: &QueueError) -> bool {
    let QueueError::Fault(Fault { code, effect: Effect::None, .. }) = error else { return false };
    matches!(code, Code::InvalidArgument | Code::LimitReached | Code::Incompatible)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::{Instant, sleep};

    use super::*;

    const INVALID: usize = 13;
    const DOUBTFUL: usize = 14;
    const HANGS: usize = 15;

    /// A fake call that doubles each number after a millisecond, and records its batches. An item's
    /// value is also its size.
    #[derive(Default)]
    struct Double(Mutex<Vec<Vec<usize>>>);

    impl ListCall for Double {
        type Item = usize;
        type Answer = usize;

        fn size(item: &usize) -> usize {
            *item
        }

        fn send(&self, items: Vec<usize>) -> BoxFuture<'_, Answers<usize>> {
            self.0.lock().push(items.clone());
            let time = Duration::from_millis(if items.contains(&HANGS) { 60_000 } else { 1 });
            let answers = if items.contains(&INVALID) {
                Err(Fault::new(Code::InvalidArgument, "invalid").into())
            } else if items.contains(&DOUBTFUL) {
                Err(Fault::unknown("no answer").into())
            } else {
                Ok(items.iter().map(|item| item * 2).collect())
            };
            sleep(time).map(|()| answers).boxed()
        }
    }

    async fn ask_all(items: &[usize]) -> (Vec<Option<usize>>, Vec<Vec<usize>>) {
        let gatherer = Gatherer::new(Double::default());
        let answers = join_all(items.iter().map(|item| gatherer.send_batched(*item))).await;
        let calls = gatherer.call.0.lock().clone();
        (answers.into_iter().map(Result::ok).collect(), calls)
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_share_a_call_and_get_their_own_answers() {
        let (answers, calls) = ask_all(&[1, 2, 3]).await;
        assert_eq!((answers, calls), (vec![Some(2), Some(4), Some(6)], vec![vec![1, 2, 3]]));
    }

    #[tokio::test(start_paused = true)]
    async fn calls_are_split_at_the_item_and_byte_limits() {
        let lengths = |calls: Vec<Vec<usize>>| calls.iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(lengths(ask_all(&[1; 2_001]).await.1), [1_000, 1_000, 1]);
        assert_eq!(lengths(ask_all(&[BATCH_BYTES_MAX / 2; 3]).await.1), [2, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn invalid_item_fails_alone_and_unknown_outcome_is_not_retried() {
        assert_eq!(ask_all(&[1, INVALID, 3]).await.0, [Some(2), None, Some(6)]);
        assert_eq!(ask_all(&[1, DOUBTFUL]).await, (vec![None, None], vec![vec![1, DOUBTFUL]]));
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_caller_removes_only_its_own_item() {
        let gatherer = Gatherer::new(Double::default());
        assert!(gatherer.send_batched(1).now_or_never().is_none());
        assert_eq!(gatherer.send_batched(2).await, Ok(4));
        assert_eq!(*gatherer.call.0.lock(), [[2]]);
    }

    #[tokio::test(start_paused = true)]
    async fn piggybacked_items_are_resent_only_if_they_get_no_answer() {
        let gatherer = Gatherer::new(Double::default());
        for (item, answer, calls) in [(1, Some(7), 0), (2, None, 1)] {
            let mut asking = gatherer.send_batched(item).boxed();
            assert!(futures::poll!(&mut asking).is_pending());
            let piggybacked = gatherer.take_for_piggyback().unwrap();
            assert_eq!(piggybacked.items(), [item]);
            sleep(IN_FLIGHT_WAIT_MAX).await;
            match answer {
                Some(answer) => piggybacked.deliver_answers(vec![answer]),
                None => drop(piggybacked),
            }
            assert_eq!(asking.await, Ok(answer.unwrap_or(4)));
            assert_eq!(gatherer.call.0.lock().len(), calls);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hung_calls_delay_later_ones_briefly_and_end_when_callers_cancel() {
        let gatherer = Gatherer::new(Double::default());
        let mut hanging = Vec::new();
        for _ in 0..IN_FLIGHT {
            let mut asking = gatherer.send_batched(HANGS).boxed();
            assert!(futures::poll!(&mut asking).is_pending());
            gatherer.wait_until_dispatched().await;
            hanging.push(asking);
        }
        let begun = Instant::now();
        assert_eq!(gatherer.send_batched(1).await, Ok(2));
        assert_eq!(begun.elapsed(), IN_FLIGHT_WAIT_MAX + Duration::from_millis(1));
        drop(hanging);
        sleep(IN_FLIGHT_WAIT_MAX).await;
        assert_eq!(gatherer.turns.available_permits(), IN_FLIGHT);
    }
}
