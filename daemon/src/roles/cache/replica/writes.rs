//! Sends the node's writes to the leader, one numbered batch at a time.
//!
//! Writes wait in the `Outbox`. A caller gets its result once the write is *stable*: applied by
//! every node that may have a read lease. A write whose caller has gone is *late*, and is finished
//! by the rule in `dsync_core::cache::stream::late`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::NodeAnswer;
use dsync_core::Effect;
use dsync_core::cache::command::{StoreReply, StoreRequest, Task};
use dsync_core::cache::stream::{
    BatchResult, Outbox, PipelineId, SenderId, Ticket, Write, WriteResult,
};
use dsync_core::protocol::error::CausedFault;
use dsync_core::time::ExponentialBackoff;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{NO_DEADLINE, NO_PIPELINE, RETRY_PAUSE, Replica};
use crate::roles::leader::LeaderCall;

/// How long the leader has to answer a batch before it is resent. The time doubles with each copy,
/// so that copies do not pile up at a leader with a slow disk.
const FIRST_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT_MAX: Duration = Duration::from_secs(16);
/// How long a batch waits for the node to evict keys.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time that a batch waits for the callers of the previous batch to submit their next
/// writes.
const GATHER_MAX: Duration = Duration::from_millis(8);

/// The writes that are not finished, and the callers who wait for them.
#[derive(Debug)]
pub(super) struct Writes {
    state: Mutex<State>,
    submitted: Notify,
    /// The highest value of the cache's version counter that the leader has reported.
    version: AtomicU64,
}

/// The results of a request, and the log index that must be stable before its caller gets them.
type Finished = (Vec<WriteResult>, u64);

#[derive(Debug)]
struct State {
    outbox: Outbox,
    callers: BTreeMap<Ticket, oneshot::Sender<Finished>>,
    /// The writes that wait to share a log entry with the next write of a pipeline. Dropping the
    /// sender tells their owner that they were queued.
    riders: BTreeMap<PipelineId, (Write, oneshot::Sender<()>)>,
    /// The free memory of the cache after the last batch, or `None` if the cache does not evict.
    room: Option<u64>,
    /// The log index of the last batch that was executed.
    index: u64,
}

impl Writes {
    pub(super) fn new(sender: SenderId) -> Self {
        let state = State {
            outbox: Outbox::new(sender),
            callers: BTreeMap::new(),
            riders: BTreeMap::new(),
            room: None,
            index: 0,
        };
        Self { state: Mutex::new(state), submitted: Notify::new(), version: AtomicU64::new(0) }
    }
}

impl State {
    fn withdraw(&mut self, ticket: Ticket) -> bool {
        self.outbox.withdraw(ticket) && self.callers.remove(&ticket).is_some()
    }

    fn finish(&mut self, requests: Vec<(Ticket, Vec<WriteResult>)>) {
        for (ticket, results) in requests {
            if let Some(caller) = self.callers.remove(&ticket) {
                drop(caller.send((results, self.index)));
            }
        }
    }
}

/// Why a request has no results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unfinished {
    /// The request was withdrawn, so none of its writes was or will be executed.
    Withdrawn,
    /// The request's writes may have been executed. The node finishes them without the caller, as
    /// late writes.
    Continues,
}

/// A request in the outbox. Dropping this before the results arrive withdraws the request, or
/// leaves it to be finished without its caller.
struct Submitted<'a> {
    writes: &'a Writes,
    /// `None` once the request has finished or was given up.
    ticket: Option<Ticket>,
    /// Whether the request is finished without its caller even if it was not sent yet.
    outlives_caller: bool,
}

impl Submitted<'_> {
    fn give_up(&mut self, may_withdraw: bool) -> Unfinished {
        let Some(ticket) = self.ticket.take() else { return Unfinished::Continues };
        let mut state = self.writes.state.lock();
        state.callers.remove(&ticket);
        if may_withdraw && state.outbox.withdraw(ticket) {
            return Unfinished::Withdrawn;
        }
        state.outbox.abandon(ticket);
        Unfinished::Continues
    }
}

impl Drop for Submitted<'_> {
    fn drop(&mut self) {
        self.give_up(!self.outlives_caller);
    }
}

/// A write in the outbox whose caller waits without a timeout, because its result must not be lost.
pub(crate) struct WithoutDeadline<'a> {
    replica: &'a Replica,
    ticket: Ticket,
    results: oneshot::Receiver<Finished>,
}

impl WithoutDeadline<'_> {
    /// Waits for the result through any number of elections. When `unwanted` completes, the write is
    /// withdrawn if that is still possible.
    ///
    /// Returns `None` if the write was withdrawn, the node has stopped, or the leader no longer has
    /// the result.
    pub(crate) async fn finish(
        self,
        unwanted: impl Future<Output = ()>,
    ) -> Option<Vec<WriteResult>> {
        let Self { replica, ticket, mut results } = self;
        let until = Instant::now() + NO_DEADLINE;
        let withdrawn = async {
            unwanted.await;
            replica.0.writes.state.lock().withdraw(ticket).then_some(())
        };
        let (results, index) = tokio::select! {
            biased;
            finished = replica.wait_for(&mut results, until) => finished?,
            Some(()) = withdrawn => return None,
        };
        replica.wait_until_stable(index, until).await.then_some(results)
    }
}

/// A write that is queued behind the next one of a pipeline, unless this is dropped first.
pub(crate) struct Rider<'a> {
    writes: &'a Writes,
    pipeline: PipelineId,
    queued: oneshot::Receiver<()>,
}

impl Rider<'_> {
    /// Returns whether the write is queued within this time.
    pub(crate) async fn is_queued_within(&mut self, time: Duration) -> bool {
        timeout(time, &mut self.queued).await.is_ok()
    }
}

impl Drop for Rider<'_> {
    fn drop(&mut self) {
        self.queued.close();
        let riders = &mut self.writes.state.lock().riders;
        if riders.get(&self.pipeline).is_some_and(|(_, owner)| owner.is_closed()) {
            riders.remove(&self.pipeline);
        }
    }
}

impl Replica {
    /// Holds a write back until the pipeline's next one, so that it needs no log entry of its own.
    pub(crate) fn add_rider(&self, pipeline: PipelineId, write: Write) -> Rider<'_> {
        let (owner, queued) = oneshot::channel();
        self.0.writes.state.lock().riders.insert(pipeline, (write, owner));
        Rider { writes: &self.0.writes, pipeline, queued }
    }

    /// Queues a write behind all that were submitted so far.
    pub(crate) fn submit_without_deadline(
        &self,
        pipeline: PipelineId,
        write: Write,
    ) -> WithoutDeadline<'_> {
        let (caller, results) = oneshot::channel();
        WithoutDeadline {
            replica: self,
            ticket: self.submit(pipeline, vec![write], caller),
            results,
        }
    }

    /// Returns a lower bound of the cache's version counter.
    pub(crate) fn known_version(&self) -> u64 {
        self.0.writes.version.load(Ordering::Relaxed).max(self.0.backing.published.version())
    }

    /// Returns whether the node has unfinished writes whose callers have gone.
    pub(crate) fn has_late_writes(&self) -> bool {
        self.0.writes.state.lock().outbox.has_late_writes()
    }

    /// Executes writes in order, and returns their results. If the results grow too large, the
    /// remaining writes are not executed, and have no result.
    ///
    /// # Errors
    /// The results did not arrive before `until`, or before the node stopped.
    ///
    /// # Cancel safety
    /// If the future is dropped, the writes are finished as late writes. Without `outlives_caller`,
    /// that happens only if they may have reached the leader.
    pub(crate) async fn write(
        &self,
        pipeline: PipelineId,
        writes: Vec<Write>,
        outlives_caller: bool,
        until: Instant,
    ) -> Result<Vec<WriteResult>, Unfinished> {
        // dsync's own clients retry a write that had no effect, so it is better to withdraw it on a
        // timeout. Redis clients do not retry, and their write may set the time to live of a key
        // that an earlier write has created, so it must be finished.
        let is_repeated =
            |write: &Write| matches!(write, Write::Change(..)) && !write.removes_value();
        let must_finish = outlives_caller && !writes.iter().all(is_repeated);
        let (caller, mut results) = oneshot::channel();
        let ticket = self.submit(pipeline, writes, caller);
        let mut request =
            Submitted { writes: &self.0.writes, ticket: Some(ticket), outlives_caller };
        let (results, index) = if let Some(finished) = self.wait_for(&mut results, until).await {
            request.ticket = None;
            finished
        } else {
            let unfinished = request.give_up(!must_finish || self.0.stop.is_cancelled());
            results.try_recv().map_err(|_| unfinished)?
        };
        // The node sends its next batch during this wait. So writes keep their order, even if they
        // must wait for the read lease of a dead node to expire.
        self.wait_until_stable(index, until).await.then_some(results).ok_or(Unfinished::Continues)
    }

    /// Queues writes whose caller has gone. `known` is a value that the cache's version counter had
    /// reached while the caller was still connected.
    pub(crate) fn queue_abandoned_writes(
        &self,
        pipeline: PipelineId,
        writes: Vec<Write>,
        known: u64,
    ) {
        self.0.writes.state.lock().outbox.submit_late(
            pipeline,
            writes,
            known,
            self.0.backing.now_ms(),
        );
        self.0.writes.submitted.notify_one();
    }

    fn submit(
        &self,
        pipeline: PipelineId,
        writes: Vec<Write>,
        caller: oneshot::Sender<Finished>,
    ) -> Ticket {
        let (known, now_ms) = (self.known_version(), self.0.backing.now_ms());
        let mut state = self.0.writes.state.lock();
        let ticket = state.outbox.submit(pipeline, writes, known, now_ms);
        if let Some((rider, _)) = state.riders.remove(&pipeline) {
            state.outbox.submit(NO_PIPELINE, vec![rider], known, now_ms);
        }
        state.callers.insert(ticket, caller);
        drop(state);
        self.0.writes.submitted.notify_one();
        ticket
    }

    /// Sends the batches of the outbox to the leader, and resends each until it has the result.
    pub(super) async fn send_writes(self) {
        let backing = &self.0.backing;
        let mut timeout = ExponentialBackoff::new(FIRST_TIMEOUT, TIMEOUT_MAX);
        loop {
            while self.0.writes.state.lock().outbox.is_empty() {
                self.0.writes.submitted.notified().await;
            }
            // Other connections may have unread commands, so yield to let them join this batch.
            tokio::task::yield_now().await;
            self.wait_for_eviction().await;
            let begun = Instant::now();
            let until = begun + timeout.current() + backing.engine().extra_commit_timeout();
            let sent = backing.leader_client().call(&CurrentBatch(&self), until).await.result;
            let callers = self.0.writes.state.lock().callers.len();
            let is_executed = match sent {
                Ok(result) => {
                    timeout.reset();
                    result.is_none_or(|result| self.handle_result(&result))
                }
                Err(fault) => {
                    if fault.effect != Effect::None && Instant::now() + FIRST_TIMEOUT / 2 > until {
                        timeout.advance();
                    }
                    *self.0.last_failure.lock() = Some(fault);
                    false
                }
            };
            if is_executed {
                self.wait_for_batch_to_fill(callers, begun.elapsed().min(GATHER_MAX)).await;
            } else {
                sleep(RETRY_PAUSE).await;
            }
            let dropped = self.0.writes.state.lock().outbox.take_dropped();
            if dropped > 0 {
                tracing::warn!(
                    dropped,
                    "could not finish interrupted writes or deletes: their keys may keep old values"
                );
            }
        }
    }

    /// Waits until the number of callers with a queued write has reached `callers` again.
    ///
    /// Busy clients write again right after their reply, and would otherwise just miss the next
    /// batch, which halves its size. A log entry costs as much as dozens of writes, so the wait may
    /// be as long as the last batch took.
    async fn wait_for_batch_to_fill(&self, callers: usize, within: Duration) {
        let writes = &self.0.writes;
        let until = Instant::now() + within;
        let is_partial = || writes.state.lock().callers.len() < callers;
        while is_partial() && timeout_at(until, writes.submitted.notified()).await.is_ok() {}
    }

    /// Gives this node time to evict keys before it sends a batch that may not fit. The leader
    /// would make room by itself, but it does not know which keys are read.
    async fn wait_for_eviction(&self) {
        let bytes = {
            let mut state = self.0.writes.state.lock();
            let Some(room) = state.room else { return };
            Some(state.outbox.next_batch_memory_growth(self.0.backing.now_ms()))
                .filter(|bytes| *bytes > room)
        };
        if let Some(bytes) = bytes {
            drop(self.0.evictor.wait_for_room(bytes, Instant::now() + EVICTION_TIMEOUT).await);
        }
    }

    /// Answers the callers of a batch. Returns whether the store has executed it.
    fn handle_result(&self, result: &BatchResult) -> bool {
        if let BatchResult::Done { results, versions, room, index } = result
            && let Some(results) = results.decode()
        {
            let mut state = self.0.writes.state.lock();
            (state.room, state.index) = (*room, *index);
            self.0.writes.version.fetch_max(*versions, Ordering::Relaxed);
            *self.0.last_failure.lock() = None;
            let finished = state.outbox.handle_batch_results(results);
            state.finish(finished);
            return true;
        }
        let text = "the cache has seen later writes from this node's data folder: another process \
                    may use a copy of it";
        *self.0.last_failure.lock() = Some(CausedFault::unknown(text));
        let mut state = self.0.writes.state.lock();
        for ticket in state.outbox.abandon_batch() {
            state.callers.remove(&ticket);
        }
        false
    }
}

/// Sends the outbox's current batch. Each copy is built just before it is sent, so that it records
/// which callers have gone while there was no leader.
struct CurrentBatch<'a>(&'a Replica);

impl CurrentBatch<'_> {
    async fn send<F: Future<Output = Result<StoreReply, CausedFault>>>(
        &self,
        deliver: impl FnOnce(StoreRequest) -> F,
    ) -> Result<Option<BatchResult>, CausedFault> {
        let backing = &self.0.0.backing;
        let state = &self.0.0.writes.state;
        let Some(batch) = state.lock().outbox.send(backing.now_ms()) else { return Ok(None) };
        let term = {
            let leadership = backing.leader_client().leadership();
            let leadership = leadership.borrow();
            leadership.leader.is_some().then_some(leadership.term)
        };
        match deliver(StoreRequest::Do(Task::Write(batch))).await {
            Ok(StoreReply::Executed(result, stable)) => {
                backing.stable.advance(stable);
                Ok(Some(result))
            }
            Ok(_) => Err(CausedFault::unknown("the leader sent an unexpected reply")),
            Err(fault) => {
                if fault.effect == Effect::None {
                    state.lock().outbox.record_failed_delivery();
                } else if let Some(term) = term {
                    state.lock().outbox.record_missing_answer(term);
                }
                Err(fault)
            }
        }
    }
}

impl LeaderCall for CurrentBatch<'_> {
    /// `None` if all writes were withdrawn.
    type Reply = Option<BatchResult>;

    fn is_long_poll(&self) -> bool {
        false
    }

    fn was_forwarded(&self) -> bool {
        false
    }

    async fn serve_locally(&self, until: Instant) -> Result<Self::Reply, CausedFault> {
        self.send(|request| async move { self.0.0.backing.serve_locally(&request, until).await })
            .await
    }

    async fn forward_to(
        &self,
        address: &str,
        until: Instant,
    ) -> Result<NodeAnswer<Self::Reply>, CausedFault> {
        let backing = &self.0.0.backing;
        let result = self.send(|request| backing.send_to(address, request, 0, until)).await?;
        Ok(backing.leader_client().forwarder().wrap_local_result(Ok(result)))
    }
}
