//! Commands and transactions that are too large for one log entry or one reply.
//!
//! A command on several keys runs in order, key by key. The steps on one key stay atomic: this node
//! reads the key, evaluates the steps, and writes the result if the key has not changed meanwhile.

use std::time::Duration;

use dsync::api::{CacheReply, KeyRequest};
use dsync_core::cache::edit::Edit;
use dsync_core::cache::op::{Condition, Key, Outcome};
use dsync_core::cache::stream::Transaction;
use dsync_core::resp::batch::{Gather, KeyCommand, Pending};
use dsync_core::resp::plan;
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::step::Step;

use super::now_us;
use super::ordered::Answer;
use super::store::{Caller, Store, try_grow, unexpected_reply_failure};
use crate::gateways::node::ANSWER_TIMEOUT;

/// Maximum number of read-modify-write attempts on a contended key.
const ATTEMPTS_MAX: u64 = 64;
/// How much the longest pause between two attempts grows each time, in microseconds.
const BACKOFF_STEP_US: u64 = 500;

impl Store<'_> {
    /// Executes a command that is too large for one request, and returns its result.
    pub(super) async fn run_oversized_command(self, command: KeyCommand) -> Vec<Answer> {
        if let [(key, _)] = &command.steps[..] {
            let key = key.clone();
            return match self.run_on_one_key(&key, vec![command], Condition::Always).await {
                Ok(Some(results)) => results,
                Ok(None) => vec![Err(unexpected_reply_failure())],
                Err(failure) => vec![Err(failure)],
            };
        }
        let (steps, pending) = Pending::split([command]);
        let part = |step| KeyCommand { steps: vec![step], gather: Gather::Only };
        pending.results(self.run_pipeline(steps.into_iter().map(part).collect()).await)
    }

    /// Executes commands that use only `key` as one change, and returns the result of each. Returns
    /// `None` if the key does not meet the condition of a `WATCH`.
    pub(super) async fn run_on_one_key(
        self,
        key: &Key,
        commands: Vec<KeyCommand>,
        watched: Condition,
    ) -> Result<Option<Vec<Answer>>, Failure> {
        let (steps, pending) = Pending::split(commands);
        let steps: Vec<Step> = steps.into_iter().map(|(_, step)| step).collect();
        let memory = self.reply_memory.account().new_reservation();
        let attempts = Store { reply_memory: &memory, ..self };
        let replies = attempts.read_and_change(key, &steps, watched).await;
        if let Some(step) = plan::stale_value_cleanup(&steps, replies.as_ref().err())
            && (watched == Condition::Always || matches!(replies, Ok(Some(_))))
        {
            // The client gets an error whether or not the cleanup succeeds, so during an outage do
            // not make it wait for a second timeout.
            let is_down = replies.as_ref().is_err_and(Failure::is_outage);
            let store = Self { caller: if is_down { Caller::Gone } else { self.caller }, ..self };
            let deletes = !matches!(step, Step::TooLong(_));
            let cleaned = store.submit(vec![Transaction::new(vec![(key.clone(), step)])]).await;
            if deletes && let Err(unknown @ Failure::Unknown(_)) = cleaned {
                // The delete continues, so the client must not be told that nothing was done.
                return Err(unknown);
            }
        }
        let Some(replies) = replies? else { return Ok(None) };
        steps.iter().zip(&replies).for_each(|(step, reply)| self.record_step_stats(step, reply));
        memory.shrink_to(Reply::deduplicated_bytes(&replies));
        self.reply_memory.join(&memory);
        Ok(Some(pending.results(replies.into_iter().map(Ok))))
    }

    /// Reads the key and applies the steps, until no other write comes between the two.
    async fn read_and_change(
        self,
        key: &Key,
        steps: &[Step],
        watched: Condition,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        for attempt in 0..ATTEMPTS_MAX {
            let held = self.read(key).await?;
            let now_ms = now_us() / 1_000;
            let mut plan = if watched == Condition::Always {
                plan::plan_for_unwatched_key(steps, held, now_ms)
            } else if held.unchanged_condition() == watched {
                plan::plan_after_read(steps, held, now_ms)
            } else {
                return Ok(None);
            };
            let bytes = plan.bytes();
            if !try_grow(self.reply_memory, bytes.saturating_sub(self.reply_memory.bytes())) {
                // Hold no memory while waiting for more, or two clients could wait for each other.
                drop(plan);
                self.reply_memory.shrink_to(0);
                self.reserve_reply_memory(bytes).await?;
                continue;
            }
            let Some(edit) = plan.edit.take() else { return plan.replies().map(Some) };
            if self.try_change(key, edit).await? {
                return plan.replies().map(Some);
            }
            let pause = rand::random_range(0..=attempt * BACKOFF_STEP_US);
            tokio::time::sleep(Duration::from_micros(pause)).await;
        }
        Err(Failure::Contended)
    }

    /// Applies an edit. Returns false if the key no longer meets the edit's condition.
    async fn try_change(self, key: &Key, edit: Edit) -> Result<bool, Failure> {
        let request = KeyRequest::Do { changes: vec![(key.clone(), edit.into())] };
        let reply = self.send_cache_request(request, ANSWER_TIMEOUT).await?;
        let CacheReply::Done(mut all) = reply else { return Err(unexpected_reply_failure()) };
        match all.pop().ok_or_else(unexpected_reply_failure)??.outcome {
            Outcome::Set | Outcome::Deleted(_) => Ok(true),
            Outcome::Unmet(_) => Ok(false),
            Outcome::Full { .. } | Outcome::NoRoom(_) | Outcome::PinsFull => Err(Failure::Full),
            Outcome::Number(_)
            | Outcome::NotANumber
            | Outcome::Overflow
            | Outcome::StaleFence(_)
            | Outcome::Superseded
            | Outcome::BeingRemoved => Err(unexpected_reply_failure()),
        }
    }
}
