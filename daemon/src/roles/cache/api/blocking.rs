//! Runs the blocking pops of Redis clients.
//!
//! A pop sleeps until the node's replica shows an element, and then runs as an ordinary write. That
//! write has no deadline, and its own task: if the client leaves, the task still learns the result,
//! and pushes the elements back.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::cache::op::Key;
use dsync_core::cache::stream::{Rights, Transaction, Write, WriteResult};
use dsync_core::resp::blocking::{BlockingPop, Probed};
use dsync_core::resp::reply::{Failure, Reply};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{CUT_OFF, Cache, IMPORTING, STOPPING};
use crate::roles::cache::backing::{Turn, Waiter};
use crate::roles::cache::replica::NO_DEADLINE;
use crate::task::spawn;

/// How long a pop outlasts the node's availability. In total, it waits for a leader about as long
/// as any other command.
const LEADER_PATIENCE: Duration = Duration::from_secs(8);
/// How often a full cache may refuse the elements that are pushed back, and the pause in between.
const PUSH_BACK_ATTEMPTS: usize = 60;
const PUSH_BACK_PAUSE: Duration = Duration::from_secs(1);
/// How long a stopping node accepts writes after a pop. Celery's worker records its job with a second
/// command, and drops the job if that fails.
const FOLLOW_UP_TIME: Duration = Duration::from_secs(1);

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
            spawn(Arc::clone(&self.0).pop_for(caller, Arc::clone(&pop), rights.clone(), turn));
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
        let remaining = || FOLLOW_UP_TIME.checked_sub(self.last_pop.lock().as_ref()?.elapsed());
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

    async fn wait_until_stable_is_applied(&self) {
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
        rights: Rights,
        mut turn: Turn,
    ) {
        turn.begin().await;
        *self.last_pop.lock() = Some(Instant::now());
        // The permit makes a stopping node wait for the pop, and for its elements to be pushed back.
        let Ok(_permit) = self.writes.try_acquire() else { return };
        let write = |transaction: Transaction| {
            Write::Transaction(Transaction { rights: rights.clone(), ..transaction })
        };
        super::increment_counter(&self.counters.writes);
        let submitted = self.replica.submit_without_deadline(write(pop.attempt()));
        drop(turn);
        let mut ttls = Vec::new();
        let reply = match submitted.finish(caller.closed()).await {
            Some(results) => replies_of(results).map(|all| {
                ttls = all;
                ttls.pop().unwrap_or(Reply::Nil)
            }),
            None => Err(Failure::Unknown("the result of the pop did not arrive".to_owned())),
        };
        *self.last_pop.lock() = Some(Instant::now());
        let (delivered, delivery) = oneshot::channel();
        drop(caller.send(reply.clone().map(|reply| Popped { reply, delivered: Some(delivered) })));
        let (Ok(reply), Err(_)) = (reply, delivery.await) else { return };
        let expiry = pop.restore_expiry(&reply, &ttls);
        for call in pop.push_back(&reply) {
            let calls: Vec<_> = std::iter::once(call.clone()).chain(expiry.clone()).collect();
            if let Err(why) = self.push_back(write(Transaction::new(calls))).await {
                tracing::warn!(
                    key = call.keys().first().map(Key::as_str),
                    ?why,
                    "could not push back the elements that were popped for a client that has left"
                );
            }
        }
    }

    /// Runs a write that pushes elements back. Returns the last error if the elements are lost.
    async fn push_back(&self, write: Write) -> Result<(), Reply> {
        let mut attempts = 1;
        loop {
            let submitted = self.replica.submit_without_deadline(write.clone());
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
