//! Runs the blocking pops of Redis clients.
//!
//! A pop sleeps until the node's replica shows an element, and then runs as an ordinary write. That
//! write has no deadline, and its own task: if the client leaves, the task still learns the result,
//! and pushes the elements back. [`dsync_core::cache::pops`] specifies what happens if the node fails.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dsync_core::cache::op::Key;
use dsync_core::cache::pops::{CONFIRM_AFTER, DELIVER_WITHIN_MS};
use dsync_core::cache::stream::{PipelineId, Rights, Transaction, Write, WriteResult};
use dsync_core::compat::format::Rule;
use dsync_core::resp::blocking::{BlockingPop, Probed, Taken};
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::{Failure, Reply};
use dsync_ops::human::millis;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{CUT_OFF, Cache, IMPORTING, STOPPING};
use crate::roles::cache::backing::{Turn, Waiter};
use crate::roles::cache::replica::{NO_DEADLINE, NO_PIPELINE};
use crate::task::spawn;

/// How long a pop outlasts the node's availability. In total, it waits for a leader about as long
/// as any other command.
const LEADER_PATIENCE: Duration = Duration::from_secs(8);
/// How often a full cache may refuse the elements that are pushed back, and the pause in between.
const PUSH_BACK_ATTEMPTS: usize = 60;
const PUSH_BACK_PAUSE: Duration = Duration::from_secs(1);
/// A timer that is this late shows that the process was stopped.
const FROZEN_MS: u64 = 500;

/// Serves blocking pops on a cache node.
#[derive(Debug)]
pub struct BlockingPops(pub(in crate::roles::cache) Arc<Cache>);

/// The reply to a blocking pop. Its elements are pushed back if it is dropped without a call of
/// [`Self::confirm_delivery`].
#[derive(Debug)]
pub(crate) struct Popped {
    pub(crate) reply: Reply,
    delivered: Option<oneshot::Sender<()>>,
}

impl Popped {
    /// Records that the reply was written to the client's socket.
    pub(crate) fn confirm_delivery(self) {
        if let Some(delivered) = self.delivered {
            delivered.send(()).unwrap_or_default();
        }
    }
}

type Outcome = Result<Popped, Failure>;

fn stopping_failure() -> Failure {
    Failure::Unavailable(STOPPING.to_owned())
}

impl BlockingPops {
    /// Returns the number of clients that are blocked at this node.
    pub(crate) fn count(&self) -> usize {
        self.0.backing.waiter_count()
    }

    /// Waits until the pop has taken elements or has timed out. The caller must have checked the
    /// client's right to write, and its prefixes. `stop` ends the wait, but not a pop in flight.
    /// `pipeline` must be dropped when the connection ends.
    ///
    /// # Errors
    /// The node is stopping or cut off, or the cache has refused the pop.
    ///
    /// # Cancel safety
    /// If the future is dropped, popped elements are pushed back. A move may still take effect.
    pub(crate) async fn run(
        &self,
        pop: BlockingPop,
        rights: Rights,
        pipeline: &Arc<PipelineId>,
        stop: &CancellationToken,
    ) -> Outcome {
        let cache = &*self.0;
        if cache.is_importing() {
            return Err(Failure::Unavailable(IMPORTING.to_owned()));
        }
        let pop = Arc::new(pop);
        let deadline = pop.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let waiter = cache.backing.add_waiter(&pop.demand);
        let mut cut_off = pin!(cache.replica.wait_until_cut_off(LEADER_PATIENCE));
        let mut has_lost = false;
        loop {
            let turn = tokio::select! {
                biased;
                () = cache.leaving.cancelled() => return Err(stopping_failure()),
                () = stop.cancelled() => return Err(stopping_failure()),
                () = &mut cut_off => return Err(Failure::Unavailable(CUT_OFF.to_owned())),
                turn = cache.wait_for_turn(&pop, &waiter, has_lost, deadline) => turn?,
            };
            let Some(turn) = turn else { break };
            let (caller, outcome) = oneshot::channel();
            let client = (rights.clone(), Arc::downgrade(pipeline));
            spawn(Arc::clone(&self.0).pop_for(caller, Arc::clone(&pop), client, turn));
            let popped = tokio::select! {
                biased;
                outcome = outcome => outcome.map_err(|_| stopping_failure())??,
                () = &mut cut_off => {
                    let failure = if pop.is_move() { Failure::Unknown } else { Failure::Unavailable };
                    return Err(failure(CUT_OFF.to_owned()));
                }
            };
            if !matches!(popped.reply, Reply::Nil | Reply::NilArray) {
                return Ok(popped);
            }
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                break;
            }
            has_lost = true;
        }
        Ok(Popped { reply: Reply::NilArray, delivered: None })
    }
}

impl Cache {
    /// Waits until the workers have had time to record what they popped. The node must be leaving,
    /// so that no more pops begin.
    pub(in crate::roles::cache) async fn wait_for_follow_ups_of_pops(&self) {
        let remaining = || CONFIRM_AFTER.checked_sub(self.last_pop.lock().as_ref()?.elapsed());
        while let Some(time) = remaining().filter(|time| !time.is_zero()) {
            sleep(time).await;
        }
    }

    /// Waits until the command should run. Returns `None` if it has timed out, and a linearizable
    /// read has found no element.
    async fn wait_for_turn(
        &self,
        pop: &BlockingPop,
        waiter: &Waiter<'_>,
        has_lost: bool,
        deadline: Option<Instant>,
    ) -> Result<Option<Turn>, Failure> {
        let mut first_sleep = (!has_lost).then(|| waiter.sleep());
        if let Some(woken) = &mut first_sleep {
            tokio::select! {
                biased;
                turn = woken => return Ok(Some(turn.unwrap_or_default())),
                probed = self.probe(pop) => if probed?.has_other_type {
                    return Ok(Some(Turn::default()));
                },
            }
        }
        let woken = async {
            if let Some(woken) = first_sleep {
                return woken.await.unwrap_or_default();
            }
            // A replica that lags still shows the element that another client has taken.
            self.wait_until_stable_is_applied().await;
            waiter.sleep().await.unwrap_or_default()
        };
        let Some(deadline) = deadline else { return Ok(Some(woken.await)) };
        match timeout_at(deadline, woken).await {
            Ok(turn) => Ok(Some(turn)),
            Err(_) => Ok(self.probe(pop).await?.has_elements.then(Turn::default)),
        }
    }

    pub(super) async fn wait_until_stable_is_applied(&self) {
        let stable = self.backing.stable.known();
        let mut applied = self.backing.engine().watch_applied();
        drop(applied.wait_for(|it| it.last.is_some_and(|id| id.index() >= stable)).await);
    }

    /// Reads the types of the keys. That is not counted as a miss, because idle workers do it often.
    async fn probe(&self, pop: &BlockingPop) -> Result<Probed, Failure> {
        let (probe, until) = (vec![pop.probe()], Instant::now() + NO_DEADLINE);
        let late = |_| Failure::from(self.no_answer_fault());
        let read = match self.replica.run_locally(&probe, until).await.map_err(late)? {
            Some(read) => read,
            None => Box::pin(self.replica.run_at_leader(probe, until)).await.map_err(late)?,
        };
        Ok(pop.probed(&replies_of(read.results)?))
    }

    /// Runs the command once, and undoes it unless the caller confirms that the client got the reply.
    async fn pop_for(
        self: Arc<Self>,
        mut caller: oneshot::Sender<Outcome>,
        pop: Arc<BlockingPop>,
        (rights, connection): (Rights, Weak<PipelineId>),
        mut turn: Turn,
    ) {
        turn.begin().await;
        *self.last_pop.lock() = Some(Instant::now());
        // The permit makes a stopping node wait for the pop, and for its elements to be pushed back.
        let Ok(_permit) = self.writes.try_acquire() else { return };
        let Some(pipeline) = connection.upgrade().map(|id| *id) else { return };
        let write =
            |transaction| Write::Transaction(Transaction { rights: rights.clone(), ..transaction });
        super::increment_counter(&self.counters.writes);
        let is_provisional =
            !pop.is_move() && self.backing.engine().format().has(Rule::ProvisionalPops);
        let begun_ms = self.backing.now_ms();
        let submitted =
            self.replica.submit_without_deadline(pipeline, write(pop.attempt(is_provisional)));
        drop(turn);
        let replies = submitted.finish(caller.closed()).await.map_or_else(
            || Err(Failure::Unknown("the result of the pop did not arrive".to_owned())),
            replies_of,
        );
        *self.last_pop.lock() = Some(Instant::now());
        let Taken { reply, confirm, undo } = match replies {
            Ok(replies) => pop.taken(replies, is_provisional),
            Err(failure) => return drop(caller.send(Err(failure))),
        };
        let is_delivered =
            if confirm.is_some() && self.backing.now_ms() - begun_ms > DELIVER_WITHIN_MS {
                // The leader may have returned the elements, so the caller must pop again.
                drop(caller.send(Ok(Popped { reply: Reply::NilArray, delivered: None })));
                false
            } else {
                let confirm = confirm.map(|call| write(Transaction::new([call])));
                self.deliver(caller, reply, confirm, (pipeline, connection)).await
            };
        if !is_delivered && let Some(first) = undo.first() {
            let key = first.keys().pop().or_else(|| pop.demand.keys.first().cloned());
            if let Err(why) = self.push_back(&undo, write).await {
                tracing::warn!(
                    key = key.as_ref().map(Key::as_str),
                    ?why,
                    "could not push back the elements that were popped for a client that has left"
                );
            }
        }
    }

    /// Hands a reply to the caller, and confirms the pop. Returns false if the client may lack it.
    async fn deliver(
        &self,
        caller: oneshot::Sender<Outcome>,
        reply: Reply,
        confirm: Option<Write>,
        (pipeline, connection): (PipelineId, Weak<PipelineId>),
    ) -> bool {
        let mut since_ms = self.backing.now_ms();
        let rider = confirm.clone().map(|write| self.replica.add_rider(pipeline, write));
        let (delivered, delivery) = oneshot::channel();
        drop(caller.send(Ok(Popped { reply, delivered: Some(delivered) })));
        if delivery.await.is_err() {
            return false;
        }
        let Some((mut rider, confirm)) = rider.zip(confirm) else { return true };
        let mut was_frozen = false;
        loop {
            if rider.is_queued_within(CONFIRM_AFTER).await {
                return true;
            }
            let before_ms = std::mem::replace(&mut since_ms, self.backing.now_ms());
            if since_ms - before_ms < millis(CONFIRM_AFTER) + FROZEN_MS {
                break;
            }
            // The client may have given up before the reply left. Its connection will show that.
            was_frozen = true;
        }
        drop(rider);
        if was_frozen && connection.strong_count() == 0 {
            return false;
        }
        self.replica
            .submit_without_deadline(NO_PIPELINE, confirm)
            .finish(std::future::pending())
            .await;
        true
    }

    /// Runs the commands that push elements back. Returns the last error if the elements are lost.
    async fn push_back(
        &self,
        undo: &[Call],
        write: impl Fn(Transaction) -> Write,
    ) -> Result<(), Reply> {
        let write = write(Transaction::new(undo));
        let mut attempts = 1;
        loop {
            let submitted = self.replica.submit_without_deadline(NO_PIPELINE, write.clone());
            let results = submitted.finish(std::future::pending()).await;
            let results = results.ok_or_else(|| Reply::error("the result did not arrive"))?;
            match replies_of(results).map(|all| all.into_iter().next()) {
                Ok(Some(error @ Reply::Error(_))) => return Err(error),
                Ok(_) => return Ok(()),
                Err(Failure::Full(_)) if attempts < PUSH_BACK_ATTEMPTS => attempts += 1,
                Err(failure) => return Err(failure.reply()),
            }
            sleep(PUSH_BACK_PAUSE).await;
        }
    }
}

/// Returns the replies of a request with one transaction.
fn replies_of(mut results: Vec<WriteResult>) -> Result<Vec<Reply>, Failure> {
    match results.pop() {
        Some(WriteResult::Replies(replies)) => Ok(replies),
        Some(WriteResult::Refused(refusal)) => Err(refusal.into()),
        _ => Err(Failure::Unknown("the cache sent an unexpected reply".to_owned())),
    }
}
