//! Serves batches as a home node.
//!
//! A key may have to wait for a revocation, and must not hold up the others. So a reply has the answers that are there,
//! and a number under which the sender asks for the rest.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use dsync::peer::{CacheAnswer, HomeAnswer, HomeCall};
use dsync_core::cache::view::View;
use dsync_core::error::Fault;
use dsync_core::name::Name;
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::outbox::BATCH_BYTES;
use super::remote_calls::{Cache, count};
use super::to_homes::VIEW_CHANGED;

/// How long the rest of a batch is kept for its sender, who asks for it at once.
const KEPT: Duration = Duration::from_secs(10);

/// A request that the directory has not answered.
#[derive(Debug)]
struct Asked {
    place: u32,
    is_change: bool,
    answer: oneshot::Receiver<HomeAnswer>,
}

/// What is left of a batch. The directory goes on with it, whether anybody waits or not.
#[derive(Debug)]
pub(super) struct Pending(Vec<Asked>);

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits for an answer, and takes as many as are there and fit into a reply.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn some(&mut self) -> Vec<(u32, HomeAnswer)> {
        poll_fn(|cx| {
            let (mut answers, mut bytes) = (Vec::new(), 0);
            self.0.retain_mut(|Asked { place, is_change, answer }| {
                let polled = (bytes < BATCH_BYTES).then(|| answer.poll_unpin(cx));
                let Some(Poll::Ready(answer)) = polled else { return true };
                // A change may have been sent to the backing store.
                let answer = match answer {
                    Ok(answer) => answer,
                    Err(_) if *is_change => HomeAnswer::Unknown,
                    Err(_) => HomeAnswer::NotNow(VIEW_CHANGED.to_owned()),
                };
                if let HomeAnswer::Granted { item, .. } = &answer {
                    bytes += item.value.as_ref().map_or(0, |value| value.bytes.as_slice().len());
                }
                answers.push((*place, answer));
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

/// The rests of batches, between a reply and the next request.
#[derive(Debug, Default)]
pub(super) struct Rests(Mutex<Numbered>);

#[derive(Debug, Default)]
struct Numbered {
    last: u64,
    kept: BTreeMap<u64, (Instant, Pending)>,
}

impl Rests {
    /// The next reply to a batch.
    pub(super) async fn reply(&self, mut pending: Pending) -> CacheAnswer {
        let answers = pending.some().await;
        let rest = (!pending.is_empty()).then(|| {
            let Numbered { last, kept } = &mut *self.0.lock();
            while let Some(old) = kept.first_entry().filter(|it| it.get().0.elapsed() > KEPT) {
                old.remove();
            }
            *last += 1;
            kept.insert(*last, (Instant::now(), pending));
            *last
        });
        CacheAnswer::Answers { answers, rest }
    }

    /// Takes the rest with this number.
    pub(super) fn take(&self, number: u64) -> Result<Pending, Fault> {
        let kept = self.0.lock().kept.remove(&number);
        kept.map(|(_, pending)| pending).ok_or_else(|| Fault::unknown("the answers are forgotten"))
    }
}

impl Cache {
    /// Hands the requests of a node to the directory.
    ///
    /// # Errors
    /// The answer for all of them, if this node does not serve in that epoch.
    pub(super) fn begin_batch(
        &self,
        node: &Name,
        epoch: u64,
        calls: Vec<HomeCall>,
    ) -> Result<Pending, Box<CacheAnswer>> {
        let shared = &*self.shared;
        if self.serves() != Some(epoch) {
            let view = View::clone(&shared.active.read().view);
            if view.epoch > epoch {
                return Err(CacheAnswer::View(view).into());
            }
            if view.epoch < epoch {
                shared.notifier.look();
            }
            let why = format!("{} does not serve at the moment", shared.me.node);
            return Err(CacheAnswer::NotNow(why).into());
        }
        let mut work = Vec::new();
        let asked = calls.into_iter().zip(0..).map(|(call, place)| {
            let (is_change, (answer, more)) = match call {
                HomeCall::Line(key, session, right) => {
                    (false, shared.home.line(node, session, (&key, right)))
                }
                HomeCall::Execute(key, change) => {
                    count(&shared.counters.executed);
                    (true, shared.home.execute(epoch, &key, change))
                }
            };
            work.extend(more);
            Asked { place, is_change, answer }
        });
        let pending = Pending(asked.collect());
        self.perform_at_home(work);
        Ok(pending)
    }

    /// Answers a single request.
    pub(super) async fn answer_one(&self, node: &Name, epoch: u64, call: HomeCall) -> CacheAnswer {
        match self.begin_batch(node, epoch, vec![call]) {
            Ok(mut pending) => {
                pending.some().await.pop().map_or(CacheAnswer::Unknown, |(_, answer)| answer.into())
            }
            Err(refusal) => *refusal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_that_waits_holds_up_no_other_and_an_abandoned_rest_is_forgotten() {
        let batch = || -> (Vec<_>, Pending) {
            let asked = (0..3).map(|place| {
                let (told, answer) = oneshot::channel();
                (told, Asked { place, is_change: place == 0, answer })
            });
            let (mut told, asked): (Vec<_>, Vec<_>) = asked.unzip();
            told.pop().unwrap().send(HomeAnswer::Unknown).unwrap();
            (told, Pending(asked))
        };
        let (rests, (waiting, pending)) = (Rests::default(), batch());
        let first = CacheAnswer::Answers { answers: vec![(2, HomeAnswer::Unknown)], rest: Some(1) };
        assert_eq!(rests.reply(pending).await, first);
        drop(waiting);
        let answers = vec![(0, HomeAnswer::Unknown), (1, HomeAnswer::NotNow(VIEW_CHANGED.into()))];
        let last = rests.reply(rests.take(1).unwrap()).await;
        assert_eq!(last, CacheAnswer::Answers { answers, rest: None });

        let ((_one, abandoned), (_other, later)) = (batch(), batch());
        rests.reply(abandoned).await;
        tokio::time::sleep(KEPT * 2).await;
        rests.reply(later).await;
        assert_eq!([2, 3].map(|number| rests.take(number).is_ok()), [false, true]);
    }
}
