//! Handles batches of requests for the keys whose home is this node.
//!
//! A request that waits for a revocation must not delay the others in its batch. Each reply
//! therefore contains the answers that are ready, and an id with which the sender fetches the rest.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use dsync::peer::{CacheAnswer, HomeAnswer, HomeCall};
use dsync_core::cache::view::View;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::roles::cache::directory::home_batches::VIEW_CHANGED;
use crate::roles::cache::directory::outbox::BATCH_BYTES;
use crate::roles::cache::shared::{Cache, increment_counter};

/// Minimum time for which a partly answered batch is kept. Its sender normally asks for the
/// remaining answers immediately.
const RETENTION: Duration = Duration::from_secs(10);

/// A request that the directory has not answered.
#[derive(Debug)]
struct PendingRequest {
    index: u32,
    is_change: bool,
    answer: oneshot::Receiver<HomeAnswer>,
}

/// The unanswered requests of a batch. The directory processes them even if this is dropped.
#[derive(Debug)]
pub(crate) struct Pending(Vec<PendingRequest>);

impl Pending {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits for at least one answer, then returns the ready answers, stopping once their values
    /// reach [`BATCH_BYTES`]. Returns an empty list if no request is pending.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn next_answers(&mut self) -> Vec<(u32, HomeAnswer)> {
        poll_fn(|cx| {
            let mut answers = Vec::new();
            let mut bytes = 0;
            self.0.retain_mut(|PendingRequest { index, is_change, answer }| {
                let polled = (bytes < BATCH_BYTES).then(|| answer.poll_unpin(cx));
                let Some(Poll::Ready(answer)) = polled else { return true };
                // If the reply channel was closed without an answer, the outcome of a change is
                // unknown, because it may already have been sent to the backing store.
                let answer = match answer {
                    Ok(answer) => answer,
                    Err(_) if *is_change => HomeAnswer::Unknown,
                    Err(_) => HomeAnswer::NotNow(VIEW_CHANGED.to_owned()),
                };
                if let HomeAnswer::Granted { item, .. } = &answer {
                    bytes += item.value.as_ref().map_or(0, |value| value.bytes.as_slice().len());
                }
                answers.push((*index, answer));
                false
            });
            if answers.is_empty() && !self.0.is_empty() {
                Poll::Pending
            } else {
                Poll::Ready(answers)
            }
        })
        .await
    }
}

/// Partly answered batches, kept until their senders ask for the remaining answers.
#[derive(Debug, Default)]
pub(crate) struct PartialBatches(Mutex<BatchesById>);

#[derive(Debug, Default)]
struct BatchesById {
    last: u64,
    kept: BTreeMap<u64, (Instant, Pending)>,
}

impl PartialBatches {
    /// Builds the next reply to a batch, and stores the requests that are still unanswered.
    pub(crate) async fn reply(&self, mut pending: Pending) -> CacheAnswer {
        let answers = pending.next_answers().await;
        let rest = (!pending.is_empty()).then(|| {
            let BatchesById { last, kept } = &mut *self.0.lock();
            while let Some(old) = kept.first_entry().filter(|it| it.get().0.elapsed() > RETENTION) {
                old.remove();
            }
            *last += 1;
            kept.insert(*last, (Instant::now(), pending));
            *last
        });
        CacheAnswer::Answers { answers, rest }
    }

    /// Removes and returns the partly answered batch with this number.
    pub(crate) fn take(&self, number: u64) -> Result<Pending, CausedFault> {
        let kept = self.0.lock().kept.remove(&number);
        kept.map(|(_, pending)| pending).ok_or_else(|| {
            CausedFault::unknown("the home node no longer has the results of this batch")
        })
    }
}

impl Cache {
    /// Submits a batch of requests from `node` to the directory.
    ///
    /// # Errors
    /// Returns one answer for the whole batch if this node is not serving in `epoch`.
    pub(crate) fn begin_batch(
        &self,
        node: &Name,
        epoch: u64,
        calls: Vec<HomeCall>,
    ) -> Result<Pending, Box<CacheAnswer>> {
        let shared = &*self.shared;
        if self.serving_epoch() != Some(epoch) {
            let view = View::clone(&shared.active.read().view);
            if view.epoch > epoch {
                return Err(CacheAnswer::View(view).into());
            }
            if view.epoch < epoch {
                shared.notifier.request_heartbeat();
            }
            let why = format!("{} is not serving cache requests at the moment", shared.me.node);
            return Err(CacheAnswer::NotNow(why).into());
        }
        let mut work = Vec::new();
        let asked = calls.into_iter().zip(0..).map(|(call, index)| {
            let (is_change, (answer, more)) = match call {
                HomeCall::Line(key, session, right) => {
                    (false, shared.home.request_line(node, session, &key, right))
                }
                HomeCall::Execute(key, change) => {
                    increment_counter(&shared.counters.executed);
                    (true, shared.home.execute(epoch, &key, change))
                }
            };
            work.extend(more);
            PendingRequest { index, is_change, answer }
        });
        let pending = Pending(asked.collect());
        self.perform_at_home(work);
        Ok(pending)
    }

    /// Answers a single request.
    pub(crate) async fn handle_single_request(
        &self,
        node: &Name,
        epoch: u64,
        call: HomeCall,
    ) -> CacheAnswer {
        match self.begin_batch(node, epoch, vec![call]) {
            Ok(mut pending) => pending
                .next_answers()
                .await
                .pop()
                .map_or(CacheAnswer::Unknown, |(_, answer)| answer.into()),
            Err(refusal) => *refusal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ready_answers_are_sent_early_and_abandoned_batches_expire() {
        let batch = || -> (Vec<_>, Pending) {
            let asked = (0..3).map(|index| {
                let (told, answer) = oneshot::channel();
                (told, PendingRequest { index, is_change: index == 0, answer })
            });
            let (mut told, asked): (Vec<_>, Vec<_>) = asked.unzip();
            told.pop().unwrap().send(HomeAnswer::Unknown).unwrap();
            (told, Pending(asked))
        };
        let partial_batches = PartialBatches::default();
        let (waiting, pending) = batch();
        let first = CacheAnswer::Answers { answers: vec![(2, HomeAnswer::Unknown)], rest: Some(1) };
        assert_eq!(partial_batches.reply(pending).await, first);
        drop(waiting);
        let answers = vec![(0, HomeAnswer::Unknown), (1, HomeAnswer::NotNow(VIEW_CHANGED.into()))];
        let last = partial_batches.reply(partial_batches.take(1).unwrap()).await;
        assert_eq!(last, CacheAnswer::Answers { answers, rest: None });

        let ((_one, abandoned), (_other, later)) = (batch(), batch());
        partial_batches.reply(abandoned).await;
        tokio::time::sleep(RETENTION * 2).await;
        partial_batches.reply(later).await;
        assert_eq!([2, 3].map(|number| partial_batches.take(number).is_ok()), [false, true]);
    }
}
