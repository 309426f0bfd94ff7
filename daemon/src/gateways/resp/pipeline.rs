//! Runs the commands and transactions of a pipeline together, so that they share log entries.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dsync_core::access::Right;
use dsync_core::cache::stream::{Rights, Transaction, Watch};
use dsync_core::resp::call::Call;
use dsync_core::resp::reply::{Failure, Reply, ReplyCombiner};
use dsync_core::resp::request::{Control, Request};

use super::common::{BACKLOG_PER_CONNECTION, Backlog};
use super::ordered::Answer;
use super::session::{Session, not_authenticated};
use super::store::{Caller, try_grow};
use super::transaction::Queued;
use crate::inbound::memory::PATIENCE;

/// An element of a pipeline, which gets one reply. A [`Backlog`] holds the memory of its calls.
pub(super) enum Work {
    /// The reply is known already.
    Reply(Reply),
    Call(Call),
    /// A long command that was read in parts, which take effect together.
    Parts(Vec<Call>, Backlog),
    /// `EXEC`: all commands, the calls of those on keys, and the watched keys.
    Exec(Vec<Queued>, Vec<Call>, Vec<Watch>, Backlog),
    /// A write that is too large: its error, and the calls that evict the cached values that it outdates
    /// unless a watched key has changed.
    Refused(Reply, Vec<Call>, Vec<Watch>, Backlog),
}

impl Work {
    /// Returns the approximate memory that the work needs beyond the bytes of its last command.
    pub(super) fn extra_bytes(&self) -> usize {
        match self {
            Self::Reply(reply) => reply.bytes(),
            Self::Call(_) => 0,
            Self::Parts(_, backlog) | Self::Exec(.., backlog) | Self::Refused(.., backlog) => {
                backlog.bytes()
            }
        }
    }

    /// Returns whether later commands can be parsed only after this work has run, as after a
    /// transaction with `SELECT`.
    pub(super) fn ends_group(&self) -> bool {
        let is_for_gateway = |command: &Queued| matches!(command, Queued::Other(_));
        matches!(self, Self::Exec(commands, ..) if commands.iter().any(is_for_gateway))
    }
}

/// What is needed to reply to some work once its transactions have run.
enum Shape {
    /// The reply, which follows this many transactions.
    Known(Reply, usize),
    Command,
    /// The queued commands, and whether they have a transaction.
    Exec(Vec<Queued>, bool),
}

fn combine(replies: impl Iterator<Item = Reply>) -> Reply {
    let mut combiner = ReplyCombiner::default();
    replies.for_each(|reply| combiner.add(reply));
    combiner.reply()
}

impl Session {
    /// Converts a request into work for a pipeline, or returns it if it must run alone.
    pub(super) fn work_for(&mut self, request: Request) -> Result<Work, Request> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "all other requests run alone")]
        Ok(match request {
            Request::Answer(reply) => Work::Reply(reply),
            Request::Keys(call) => Work::Call(call),
            Request::Refused(reply, eviction) => {
                Work::Refused(reply, Vec::from_iter(eviction), Vec::new(), Backlog::default())
            }
            Request::Control(Control::Multi) => Work::Reply(self.multi.begin(self.client.db)),
            Request::Control(Control::Discard) => Work::Reply(self.multi.discard()),
            Request::Control(Control::Exec) => self.multi.exec(),
            request => return Err(request),
        })
    }

    /// Returns a transaction with the limits of the client's token.
    pub(super) fn new_transaction(&self, calls: Arc<[Call]>, watched: Vec<Watch>) -> Transaction {
        let admin =
            self.node.as_ref().filter(|it| it.access.caller().admission.right >= Right::Admin);
        let mut may_flush = false;
        for (call, admin) in
            calls.iter().filter(|call| call.is_flush()).filter_map(|call| Some((call, admin?)))
        {
            let name = call.command().name.to_ascii_uppercase();
            admin.access.audit(&format!("{name} in a transaction on database {}", call.db()));
            may_flush = true;
        }
        let rights = Rights { prefixes: self.prefixes.clone(), may_flush };
        let transaction = Transaction { calls, watched, rights };
        if self.is_worker.load(Ordering::Relaxed) { transaction.of_worker() } else { transaction }
    }

    /// Runs a command that only reads on this node's replica, if that is possible without a request.
    pub(super) fn run_at_once(&self, call: &Call) -> Option<Reply> {
        // A pipeline of scripts would keep the event loop for too long.
        let is_short = call.is_read() && !call.command().runs_script();
        let store = self.store().ok().filter(|_| is_short && !self.gone.is_cancelled())?;
        let cache = store.node.access.local_cache();
        let transaction = self.new_transaction([call.clone()].into(), Vec::new());
        let result = cache
            .run_at_once(&transaction)
            .filter(|it| try_grow(&self.reply_memory, it.bytes()))?;
        let reply = store.answer_for(&transaction, result).ok()??.pop()?;
        cache.count_hits(call.key_count().try_into().unwrap_or(0));
        Some(reply)
    }

    /// Executes work in order, and returns the reply to each element. The replies end early if a
    /// failure closes the connection.
    pub(super) async fn run(&mut self, all: Vec<Work>) -> Vec<Reply> {
        let mut transactions = Vec::with_capacity(all.len());
        let mut shapes = Vec::with_capacity(all.len());
        let mut memory = Vec::new();
        for work in all {
            let mut add = |calls, watched| transactions.push(self.new_transaction(calls, watched));
            shapes.push(match work {
                Work::Reply(reply) => Shape::Known(reply, 0),
                Work::Call(call) => {
                    add([call].into(), Vec::new());
                    Shape::Command
                }
                Work::Parts(calls, backlog) => {
                    add(calls.into(), Vec::new());
                    memory.push(backlog);
                    Shape::Command
                }
                Work::Exec(commands, calls, watched, backlog) => {
                    let uses_keys = !(calls.is_empty() && watched.is_empty());
                    if uses_keys {
                        add(calls.into(), watched);
                    }
                    memory.push(backlog);
                    Shape::Exec(commands, uses_keys)
                }
                Work::Refused(reply, evictions, watched, backlog) => {
                    let count = evictions.len();
                    for call in evictions {
                        add([call].into(), watched.clone());
                    }
                    memory.push(backlog);
                    Shape::Known(reply, count)
                }
            });
        }
        let mut answers = match self.store() {
            Ok(store) => store.run_pipeline(transactions).await.into_iter(),
            Err(_) => Vec::new().into_iter(),
        };
        let mut replies = Vec::with_capacity(shapes.len());
        let mut answered = shapes.len();
        for (position, shape) in shapes.into_iter().enumerate() {
            let reply = match shape {
                Shape::Known(reply, count) => {
                    for failure in answers.by_ref().take(count).filter_map(Result::err) {
                        self.record_failure(&failure);
                    }
                    Some(reply)
                }
                Shape::Command => match answers.next() {
                    Some(answer) => self
                        .reply_unless_closing(answer.map(|all| combine(all.into_iter().flatten()))),
                    None => Some(not_authenticated()),
                },
                Shape::Exec(commands, uses_keys) => {
                    let answer = uses_keys.then(|| answers.next()).flatten();
                    self.finish_exec(commands, answer.unwrap_or(Ok(Some(Vec::new())))).await
                }
            };
            match reply {
                Some(reply) => replies.push(reply),
                // Later failures must still be recorded, because they may be late writes.
                None => answered = answered.min(position),
            }
        }
        replies.truncate(answered);
        replies
    }

    /// Executes the commands of a transaction that are not on keys, given the replies to the others.
    async fn finish_exec(&mut self, commands: Vec<Queued>, answer: Answer) -> Option<Reply> {
        let mut of_keys = match answer {
            Ok(Some(replies)) => replies.into_iter(),
            Ok(None) => return Some(Reply::NilArray),
            Err(failure) => return self.fail_exec(failure),
        };
        let mut replies = Vec::with_capacity(commands.len());
        let mut has_memory = true;
        for command in commands {
            replies.push(match command {
                Queued::Calls(count) => combine(of_keys.by_ref().take(count)),
                // After one wait for memory has timed out, every further command would wait too.
                Queued::Other(_)
                    if !has_memory || self.reply_memory.bytes() > BACKLOG_PER_CONNECTION =>
                {
                    Reply::refusal("command not executed: the replies are too long")
                }
                Queued::Other(request) => {
                    let result = Box::pin(self.execute_queued_command(request)).await;
                    has_memory = result.is_ok();
                    self.reply_for(result)
                }
            });
        }
        Some(Reply::Array(replies))
    }

    /// Executes a queued command other than one on keys, and reserves memory for its reply.
    async fn execute_queued_command(&mut self, request: Request) -> Result<Reply, Failure> {
        tokio::task::coop::consume_budget().await;
        let reply = self.execute_non_key_command(request).await;
        if self.reply_memory.try_grow(reply.bytes()) {
            return Ok(reply);
        }
        let growing = self.reply_memory.grow(reply.bytes(), usize::MAX, PATIENCE);
        let has_room = Caller::Waits(&self.gone).wait_for(growing).await?;
        has_room.then_some(reply).ok_or(Failure::OutOfMemory)
    }
}
