//! Sends commands to the cache, which [executes them in order](dsync_core::cache::stream).

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use dsync::api::{CacheReply, KeyRequest};
use dsync_core::access::Right;
use dsync_core::cache::stream::{Refusal, TRANSACTION_BYTES, Transaction, WriteResult};
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::{Failure, Reply};

use super::pubsub::Receivers;
use super::store::{
    Caller, QUICK_TIMEOUT, Store, abandoned_failure, try_grow, unexpected_reply_failure,
};
use crate::gateways::node::ANSWER_TIMEOUT;

/// The replies to the commands of a transaction, or `None` if a watched key has changed.
pub(super) type Answer = Result<Option<Vec<Reply>>, Failure>;

/// How the transactions of a pipeline are grouped into requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grouping {
    /// Reads and writes share requests, and so log entries.
    Mixed,
    /// Reads have their own requests, because their replies are too long for the log.
    ReadsApart,
}

impl Grouping {
    /// Returns how many of the first transactions go into one request.
    fn next_request_len(self, rest: &VecDeque<Transaction>) -> usize {
        let only_reads =
            self == Self::ReadsApart && rest.front().is_some_and(Transaction::is_read_only);
        let mut bytes = 0;
        let fits = |transaction: &&Transaction| {
            bytes += transaction.size();
            bytes <= TRANSACTION_BYTES && (!only_reads || transaction.is_read_only())
        };
        rest.iter().take_while(fits).count().max(1)
    }
}

impl Store<'_> {
    /// Executes transactions in order, and returns the result of each.
    pub(super) async fn run_pipeline(mut self, transactions: Vec<Transaction>) -> Vec<Answer> {
        let mut answers = Vec::with_capacity(transactions.len());
        let mut rest = VecDeque::from(transactions);
        let mut grouping = Grouping::Mixed;
        let mut down = None::<Failure>;
        while !rest.is_empty() {
            let count = grouping.next_request_len(&rest);
            let first = answers.len();
            match &down {
                // Hand these commands to the cache anyway: an earlier write may still take effect,
                // and they may set its time to live.
                Some(failure)
                    if matches!(failure, Failure::Unknown(_)) || self.caller.is_gone() =>
                {
                    self.caller = Caller::Gone;
                    self.run_next_group(&mut rest, count, &mut answers).await;
                }
                Some(failure) => answers.extend(rest.drain(..count).map(|_| Err(failure.clone()))),
                None => self.run_next_group(&mut rest, count, &mut answers).await,
            }
            if answers.len() < first + count {
                grouping = Grouping::ReadsApart;
            }
            let failures = || answers.iter().skip(first).filter_map(|answer| answer.as_ref().err());
            let unknown = failures().find(|failure| matches!(failure, Failure::Unknown(_)));
            down = unknown.or_else(|| failures().find(|it| stops_pipeline(it))).cloned().or(down);
        }
        answers
    }

    /// Executes up to `count` transactions, and moves them from `rest` to their `answers`.
    async fn run_next_group(
        self,
        rest: &mut VecDeque<Transaction>,
        count: usize,
        answers: &mut Vec<Answer>,
    ) {
        let results = match self.submit(rest.iter().take(count).cloned().collect()).await {
            Ok(results) => results,
            Err(failure) => {
                // A read never has an unknown outcome, because it has no effect.
                let of = |transaction: Transaction| {
                    let failure = failure.clone();
                    Err(if transaction.is_read_only() {
                        failure.for_read_command()
                    } else {
                        failure
                    })
                };
                return answers.extend(rest.drain(..count).map(of));
            }
        };
        for result in results.into_iter().take_while(|result| *result != WriteResult::Deferred) {
            let Some(transaction) = rest.pop_front() else { return };
            answers.push(if result == WriteResult::Refused(Refusal::RepliesTooLong) {
                Box::pin(self.get_in_halves(transaction)).await
            } else if result == WriteResult::Refused(Refusal::ScriptFlushes) {
                Box::pin(self.run_flushing_script(transaction)).await
            } else {
                self.answer_for(&transaction, result)
            });
        }
    }

    /// Converts a transaction's result, and counts its hits and misses.
    pub(super) fn answer_for(self, transaction: &Transaction, result: WriteResult) -> Answer {
        match result {
            WriteResult::Replies(mut replies) => {
                if transaction.finish_replies(&mut replies) {
                    self.is_worker.store(true, Ordering::Relaxed);
                }
                transaction
                    .calls
                    .iter()
                    .zip(&replies)
                    .for_each(|(call, reply)| self.count_reply(call, reply));
                Ok(Some(replies))
            }
            WriteResult::WatchFailed => Ok(None),
            WriteResult::Refused(refusal) => Err(refusal.into()),
            WriteResult::Changed(..)
            | WriteResult::Deferred
            | WriteResult::Hidden
            | WriteResult::Late => Err(unexpected_reply_failure()),
        }
    }

    /// Repeats a transaction whose script flushes a database, if the client is an admin. It gets
    /// that right only now, because every request that has it is audited.
    async fn run_flushing_script(self, mut transaction: Transaction) -> Answer {
        let access = &self.node.access;
        if transaction.rights.may_flush || access.caller().admission.right < Right::Admin {
            return Err(Refusal::ScriptFlushes.into());
        }
        access.audit("FLUSHDB or FLUSHALL in a script");
        transaction.rights.may_flush = true;
        let answer = self.run_pipeline(vec![transaction]).await.pop();
        answer.unwrap_or_else(|| Err(unexpected_reply_failure()))
    }

    /// Answers an `MGET` whose values are too long for one reply of the cache. Any other transaction
    /// with too long replies is refused.
    async fn get_in_halves(self, transaction: Transaction) -> Answer {
        let ([call], []) = (&*transaction.calls, &*transaction.watched) else {
            return Err(Refusal::RepliesTooLong.into());
        };
        let keys: Vec<_> = call.words().skip(1).collect();
        if call.command().name != "mget" || keys.len() < 2 {
            return Err(Refusal::RepliesTooLong.into());
        }
        let half = |keys: &[&[u8]]| Transaction {
            rights: transaction.rights.clone(),
            ..Transaction::new([Call::new(call.db(), &[&[b"mget".as_slice()], keys].concat())])
        };
        let mut values = Vec::with_capacity(keys.len());
        for answer in
            self.run_pipeline(keys.chunks(keys.len().div_ceil(2)).map(half).collect()).await
        {
            match answer?.and_then(|mut replies| replies.pop()) {
                Some(Reply::Array(part)) => values.extend(part),
                _ => return Err(unexpected_reply_failure()),
            }
        }
        Ok(Some(vec![Reply::Array(values)]))
    }

    /// Sends transactions to the cache, and reserves the memory for their results. Returns the
    /// results of the first ones.
    async fn submit(self, transactions: Vec<Transaction>) -> Result<Vec<WriteResult>, Failure> {
        let is_read = transactions.iter().all(Transaction::is_read_only);
        if self.caller.is_gone() {
            if !is_read {
                let handing_over = Self { caller: Caller::Ignored, ..self };
                handing_over.send(transactions, Some(self.known_version)).await?;
            }
            return Err(abandoned_failure());
        }
        let again = is_read.then(|| transactions.clone());
        let receivers = Receivers::count(self, &transactions);
        let mut results = self.send(transactions, None).await?;
        receivers.fill_in(&mut results);
        let bytes = results.iter().map(WriteResult::bytes).sum();
        if try_grow(self.reply_memory, bytes) {
            return Ok(results);
        }
        let Some(transactions) = again else {
            // The writes have taken effect, so their results are sent even without a reservation.
            drop(self.reserve_reply_memory(bytes).await);
            return Ok(results);
        };
        drop(results);
        self.reserve_reply_memory(bytes).await?;
        self.send(transactions, None).await
    }

    async fn send(
        self,
        transactions: Vec<Transaction>,
        late: Option<u64>,
    ) -> Result<Vec<WriteResult>, Failure> {
        let within = if late.is_some() { QUICK_TIMEOUT } else { ANSWER_TIMEOUT };
        let reply = self.send_cache_request(KeyRequest::Run { transactions, late }, within).await?;
        if let CacheReply::Ran(results) = reply
            && results.first().is_some_and(|first| *first != WriteResult::Deferred)
        {
            return Ok(results);
        }
        Err(unexpected_reply_failure())
    }
}

/// Returns whether the commands after this failure would wait in vain.
const fn stops_pipeline(failure: &Failure) -> bool {
    failure.is_outage() || matches!(failure, Failure::OutOfMemory)
}
