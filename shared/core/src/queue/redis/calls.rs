//! Carries out commands in as many calls of the script as it takes.

use std::borrow::Cow;

use super::decode::{PartialOutcome, ScriptResult, decode_piece, is_partial};
use super::encode::encode_at;
use crate::compat::format::Format;
use crate::protocol::name::Name;
use crate::queue::reply_cache::SLICE_MS;
use crate::queue::{Ack, Command, Outcome};
use crate::redis::{Call, Reply};

/// Commands in progress: send [`call`](Self::call), and [`read`](Self::read) its reply, as long as
/// that says `again`.
#[derive(Debug)]
pub struct Calls<'a> {
    format: Format,
    queue: &'a Name,
    left: Cow<'a, [Command]>,
    outcomes: Vec<Outcome>,
    /// `None` before the first reply.
    begun: Option<PartialOutcome>,
    woken: bool,
    full: bool,
    deadline_ms: Option<u64>,
}

impl<'a> Calls<'a> {
    /// Commands for a queue, while that format is active.
    pub fn new(format: Format, queue: &'a Name, commands: &'a [Command]) -> Self {
        let left = Command::upgrade_legacy_commands(commands);
        let outcomes = Vec::new();
        Self {
            format,
            queue,
            left,
            outcomes,
            begun: None,
            woken: false,
            full: false,
            deadline_ms: None,
        }
    }

    /// Sets a deadline in Redis time, after which pops lease no jobs because the caller has stopped
    /// waiting.
    #[must_use]
    pub fn with_deadline(self, deadline_ms: Option<u64>) -> Self {
        Self { deadline_ms, ..self }
    }

    /// The next call of [`COMMANDS`](super::COMMANDS); `now_ms` is for tests with their own clock.
    pub fn call(&self, now_ms: Option<u64>) -> Call {
        let resumed = self.begun.as_ref().map(|begun| begun.pushed.len());
        encode_at(self.format, self.queue, &self.left, resumed, now_ms, self.deadline_ms)
    }

    /// Whether a part of the commands was carried out.
    pub fn has_begun(&self) -> bool {
        !self.outcomes.is_empty()
            || self.begun.as_ref().is_some_and(|begun| *begun != PartialOutcome::default())
    }

    /// Reads the reply. The last one has the outcomes of all commands, the others have none.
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
                    self.outcomes.push(std::mem::take(&mut begun).joined(command, outcome));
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

/// A push or an ack without its first jobs. A push keeps its key: the script remembers all pieces as
/// one answer.
fn without_jobs(command: &Command, count: usize) -> Command {
    if let Command::Once { key, command } = command {
        Command::Once { key: *key, command: Box::new(without_jobs(command, count)) }
    } else if let Command::Enqueue(push) = command {
        Command::Enqueue(push.filter_jobs(|position| position >= count))
    } else if let Command::Finish(ack) = command {
        let receipts = ack.receipts.iter().skip(count).cloned().collect();
        Command::Finish(Ack { receipts, ..ack.clone() })
    } else {
        command.clone()
    }
}

/// The answers that a queue has in Redis for repeated requests. A call without commands frees
/// those that are over; Redis itself does so only much later.
#[derive(Debug, Default)]
pub struct StoredAnswers {
    /// The first and the last slice of time that may have some.
    slices: Option<(u64, u64)>,
}

impl StoredAnswers {
    /// Notes a call, which had no commands (`checked`) or has `kept` answers. Returns the time until
    /// a call without commands is due.
    pub fn next_check_ms(&mut self, done: &ScriptResult, checked: bool, kept: bool) -> Option<u64> {
        let present = done.now_ms / SLICE_MS;
        if kept {
            self.slices = Some((self.slices.map_or(present, |(first, _)| first), present));
        }
        let (mut first, last) = self.slices?;
        if checked {
            first = first.max(present.saturating_sub(1));
            self.slices = (first <= last).then_some((first, last));
        }
        self.slices.map(|_| ((first + 2) * SLICE_MS).saturating_sub(done.now_ms))
    }
}
