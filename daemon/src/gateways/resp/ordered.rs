//! Sends commands to a cache with [ordered writes](dsync_core::cache::stream), which executes them
//! itself. If the cache uses the directory instead, [`Store::run`] executes them key by key.

use std::collections::VecDeque;

use dsync::api::{CacheReply, CacheRequest, KeyRequest, RequestHeader};
use dsync_core::Code;
use dsync_core::cache::op::{Condition, Key};
use dsync_core::cache::stream::{TRANSACTION_BYTES, TRANSACTION_STEPS, Transaction, WriteResult};
use dsync_core::resp::batch::{Batch, Class, Gather, KeyCommand, Pending};
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::step::Step;
use tokio::time::Instant;

use super::store::{
    Caller, QUICK_TIMEOUT, Store, abandoned_failure, try_grow, unexpected_reply_failure,
};
use crate::gateways::node::ANSWER_TIMEOUT;

/// The result of a command or a step.
type Answer = Result<Reply, Failure>;

/// The outcome of an attempt to run a transaction atomically.
pub(super) enum Executed {
    /// The transaction was executed. Holds the result of each of its commands.
    Commands(Vec<Answer>),
    /// The watched key has changed.
    WatchFailed,
    /// The transaction was not executed, because it is too large or the cache uses the directory.
    NotAtomically,
}

/// How the commands of a pipeline are grouped into requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grouping {
    /// Reads and writes share requests, and so log entries.
    Mixed,
    /// Reads have their own requests, because their replies are too long to share a few entries.
    ReadsApart,
    /// The cache uses the directory.
    Directory,
}

impl Grouping {
    /// Returns how many of the first commands go into one request, or 0 if the first is too large.
    fn next_request_len(self, commands: &VecDeque<KeyCommand>) -> usize {
        let starts_with_read = commands.front().is_some_and(|first| first.class() == Class::Read);
        match self {
            Self::Directory => count_same_class(commands),
            Self::ReadsApart if starts_with_read => {
                count_for_one_request(commands).min(count_same_class(commands))
            }
            Self::Mixed | Self::ReadsApart => count_for_one_request(commands),
        }
    }
}

impl Store<'_> {
    /// Returns whether the cache is known to use the directory.
    pub(super) fn uses_directory(self) -> bool {
        let state = self.node.access.local_cache().state();
        state.map_or_else(
            || self.common.has_recently_seen_directory_mode(),
            |state| state.uses_directory,
        )
    }

    /// Executes commands, and returns the result of each. With ordered writes, each command is
    /// atomic unless it is too large, and the commands take effect in their order.
    pub(super) async fn run_pipeline(mut self, commands: Vec<KeyCommand>) -> Vec<Answer> {
        let mut rest = VecDeque::from(commands);
        let mut answers = Vec::new();
        let mut grouping =
            if self.uses_directory() { Grouping::Directory } else { Grouping::Mixed };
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
        if *grouping == Grouping::Directory {
            return self.run(rest.drain(..count).collect(), false).await;
        }
        let transactions: Vec<_> = rest
            .iter()
            .take(count)
            .map(|command| Transaction::new(command.steps.clone()))
            .collect();
        let results = match self.submit(transactions).await {
            Ok(results) => results,
            Err(failure) => {
                return rest.drain(..count).map(|it| it.result_for_failure(&failure)).collect();
            }
        };
        if results.first().map_or(count == 0, |first| *first == WriteResult::TooLarge) {
            let Some(command) = rest.pop_front() else { return Vec::new() };
            return Box::pin(self.run_in_parts(command)).await;
        }
        match results.last() {
            None => *grouping = Grouping::Directory,
            Some(WriteResult::TooLarge) => *grouping = Grouping::ReadsApart,
            Some(_) => {}
        }
        let results = results.into_iter().take_while(|result| *result != WriteResult::TooLarge);
        let answer = |result| Some(self.split_transaction_result(vec![rest.pop_front()?], result));
        results.map_while(answer).flatten().collect()
    }

    /// Executes a command that is too large to be atomic, one key after the other.
    async fn run_in_parts(self, command: KeyCommand) -> Vec<Answer> {
        if command.steps.len() == 1 {
            return self.run(Batch::from_iter([command]), false).await;
        }
        let (steps, pending) = Pending::split([command]);
        let part = |step| KeyCommand { steps: vec![step], gather: Gather::Only };
        pending.results(self.run_pipeline(steps.into_iter().map(part).collect()).await)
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
            return Ok(Executed::NotAtomically);
        }
        let is_read = transaction.is_read_only();
        let results = self.submit(vec![transaction]).await;
        match results.map_err(|it| if is_read { it.for_read_command() } else { it })?.pop() {
            None | Some(WriteResult::TooLarge) => Ok(Executed::NotAtomically),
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
    /// results of the first ones, or none if the cache cannot run them.
    async fn submit(self, transactions: Vec<Transaction>) -> Result<Vec<WriteResult>, Failure> {
        if transactions.is_empty() {
            return Ok(Vec::new());
        }
        let is_read = transactions.iter().all(Transaction::is_read_only);
        if self.caller.is_gone() {
            let handing_over = self.send(transactions, Some(self.known_version));
            let is_refused = !is_read && handing_over.await?.is_empty();
            return if is_refused { Ok(Vec::new()) } else { Err(abandoned_failure()) };
        }
        let again = is_read.then(|| transactions.clone());
        let results = self.caller.wait_for(self.send(transactions, None)).await??;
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
        self.caller.wait_for(self.send(transactions, None)).await?
    }

    async fn send(
        self,
        transactions: Vec<Transaction>,
        late: Option<u64>,
    ) -> Result<Vec<WriteResult>, Failure> {
        let head = RequestHeader { request_id: rand::random(), ..RequestHeader::default() };
        let request = CacheRequest::Key(KeyRequest::Run { transactions, late });
        let until = Instant::now() + if late.is_some() { QUICK_TIMEOUT } else { ANSWER_TIMEOUT };
        let results = match self.node.ask(request, &head, until).await.map(|served| served.reply) {
            Ok(CacheReply::Ran(results)) => results,
            Ok(_) => return Err(unexpected_reply_failure()),
            // One key has a reserved name. Run the commands key by key, so that only that one fails.
            Err(fault) if fault.code == Code::InvalidArgument => return Ok(Vec::new()),
            Err(fault) => return Err(fault.into()),
        };
        if results.is_empty() {
            self.common.record_directory_mode();
        }
        Ok(results)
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

/// Returns how many of the first commands are of the same class.
fn count_same_class(commands: &VecDeque<KeyCommand>) -> usize {
    let class = commands.front().map(KeyCommand::class);
    commands.iter().take_while(|command| Some(command.class()) == class).count()
}
