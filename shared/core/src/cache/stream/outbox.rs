//! The writes that a node has accepted, until the leader has answered them.

use std::collections::{BTreeSet, VecDeque};

use super::late;
use super::message::{Late, Request, SenderId, Write, WriteBatch, WriteResult};
use crate::limits::tunable_limit::TunableLimit;

/// A batch takes no further write once it has this size. With a last transaction of the maximum
/// size, it still fits into a message between nodes.
static BATCH_BYTES: TunableLimit = TunableLimit::new("cache: bytes of a batch", 1, 384 * 1024);

/// Maximum number of pipelines that are remembered as cut off.
const CUT_OFF_MAX: usize = 16_384;

/// Identifies the requests that one connection sends in order.
pub type PipelineId = u128;
/// Identifies a request in an [`Outbox`].
pub type Ticket = u64;

/// A request with writes that are not known to be executed.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Pending {
    ticket: Ticket,
    pipeline: PipelineId,
    accepted_ms: u64,
    /// The position of the request, which is sent to the leader if the caller stops waiting.
    position: Late,
    writes: Vec<Write>,
    /// The results of the writes that were executed, and are no longer in `writes`.
    results: Vec<WriteResult>,
    /// The request's contribution to the limits on late writes. It is set once the caller has gone.
    late: Option<Load>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Load {
    writes: usize,
    bytes: usize,
}

impl Load {
    fn of(writes: &[Write]) -> Self {
        Self { writes: writes.len(), bytes: writes.iter().map(Write::size).sum() }
    }
}

impl Pending {
    fn is_overdue(&self, now_ms: u64) -> bool {
        self.late.is_some() && now_ms.saturating_sub(self.accepted_ms) > late::AGE_MAX_MS
    }

    fn is_finished(&self) -> bool {
        let ends = |last: &WriteResult| *last == WriteResult::Deferred || last.ends_request();
        self.writes.is_empty() || (self.late.is_none() && self.results.last().is_some_and(ends))
    }
}

/// The queue of a node's writes. Requests are sent in the order of their arrival, so a request
/// waits only for those that were submitted before it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Outbox {
    sender: SenderId,
    /// The number of the current batch.
    number: u64,
    last_ticket: Ticket,
    queue: VecDeque<Pending>,
    /// For each request at the front of the queue, the number of its writes in the current batch.
    batch: Vec<usize>,
    /// How many copies of the current batch may have reached a leader. While there is none, the
    /// batch can still change.
    copies: u64,
    /// The first and the last term whose leader has left the current batch unanswered.
    unanswered: Option<(u64, u64)>,
    late: Load,
    /// The pipelines with a write that has not run, so that their later writes must not run either.
    cut_off: BTreeSet<PipelineId>,
    /// How many late writes were dropped since the last call of `take_dropped`.
    dropped: usize,
}

impl Outbox {
    /// Creates the empty outbox of a node that has just started.
    pub fn new(sender: SenderId) -> Self {
        Self {
            sender,
            number: 1,
            last_ticket: 0,
            queue: VecDeque::new(),
            batch: Vec::new(),
            copies: 0,
            unanswered: None,
            late: Load::default(),
            cut_off: BTreeSet::new(),
            dropped: 0,
        }
    }

    /// Returns whether all writes are finished.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether there are writes whose callers have gone.
    pub fn has_late_writes(&self) -> bool {
        self.late.writes > 0
    }

    /// Queues the writes of a request. `known` is a version that the store has reached.
    pub fn submit(
        &mut self,
        pipeline: PipelineId,
        writes: Vec<Write>,
        known: u64,
        now_ms: u64,
    ) -> Ticket {
        // The caller is still there, so it has seen the errors of its earlier writes.
        self.cut_off.remove(&pipeline);
        self.push(pipeline, writes, Late { known, is_in_order: true }, now_ms)
    }

    /// Queues the rest of a pipeline whose caller has gone. The store had reached version `known`
    /// before the caller left.
    pub fn submit_late(
        &mut self,
        pipeline: PipelineId,
        mut writes: Vec<Write>,
        known: u64,
        now_ms: u64,
    ) {
        // Joining the pipeline's unfinished request lets the leader stop at a write that it skips.
        let unfinished = self.queue.iter().rfind(|it| it.pipeline == pipeline).map(|it| it.ticket);
        unfinished.inspect(|ticket| self.abandon(*ticket));
        if self.cut_off.contains(&pipeline) {
            writes.iter_mut().for_each(Write::skip);
        }
        let at = unfinished.and_then(|ticket| self.position(ticket)).unwrap_or_else(|| {
            self.push(pipeline, Vec::new(), Late { known, is_in_order: false }, now_ms);
            self.queue.len() - 1
        });
        self.add_late(at, writes);
    }

    fn push(
        &mut self,
        pipeline: PipelineId,
        writes: Vec<Write>,
        position: Late,
        now_ms: u64,
    ) -> Ticket {
        self.last_ticket += 1;
        let (ticket, results) = (self.last_ticket, Vec::with_capacity(writes.len()));
        let pending = Pending {
            ticket,
            pipeline,
            accepted_ms: now_ms,
            position,
            writes,
            results,
            late: None,
        };
        self.queue.push_back(pending);
        ticket
    }

    fn cut_off(&mut self, pipeline: PipelineId) {
        if self.cut_off.len() >= CUT_OFF_MAX {
            self.cut_off.pop_first();
        }
        self.cut_off.insert(pipeline);
    }

    /// Removes a request if none of its writes was or can be executed. Returns whether it did.
    pub fn withdraw(&mut self, ticket: Ticket) -> bool {
        let is_untouched = |at: &usize| {
            !self.may_have_arrived(*at)
                && self.queue.get(*at).is_some_and(|pending| pending.results.is_empty())
        };
        let Some(at) = self.position(ticket).filter(is_untouched) else { return false };
        self.queue.remove(at).inspect(|withdrawn| self.cut_off(withdrawn.pipeline));
        true
    }

    /// Marks a request as [late](super::late), because its caller has gone.
    pub fn abandon(&mut self, ticket: Ticket) {
        let Some(at) = self.position(ticket) else { return };
        if let Some(pending) = self.queue.get_mut(at).filter(|it| it.late.is_none()) {
            let writes = std::mem::take(&mut pending.writes);
            self.add_late(at, writes);
        }
    }

    /// Appends writes to a request, and marks it as late. Cuts its pipeline off at the limits.
    fn add_late(&mut self, at: usize, mut writes: Vec<Write>) {
        let may_have_arrived = self.may_have_arrived(at);
        let Some(pending) = self.queue.get_mut(at) else { return };
        let (pipeline, mut load) = (pending.pipeline, Load::of(&writes));
        let is_in_batch = may_have_arrived && pending.late.is_none();
        let mut kept = writes.len();
        if self.late.writes + load.writes > late::WRITES_MAX && !is_in_batch {
            self.dropped += std::mem::take(&mut writes).len();
            (kept, load) = (usize::MAX, Load::default());
        } else if self.late.bytes + load.bytes > late::BYTES_MAX {
            kept = writes.iter().take_while(|write| write.only_deletes()).count();
            writes.iter_mut().skip(kept).for_each(Write::skip);
            load.bytes = 0;
        }
        let is_cut_off = kept != writes.len();
        pending.writes.append(&mut writes);
        for total in [pending.late.get_or_insert_default(), &mut self.late] {
            total.writes += load.writes;
            total.bytes += load.bytes;
        }
        if pending.writes.is_empty() && !may_have_arrived {
            self.queue.remove(at);
        }
        if is_cut_off {
            self.cut_off(pipeline);
        }
    }

    /// Returns a copy of the current batch to send, or `None` if there is nothing to send. The copy
    /// counts as delivered until [`Self::record_failed_delivery`] is called.
    pub fn send(&mut self, now_ms: u64) -> Option<WriteBatch> {
        if self.copies == 0 {
            self.fill_batch(now_ms);
        }
        if self.batch.is_empty() {
            return None;
        }
        self.copies += 1;
        // A script may be what has ended those leaders. If one of them has executed the batch after
        // all, the next one answers with the results that were kept.
        let is_suspect = self.unanswered.is_some_and(|(first, last)| first != last);
        let copy = if is_suspect { Write::without_scripts } else { Write::clone };
        let request = |(pending, count): (&Pending, &usize)| {
            let count = if pending.is_overdue(now_ms) { 0 } else { *count };
            Request {
                age_ms: now_ms.saturating_sub(pending.accepted_ms),
                late: pending.late.map(|_| pending.position),
                reply_bytes: pending.results.iter().map(WriteResult::size).sum(),
                writes: pending.writes.iter().take(count).map(copy).collect(),
            }
        };
        let requests = self.queue.iter().zip(&self.batch).map(request).collect();
        Some(WriteBatch { sender: self.sender, number: self.number, received_ms: 0, requests })
    }

    /// Returns an estimate of the memory that the next batch needs in the store, or 0 if the batch
    /// may have been executed already.
    pub fn next_batch_memory_growth(&mut self, now_ms: u64) -> u64 {
        if self.copies > 0 {
            return 0;
        }
        self.fill_batch(now_ms);
        let requests = self.queue.iter().zip(&self.batch);
        requests
            .flat_map(|(it, count)| it.writes.iter().take(*count))
            .map(Write::estimated_memory_growth)
            .sum()
    }

    /// Records that the leader of a term may have received the last copy, but has not answered it.
    pub fn record_missing_answer(&mut self, term: u64) {
        self.unanswered.get_or_insert((term, term)).1 = term;
    }

    /// Records that the last copy certainly did not reach the log.
    pub fn record_failed_delivery(&mut self) {
        self.copies = self.copies.saturating_sub(1);
    }

    /// Handles the results of the current batch, and returns the requests that are now finished.
    /// The writes without a result were not executed, and go into the next batch.
    pub fn handle_batch_results(
        &mut self,
        results: Vec<Vec<WriteResult>>,
    ) -> Vec<(Ticket, Vec<WriteResult>)> {
        let mut cut_off = Vec::new();
        for (pending, mut results) in self.queue.iter_mut().zip(results) {
            // No caller is left to submit the deferred writes again.
            results.pop_if(|last| *last == WriteResult::Deferred && pending.late.is_some());
            pending.writes.drain(..results.len().min(pending.writes.len()));
            if pending.late.is_some() && results.iter().any(WriteResult::is_refused) {
                pending.writes.iter_mut().for_each(Write::skip);
                cut_off.push(pending.pipeline);
            }
            pending.results.append(&mut results);
        }
        for pipeline in cut_off {
            self.cut_off(pipeline);
        }
        let mut finished = Vec::new();
        for pending in self.end_batch().into_iter().rev() {
            if pending.is_finished() {
                self.subtract_late_load(&pending);
                finished.push((pending.ticket, pending.results));
            } else {
                self.queue.push_front(pending);
            }
        }
        finished.reverse();
        finished
    }

    /// Gives up the requests of the current batch, whose outcome will never be known.
    pub fn abandon_batch(&mut self) -> Vec<Ticket> {
        let requests = self.end_batch();
        for pending in &requests {
            self.subtract_late_load(pending);
        }
        requests.into_iter().map(|pending| pending.ticket).collect()
    }

    /// Returns how many late writes were dropped since the last call.
    pub fn take_dropped(&mut self) -> usize {
        std::mem::take(&mut self.dropped)
    }

    fn position(&self, ticket: Ticket) -> Option<usize> {
        self.queue.binary_search_by_key(&ticket, |pending| pending.ticket).ok()
    }

    fn may_have_arrived(&self, position: usize) -> bool {
        self.copies > 0 && position < self.batch.len()
    }

    fn fill_batch(&mut self, now_ms: u64) {
        while self.queue.front().is_some_and(|pending| pending.is_overdue(now_ms))
            && let Some(overdue) = self.queue.pop_front()
        {
            self.dropped += overdue.writes.len();
            self.subtract_late_load(&overdue);
        }
        self.batch.clear();
        let mut bytes = 0;
        let most = BATCH_BYTES.get();
        for pending in &self.queue {
            if bytes >= most {
                break;
            }
            let fits = |write: &&Write| {
                let before = bytes;
                bytes += write.size();
                before < most
            };
            self.batch.push(pending.writes.iter().take_while(fits).count());
        }
    }

    /// Moves on to the next batch number, and takes the requests of the batch out of the queue.
    fn end_batch(&mut self) -> Vec<Pending> {
        let count = std::mem::take(&mut self.batch).len().min(self.queue.len());
        (self.number, self.copies, self.unanswered) = (self.number + 1, 0, None);
        self.queue.drain(..count).collect()
    }

    fn subtract_late_load(&mut self, pending: &Pending) {
        let load = pending.late.unwrap_or_default();
        self.late.writes -= load.writes;
        self.late.bytes -= load.bytes;
    }
}
