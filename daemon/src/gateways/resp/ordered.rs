//! Sends commands to the cache, which [executes them in order](dsync_core::cache::stream).

use std::collections::VecDeque;

use dsync::api::{CacheReply, KeyRequest};
use dsync_core::cache::op::{Condition, Key};
use dsync_core::cache::stream::{TRANSACTION_BYTES, TRANSACTION_STEPS, Transaction, WriteResult};
use dsync_core::resp::batch::{KeyCommand, Pending};
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::step::Step;

use super::store::{
    Caller, QUICK_TIMEOUT, Store, abandoned_failure, try_grow, unexpected_reply_failure,
};
use crate::gateways::node::ANSWER_TIMEOUT;

/// The result of a command or a step.
pub(super) type Answer = Result<Reply, Failure>;

/// The outcome of an attempt to run a transaction atomically.
pub(super) enum Executed {
    /// The transaction was executed. Holds the result of each of its commands.
    Commands(Vec<Answer>),
    /// The watched key has changed.
    WatchFailed,
    /// The transaction was not executed, because it is too large for a log entry or a reply.
    TooLarge,
}

/// How the commands of a pipeline are grouped into requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grouping {
    /// Reads and writes share requests, and so log entries.
    Mixed,
    /// Reads have their own requests, because their replies are too long to share a few entries.
    ReadsApart,
    /// Each command has its own request, so that an invalid command fails alone.
    Single,
}

impl Grouping {
    /// Returns how many of the first commands go into one request, or 0 if the first is too large.
    fn next_request_len(self, commands: &VecDeque<KeyCommand>) -> usize {
        let fitting = count_for_one_request(commands);
        match self {
            Self::Single => fitting.min(1),
            Self::ReadsApart if commands.front().is_some_and(KeyCommand::is_read) => {
                commands.iter().take(fitting).take_while(|command| command.is_read()).count()
            }
            Self::Mixed | Self::ReadsApart => fitting,
        }
    }
}

impl Store<'_> {
    /// Executes commands in order, and returns the result of each. A command is atomic unless it
    /// is too large.
    pub(super) async fn run_pipeline(mut self, commands: Vec<KeyCommand>) -> Vec<Answer> {
        let mut rest = VecDeque::from(commands);
        let mut answers = Vec::new();
        let mut grouping = Grouping::Mixed;
        let mut down = None::<Failure>;
        while !rest.is_empty() {
            let count = grouping.next_request_len(&rest);
            let removes =
                || rest.iter().take(count.max(1)).any(KeyCommand::is_unconditional_removal);
            let done = match &down {
                // Hand these commands to the cache anyway: an earlier write may still take effect,
                // and they may set its time to live.
                Some(failure) if matches!(failure, Failure::Unknown(_)) || removes() => {
                    self.caller = Caller::Gone;
                    self.run_next_group(&mut rest, count, &mut grouping).await
                }
                Some(failure) => rest.drain(..count.max(1)).map(|_| Err(failure.clone())).collect(),
                None => self.run_next_group(&mut rest, count, &mut grouping).await,
            };
            let failures = || done.iter().filter_map(|answer| answer.as_ref().err());
            let unknown = failures().find(|failure| matches!(failure, Failure::Unknown(_)));
            down = unknown.or_else(|| failures().find(|it| stops_pipeline(it))).cloned().or(down);
            answers.extend(done);
        }
        answers
    }

    /// Executes up to `count` commands, removes them from `rest` and returns their results. If
    /// `count` is 0, the first command is too large for one request.
    async fn run_next_group(
        self,
        rest: &mut VecDeque<KeyCommand>,
        count: usize,
        grouping: &mut Grouping,
    ) -> Vec<Answer> {
        let transactions: Vec<_> = rest
            .iter()
            .take(count)
            .map(|command| Transaction::new(command.steps.clone()))
            .collect();
        let results = match self.submit(transactions).await {
            Ok(results) => results,
            // Nothing was done, for example because one key has a reserved name.
            Err(Failure::Refused(_)) if count > 1 => {
                *grouping = Grouping::Single;
                return Vec::new();
            }
            Err(failure) => {
                return rest.drain(..count).map(|it| it.result_for_failure(&failure)).collect();
            }
        };
        if results.first().is_none_or(|first| *first == WriteResult::TooLarge) {
            let Some(command) = rest.pop_front() else { return Vec::new() };
            return Box::pin(self.run_oversized_command(command)).await;
        }
        if results.last() == Some(&WriteResult::TooLarge) {
            *grouping = Grouping::ReadsApart;
        }
        let results = results.into_iter().take_while(|result| *result != WriteResult::TooLarge);
        let answer = |result| Some(self.split_transaction_result(vec![rest.pop_front()?], result));
        results.map_while(answer).flatten().collect()
    }

    /// Executes the commands of a transaction as one atomic change, if that is possible.
    pub(super) async fn run_atomically(
        self,
        commands: Vec<KeyCommand>,
        watched: Option<(Key, Condition)>,
    ) -> Result<Executed, Failure> {
        let steps = commands.iter().flat_map(|command| command.steps.iter().cloned()).collect();
        let transaction = Transaction { steps, watched };
        if !transaction.fits() {
            return Ok(Executed::TooLarge);
        }
        let is_read = transaction.is_read_only();
        let results = self.submit(vec![transaction]).await;
        match results.map_err(|it| if is_read { it.for_read_command() } else { it })?.pop() {
            None | Some(WriteResult::TooLarge) => Ok(Executed::TooLarge),
            Some(WriteResult::WatchFailed) => Ok(Executed::WatchFailed),
            Some(WriteResult::Changed(..)) => Err(Failure::Full),
            Some(result) => Ok(Executed::Commands(self.split_transaction_result(commands, result))),
        }
    }

    /// Returns the results of the commands that formed one transaction.
    fn split_transaction_result(
        self,
        commands: Vec<KeyCommand>,
        result: WriteResult,
    ) -> Vec<Answer> {
        let WriteResult::Steps(results) = result else {
            let is_full = matches!(result, WriteResult::Changed(..));
            let failure = if is_full { Failure::Full } else { unexpected_reply_failure() };
            return commands.iter().map(|_| Err(failure.clone())).collect();
        };
        let (steps, pending) = Pending::split(commands);
        let reply = |((_, step), result): (&(Key, Step), _)| {
            let reply = Reply::from(result);
            self.record_step_stats(step, &reply);
            Ok(reply)
        };
        pending.results(steps.iter().zip(results).map(reply))
    }

    /// Sends transactions to the cache, and reserves the memory for their results. Returns the
    /// result of each, up to the first that is too large.
    pub(super) async fn submit(
        self,
        transactions: Vec<Transaction>,
    ) -> Result<Vec<WriteResult>, Failure> {
        if transactions.is_empty() {
            return Ok(Vec::new());
        }
        let is_read = transactions.iter().all(Transaction::is_read_only);
        if self.caller.is_gone() {
            if !is_read {
                let handing_over = Self { caller: Caller::Ignored, ..self };
                handing_over.send(transactions, Some(self.known_version)).await?;
            }
            return Err(abandoned_failure());
        }
        let again = is_read.then(|| transactions.clone());
        let results = self.send(transactions, None).await?;
        let bytes = results.iter().map(WriteResult::size).sum();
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
            && !results.is_empty()
        {
            return Ok(results);
        }
        Err(unexpected_reply_failure())
    }
}

/// Returns whether the commands after this failure would wait in vain.
const fn stops_pipeline(failure: &Failure) -> bool {
    failure.is_outage() || matches!(failure, Failure::OutOfMemory | Failure::TooLong(_))
}

/// Returns how many of the first commands fit into one request.
fn count_for_one_request(commands: &VecDeque<KeyCommand>) -> usize {
    let (mut steps, mut bytes) = (0, 0);
    let fits = |command: &&KeyCommand| {
        steps += command.steps.len();
        steps <= TRANSACTION_STEPS && {
            bytes += command.steps.iter().map(Transaction::step_size).sum::<usize>();
            bytes <= TRANSACTION_BYTES
        }
    };
    commands.iter().take_while(fits).count()
}
