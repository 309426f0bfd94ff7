//! Executes commands over as many script calls as they need.

use std::borrow::Cow;

use super::decode::{PartialOutcome, ScriptResult, decode_piece, is_partial};
use super::encode::encode_call;
use crate::protocol::expiry::LIFETIME_MS;
use crate::protocol::name::Name;
use crate::queue::reply_cache::SLICE_MS;
use crate::queue::{Ack, Command, Outcome};
use crate::redis::{Call, Reply};

/// Tracks commands across script calls. Send [`call`](Self::call) and pass the reply to
/// [`read`](Self::read), for as long as the result has `again` set.
#[derive(Debug)]
pub struct Calls<'a> {
    queue: &'a Name,
    left: Cow<'a, [Command]>,
    outcomes: Vec<Outcome>,
    /// The partial outcome of the first remaining command, or `None` before the first reply.
    begun: Option<PartialOutcome>,
    woken: bool,
    full: bool,
    deadline_ms: Option<u64>,
    expires_ms: Option<u64>,
}

impl<'a> Calls<'a> {
    /// Prepares `commands` for execution on `queue`.
    pub fn new(queue: &'a Name, commands: &'a [Command]) -> Self {
        let left = Cow::Borrowed(commands);
        let outcomes = Vec::new();
        let (deadline_ms, expires_ms) = (None, None);
        Self {
            queue,
            left,
            outcomes,
            begun: None,
            woken: false,
            full: false,
            deadline_ms,
            expires_ms,
        }
    }

    /// Sets a deadline in Redis time, after which pops lease no jobs because the caller has stopped
    /// waiting.
    #[must_use]
    pub fn with_deadline(self, deadline_ms: Option<u64>) -> Self {
        Self { deadline_ms, ..self }
    }

    /// Sets the time of Redis from which the next calls do nothing, because a request has expired.
    pub const fn set_expiry(&mut self, expires_ms: Option<u64>) {
        self.expires_ms = expires_ms;
    }

    /// Returns the time of Redis if `reply` says that the call had expired. Such a reply must not be
    /// passed to [`read`](Self::read), and the call may be repeated.
    pub fn expired_at(reply: &Reply) -> Option<u64> {
        if let Reply::Int(now_ms) = reply { u64::try_from(*now_ms).ok() } else { None }
    }

    /// Returns the next call of [`COMMANDS`](super::COMMANDS). Tests can set the clock with
    /// `now_ms`.
    pub fn call(&self, now_ms: Option<u64>) -> Call {
        let resumed = self.begun.as_ref().map(|begun| begun.pushed.len());
        encode_call(self.queue, &self.left, resumed, now_ms, self.deadline_ms, self.expires_ms)
    }

    /// Returns whether any of the commands has been executed, fully or in part.
    pub fn has_begun(&self) -> bool {
        !self.outcomes.is_empty()
            || self.begun.as_ref().is_some_and(|begun| *begun != PartialOutcome::default())
    }

    /// Decodes the reply to a call. Only the result of the last call has outcomes, and it has those
    /// of all commands.
    ///
    /// # Errors
    /// Same as [`decode`](super::decode()).
    pub fn read(&mut self, reply: Reply) -> Result<ScriptResult, String> {
        let (mut done, mut rest) = decode_piece(&self.left, reply)?;
        self.woken |= done.woken;
        self.full |= done.full;
        let mut begun = self.begun.take().unwrap_or_default();
        let mut finished = 0;
        let answered = done.outcomes.len();
        for (command, outcome) in self.left.iter().zip(std::mem::take(&mut done.outcomes)) {
            match (is_partial(command, &outcome), outcome) {
                (true, Outcome::Pushed(some)) => {
                    rest = Some(without_jobs(command, some.len()));
                    begun.pushed.extend(some);
                }
                (true, Outcome::Settled(some)) => {
                    rest = Some(without_jobs(command, some.len()));
                    begun.settled.extend(some);
                }
                (_, Outcome::Moved(some)) if rest.is_some() && finished + 1 == answered => {
                    begun.moved += some;
                }
                (_, outcome) => {
                    self.outcomes
                        .push(std::mem::take(&mut begun).merge_with_rest(command, outcome));
                    finished += 1;
                }
            }
        }
        if !done.again {
            let outcomes = std::mem::take(&mut self.outcomes);
            return Ok(ScriptResult { outcomes, woken: self.woken, full: self.full, ..done });
        }
        let later = self.left.iter().skip(finished + usize::from(rest.is_some())).cloned();
        self.left = rest.into_iter().chain(later).collect();
        self.begun = Some(begun);
        Ok(done)
    }
}

/// Returns a push or an ack without its first `count` jobs. A push keeps its key, because the
/// script caches the replies of all its parts as one.
fn without_jobs(command: &Command, count: usize) -> Command {
    if let Command::Once { key, command } = command {
        Command::Once { key: *key, command: Box::new(without_jobs(command, count)) }
    } else if let Command::Push(push) = command {
        Command::Push(push.filter_jobs(|position| position >= count))
    } else if let Command::Ack(ack) = command {
        let receipts = ack.receipts.iter().skip(count).cloned().collect();
        Command::Ack(Ack { receipts, ..ack.clone() })
    } else {
        command.clone()
    }
}

/// Tracks when a queue's cached replies in Redis expire. A call without commands frees the expired
/// ones, which Redis itself would do only much later.
#[derive(Debug, Default)]
pub struct StoredAnswers {
    /// The first and last time slices that may hold cached replies.
    slices: Option<(u64, u64)>,
}

impl StoredAnswers {
    /// Records a call, and returns the time until the next cleanup call is due. `checked` means
    /// that the call had no commands, and `kept` that it cached replies.
    pub fn next_check_ms(&mut self, done: &ScriptResult, checked: bool, kept: bool) -> Option<u64> {
        let present = done.now_ms / SLICE_MS;
        if kept {
            let last = (done.now_ms + LIFETIME_MS) / SLICE_MS;
            self.slices = Some((self.slices.map_or(present, |(first, _)| first), last));
        }
        let (mut first, last) = self.slices?;
        if checked {
            first = first.max(present.saturating_sub(1));
            self.slices = (first <= last).then_some((first, last));
        }
        self.slices.map(|_| ((first + 2) * SLICE_MS).saturating_sub(done.now_ms))
    }
}
