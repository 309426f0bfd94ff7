//! Requests to the backing store that need no home and no cache line.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync_core::cache::command::{
    Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest,
};
use dsync_core::cache::line_events::WritePolicy;
use dsync_core::cache::pacing::{Attempts, Next};
use dsync_core::cache::resend::may_resend;
use dsync_core::compat::format::Format;
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use dsync_ops::human::millis;
use tokio::time::Instant;

use crate::roles::cache::shared::{Cache, PAUSE, PAUSE_MAX, unexpected_reply};

/// The result of a command in the backing store.
pub(crate) enum Answered {
    Done(CommandResult),
    /// The command was never sent, or it was refused: nothing was done.
    NotDone(CausedFault),
    /// The command may have been executed, or may still be.
    Unknown,
}

/// The history of a store request that may be a retry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AttemptHistory {
    /// When the first attempt began.
    pub(crate) begun: Instant,
    /// Whether an earlier attempt may have been executed, or may still be.
    pub(crate) is_uncertain: bool,
}

impl AttemptHistory {
    pub(crate) fn first_attempt() -> Self {
        Self { begun: Instant::now(), is_uncertain: false }
    }
}

impl Cache {
    /// Sends a query to the backing store once.
    pub(crate) async fn query_store(
        &self,
        query: Query,
        until: Instant,
    ) -> Result<QueryResult, CausedFault> {
        let reply = self.send_store_request(&StoreRequest::Look(query), until).await?;
        if let StoreReply::Found(found) = reply { Ok(found) } else { Err(unexpected_reply()) }
    }

    /// Sends a command to the backing store until it answers, for as long as the command is
    /// `wanted` and [safe to resend](may_resend). Also returns when it was last sent, and whether
    /// earlier copies may still arrive there.
    pub(crate) async fn send_command(
        &self,
        command: Command,
        wanted: impl Fn() -> bool,
    ) -> (u64, Answered, bool) {
        self.retry_command(AttemptHistory::first_attempt(), command, wanted).await
    }

    /// Like [`Self::send_command`], for a command that may already have been attempted in a batch.
    pub(crate) async fn retry_command(
        &self,
        AttemptHistory { begun, is_uncertain }: AttemptHistory,
        command: Command,
        wanted: impl Fn() -> bool,
    ) -> (u64, Answered, bool) {
        let req = StoreRequest::Do(command);
        let leaves_doubt =
            |done: &_| matches!(&req, StoreRequest::Do(command) if command.leaves_doubt(done));
        // With write-back, no node reads the store directly, and giving up would end the
        // session while the store may be unable to take its unwritten values.
        let is_too_late = || {
            self.shared.config.write == WritePolicy::Through
                && matches!(&req, StoreRequest::Do(it) if !may_resend(it, millis(begun.elapsed())))
        };
        let mut pause = PAUSE;
        let mut attempts = Attempts { is_uncertain, ..Attempts::default() };
        loop {
            let sent = self.now();
            if attempts.is_uncertain && is_too_late() {
                return (sent, Answered::Unknown, true);
            }
            let until = Instant::now()
                + Duration::from_millis(attempts.patience_ms)
                + self.shared.backing.extra_commit_timeout();
            let fault = match self.send_store_request(&req, until).await {
                Ok(StoreReply::Done(done)) if attempts.is_uncertain && leaves_doubt(&done) => {
                    return (sent, Answered::Unknown, true);
                }
                Ok(StoreReply::Done(done)) => {
                    return (sent, Answered::Done(done), attempts.is_uncertain);
                }
                Ok(_) => unexpected_reply(),
                Err(fault) => fault,
            };
            let next = attempts.record_failure(&fault, millis(begun.elapsed()));
            loop {
                if next == Next::GiveUp || !wanted() {
                    let is_uncertain = attempts.is_uncertain;
                    let none = Answered::NotDone(fault);
                    return (
                        sent,
                        if is_uncertain { Answered::Unknown } else { none },
                        is_uncertain,
                    );
                }
                if self.shared.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                    return (sent, Answered::Unknown, true);
                }
                pause = (pause * 2).min(PAUSE_MAX);
                if next == Next::Repeat || !self.misses_heartbeats() {
                    break;
                }
            }
        }
    }

    /// Returns whether heartbeats are failing. Always false while the node flushes its dirty keys
    /// to leave a view, because it sends no heartbeats then.
    fn misses_heartbeats(&self) -> bool {
        self.shared.is_store_silent.load(Ordering::Relaxed) && !self.shared.active.read().closing
    }

    /// Executes a command that is safe to repeat, retrying until `until`.
    ///
    /// # Errors
    /// `Unavailable`, perhaps with an unknown effect.
    pub(crate) async fn run(
        &self,
        command: Command,
        until: Instant,
    ) -> Result<CommandResult, CausedFault> {
        let sending = Box::pin(self.send_command(command, || Instant::now() < until));
        let answered = tokio::time::timeout_at(until, sending).await;
        self.answer_to_result(answered.map_or(Answered::Unknown, |(_, answered, _)| answered))
    }

    /// Converts the store's answer into the command's result or an error for the caller.
    pub(crate) fn answer_to_result(
        &self,
        answered: Answered,
    ) -> Result<CommandResult, CausedFault> {
        match answered {
            Answered::Done(done) => Ok(done),
            Answered::NotDone(why) => {
                Err(CausedFault { cause: why.cause, ..self.unavailable(&why.message) })
            }
            Answered::Unknown => {
                let late = self.unavailable("the backing store did not answer in time");
                Err(CausedFault { effect: Effect::Unknown, ..late })
            }
        }
    }

    /// Checks that the backing store uses at least `format`.
    ///
    /// # Errors
    /// `Incompatible`: the upgrade is not finished. `Unavailable`: the format is not known yet.
    pub(crate) fn check_format(&self, format: Format) -> Result<(), CausedFault> {
        let backing = &self.shared.backing;
        if format <= backing.format().max(Format::OLDEST_SERVED) {
            return Ok(());
        }
        if !self.has_lease() {
            return Err(self.unavailable(&format!("{} is not ready yet", backing.name())));
        }
        let text =
            "this request needs the latest format: finish the upgrade of the cache nodes first";
        Err(CausedFault::new(Code::Incompatible, text).hint("see `dsctl cluster upgrade`"))
    }

    /// Returns whether the node has a lease, which means that the store answered a recent
    /// heartbeat.
    fn has_lease(&self) -> bool {
        self.now() < self.shared.active.read().until
    }
}
