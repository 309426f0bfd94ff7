//! Executes the numbered batches of [ordered writes](crate::cache::stream).

use super::{Executor, TooSlow};
use crate::cache::effect::Effect;
use crate::cache::keyspace::{Acceptance, Purpose, QUICK_WORK, Stop};
use crate::cache::machine::LastBatch;
use crate::cache::stream::late::{self, Position};
use crate::cache::stream::{
    BatchResult, Late, Refusal, Request, Results, Transaction, Write, WriteBatch, WriteResult,
};
use crate::compat::format::Rule;
use crate::limits::tunable_limit::TunableLimit;
use crate::node::RaftId;
use crate::resp::reply::Reply;

/// The executor stops a batch once its effects and results have this size. The node that sent the
/// batch resends the remaining writes.
static BATCH_BYTES: TunableLimit = TunableLimit::new("cache: effects of a batch", 1, 768 * 1024);
/// The executor also stops a batch after this much work, as the keyspace counts it.
const BATCH_WORK: usize = 4 * QUICK_WORK;
/// The executor stops a request once its results have this size, because the node that sent it
/// holds them all in memory.
const REQUEST_REPLY_BYTES: usize = 256 * 1024;

/// The executor also stops a request after a refused write that took this much work, such as an
/// endless script. The rest of its pipeline then queues behind the node's other writes.
const WASTED_WORK: usize = QUICK_WORK / 4;

/// The totals of effect bytes and of work at which the executor stops a batch.
struct Budget {
    bytes: usize,
    work: usize,
}

impl Executor<'_> {
    /// Executes a node's batch of writes. A repeated batch gets its saved results instead.
    pub(super) fn execute_batch(&mut self, batch: &WriteBatch) -> Result<BatchResult, TooSlow> {
        let WriteBatch { sender, number, .. } = *batch;
        let id = (sender.incarnation, number);
        let applied = || self.source.read(|it| it.writes.senders.get(&sender.node).cloned());
        let last = self.senders.get(&sender.node).cloned().or_else(applied);
        let results = match last {
            Some(LastBatch { id: known, results: Some(results), .. }) if known == id => results,
            Some(last) if last.id >= id => return Ok(BatchResult::Outdated),
            Some(_) | None => {
                let of_term = last.filter(|last| last.executed.0 == self.term);
                let mut accepted_ms = of_term.map_or(0, |last| last.accepted_ms);
                let Results(results) =
                    Results::encode(&self.execute_requests(batch, &mut accepted_ms)?);
                let executed = (self.term, self.keyspace.setup.now);
                let kept = Some(results.clone());
                self.senders
                    .insert(sender.node, LastBatch { id, results: kept, executed, accepted_ms });
                let effect =
                    Effect::Results { sender, number, accepted_ms, results: results.clone() };
                self.keyspace.log(effect, results.as_slice().len());
                results
            }
        };
        let (versions, room) = (self.keyspace.totals.version, self.keyspace.room());
        Ok(BatchResult::Done { results: Results(results), versions, room, index: 0 })
    }

    fn execute_requests(
        &mut self,
        batch: &WriteBatch,
        accepted_ms: &mut u64,
    ) -> Result<Vec<Vec<WriteResult>>, TooSlow> {
        let mut budget = Budget {
            bytes: self.keyspace.totals.effect_bytes + BATCH_BYTES.get(),
            work: self.keyspace.effort() + BATCH_WORK,
        };
        // Add an offset, so that subtracting a request's age gives a positive time even at a leader
        // that has only just started.
        let received_ms = batch.received_ms.saturating_add(2 * late::AGE_MAX_MS);
        let mut results = Vec::with_capacity(batch.requests.len());
        for request in &batch.requests {
            // A delay in the network makes a request look younger. It must still not look newer
            // than the node's later requests.
            *accepted_ms = received_ms.saturating_sub(request.age_ms).max(*accepted_ms);
            let mut of_request = Vec::with_capacity(request.writes.len());
            let accepted = (batch.sender.node, *accepted_ms);
            let done = self.execute_request(request, accepted, &mut budget, &mut of_request);
            results.push(of_request);
            match done {
                Ok(()) => {}
                Err(Stop::TooSlow) => return Err(TooSlow),
                Err(Stop::Interrupted | Stop::Refused(_)) => break,
            }
        }
        Ok(results)
    }

    fn execute_request(
        &mut self,
        request: &Request,
        (sender, accepted_ms): (RaftId, u64),
        budget: &mut Budget,
        results: &mut Vec<WriteResult>,
    ) -> Result<(), Stop> {
        let late = request.late.map(|Late { known, is_in_order }| Position {
            known,
            in_order_at: is_in_order.then_some(sender),
            accepted_ms,
            term_start: self.source.read(|machine| machine.term_start(self.term)),
            request_start: self.keyspace.totals.version,
            has_newer_writes: self.has_writes_after(accepted_ms),
        });
        let at_ms = if late.is_some() { 0 } else { accepted_ms };
        self.keyspace.acceptance = Acceptance { sender, at_ms };
        let mut reply_bytes = request.reply_bytes;
        for write in &request.writes {
            if reply_bytes > REQUEST_REPLY_BYTES && late.is_none() {
                results.push(WriteResult::Deferred);
                break;
            }
            if self.keyspace.totals.effect_bytes >= budget.bytes
                || self.keyspace.effort() >= budget.work
            {
                return Err(Stop::Interrupted);
            }
            let effort = self.keyspace.effort();
            // The rest of a late pipeline may depend on a write that has not run.
            let is_cut_off = late.is_some() && results.last().is_some_and(WriteResult::is_refused);
            let done = if is_cut_off {
                Err(Stop::Refused(Refusal::Expired))
            } else {
                self.execute_write(write, late)
            };
            let result = match done {
                Ok(_) if late.is_some() => WriteResult::Late,
                Err(Stop::Refused(refusal)) => {
                    self.evict_outdated(write, &refusal, late)?;
                    WriteResult::Refused(refusal)
                }
                result => result?,
            };
            let size = result.size();
            let is_wasteful = result.is_refused() && self.keyspace.effort() - effort >= WASTED_WORK;
            reply_bytes +=
                if result.ends_request() || is_wasteful { REQUEST_REPLY_BYTES + 1 } else { size };
            budget.bytes = budget.bytes.saturating_sub(size);
            results.push(result);
        }
        Ok(())
    }

    fn execute_write(
        &mut self,
        write: &Write,
        late: Option<Position>,
    ) -> Result<WriteResult, Stop> {
        match write {
            Write::Change(key, op, seen) => self.execute_change(key, op, *seen, late),
            Write::Transaction(transaction) => self.execute_transaction(transaction, late),
            Write::Remove { id, by, scope, is_counted } => self.keyspace.atomically(|keyspace| {
                let spares = late.filter(|_| keyspace.format.has(Rule::LateRemovals));
                let up_to = spares.filter(|it| it.has_newer_writes).map(|it| it.known);
                keyspace.hide(*id, by.clone(), scope.clone(), *is_counted, up_to);
                WriteResult::Hidden
            }),
        }
    }

    fn execute_transaction(
        &mut self,
        transaction: &Transaction,
        late: Option<Position>,
    ) -> Result<WriteResult, Stop> {
        self.keyspace.atomically(|keyspace| {
            let result = keyspace.run(transaction);
            if let (Some(position), WriteResult::Replies(replies)) = (late, &result) {
                let is_plain_delete = transaction.only_deletes();
                let returns_data = replies.iter().any(Reply::has_data);
                keyspace.check_late(position, Purpose { is_plain_delete, returns_data });
            }
            result
        })
    }

    /// Evicts the cached values that a refused write would have replaced, unless its caller learns
    /// of the refusal and can act on it.
    fn evict_outdated(
        &mut self,
        write: &Write,
        refusal: &Refusal,
        late: Option<Position>,
    ) -> Result<(), Stop> {
        if matches!(refusal, Refusal::Denied(_) | Refusal::ScriptFlushes)
            || (late.is_none() && matches!(write, Write::Change(..)))
        {
            return Ok(());
        }
        let evicted = self.keyspace.atomically(|keyspace| {
            for key in write.outdated_keys() {
                if keyspace.spend(1).is_ok() {
                    keyspace.evict_outdated(&key, late);
                }
            }
        });
        evicted.or_else(|stop| if stop == Stop::TooSlow { Err(stop) } else { Ok(()) })
    }

    /// Returns whether this leader has executed a request that a node accepted after this time.
    fn has_writes_after(&self, accepted_ms: u64) -> bool {
        let is_after = |it: &LastBatch| it.executed.0 == self.term && it.accepted_ms > accepted_ms;
        self.senders.values().any(is_after)
            || self.source.read(|machine| machine.writes.senders.values().any(is_after))
    }
}
