//! Decodes the reply of the script into outcomes.

use super::PARTITION_QUEUES_MAX;
use super::coalesce::{Kind, Run, group_into_runs};
use super::record::{DeliveryHistory, Record};
use crate::queue::push::{queue_full_message, too_many_fences_message};
use crate::queue::schedules::{NO_ROOM, too_many_schedules_message};
use crate::queue::{
    Command, Delivery, JobEventCounts, Outcome, Popped, Pushed, Receipt, Settled, State, check,
};
use crate::redis::bytes::Bytes;
use crate::redis::reply::{Read, Reply};

const NO_MEMORY: &str = "Redis is out of memory";

/// The result of a call of the command script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptResult {
    /// One outcome per command, in order. The list may be incomplete if `again` is set.
    pub outcomes: Vec<Outcome>,
    /// Number of ready jobs now.
    pub ready: u64,
    /// Milliseconds from `now_ms` until a lease ends or a job is due, or `None` if nothing is
    /// pending. This is 0 if the call left work undone.
    pub next_due_ms: Option<u64>,
    /// When the queue's earliest schedule must be processed, in milliseconds since 1970.
    pub alarm_ms: Option<u64>,
    /// Whether waiting pops may now get jobs.
    pub woken: bool,
    /// The time of the call.
    pub now_ms: u64,
    /// Counts of the job events in this call.
    pub happened: JobEventCounts,
    /// Redis is full: commands that add jobs were refused with `LimitReached`. The others were
    /// executed.
    pub full: bool,
    /// Whether the call reached its work limit and left commands for the next call. Those have no
    /// outcome, and the last outcome may cover only the first jobs of its command.
    pub again: bool,
}

/// Decodes the reply to the call that [`encode`](super::encode) created from `commands`.
///
/// # Errors
/// A reply that the script never sends; the text is for the log. It is unknown what the call did.
pub fn decode(commands: &[Command], reply: Reply) -> Result<ScriptResult, String> {
    decode_piece(commands, reply).map(|(done, _)| done)
}

/// Like `decode`, but also returns the remainder of the last answered command, if that command
/// still has dead letters to move.
pub(super) fn decode_piece(
    commands: &[Command],
    reply: Reply,
) -> Read<(ScriptResult, Option<Command>)> {
    let [now, woken, ready, due, answers, happened, alarm] = reply.array()?;
    let [acked, expired, died, outlived] = happened.array()?;
    let now_ms = now.count()?;
    let mut outcomes: Vec<Outcome> = commands.iter().map(validation_outcome).collect();
    let mut set = |place: usize, outcome: Outcome| {
        if let Some(old) = outcomes.get_mut(place) {
            *old = outcome;
        }
    };
    let runs = group_into_runs(commands);
    let mut full = false;
    let mut rest = None;
    // The number of answered commands, if the call did not answer all of them.
    let mut ends = None;
    if answers == Reply::Bytes(b"full".to_vec()) {
        let text = format!("the limit of {PARTITION_QUEUES_MAX} queues in a partition is reached");
        for place in runs.iter().flat_map(|run| &run.places) {
            set(*place, Outcome::LimitReached(text.clone()));
        }
    } else {
        let answers = answers.list()?;
        if answers.len() > runs.len() {
            return Err(format!(
                "the script returned {} replies for {} batches",
                answers.len(),
                runs.len()
            ));
        }
        ends = runs.get(answers.len()).and_then(|run| run.places.first().copied());
        for (run, answer) in runs.iter().zip(answers) {
            let (answer, left) = split_off_remainder(run, commands, answer)?;
            let of_run = decode_run(run, commands, answer, now_ms)?;
            full |= of_run
                .iter()
                .any(|one| matches!(one, Outcome::LimitReached(why) if why == NO_MEMORY));
            let mut cut = answered_command_count(run, commands, &of_run);
            if left.is_some() {
                (cut, rest) = (run.places.first().map(|place| place + 1), left);
            }
            run.places.iter().zip(of_run).for_each(|(place, outcome)| set(*place, outcome));
            ends = cut.or(ends);
        }
    }
    outcomes.truncate(ends.unwrap_or(commands.len()));
    let done = ScriptResult {
        outcomes,
        ready: ready.count()?,
        next_due_ms: due.count_or_none()?,
        alarm_ms: alarm.count_or_none()?,
        woken: woken.count()? > 0,
        now_ms,
        happened: JobEventCounts {
            acked: acked.count()?,
            expired: expired.count()?,
            died: died.count()?,
            outlived: outlived.count()?,
        },
        full,
        again: ends.is_some(),
    };
    Ok((done, rest))
}

/// Splits the reply to a run into its result and, if dead letters remain to be moved, the follow-up
/// command.
fn split_off_remainder(
    run: &Run,
    commands: &[Command],
    answer: Reply,
) -> Read<(Reply, Option<Command>)> {
    if run.kind != Kind::Single || !matches!(answer, Reply::List(_)) {
        return Ok((answer, None));
    }
    let [moved, through, left] = answer.array()?;
    let through = usize::try_from(through.count()?).unwrap_or(usize::MAX);
    let left = u32::try_from(left.count()?).unwrap_or(u32::MAX);
    let command = run.places.first().and_then(|place| commands.get(*place));
    Ok((moved, command.and_then(|command| command.remaining_command(through, left))))
}

/// Returns whether `outcome` covers only the first jobs of a push or an ack.
pub(super) fn is_partial(command: &Command, outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Pushed(jobs) if jobs.len() < command.items())
        || matches!((command, outcome), (Command::Ack(ack), Outcome::Settled(some)) if some.len() < ack.receipts.len())
}

/// Returns the number of commands that have an outcome, if the call stopped within this run.
fn answered_command_count(run: &Run, commands: &[Command], outcomes: &[Outcome]) -> Option<usize> {
    let partial = run.places.iter().zip(outcomes).find(|(place, outcome)| {
        commands.get(**place).is_some_and(|command| is_partial(command, outcome))
    });
    partial.map(|(place, _)| place + 1).or_else(|| run.places.get(outcomes.len()).copied())
}

/// Returns the outcome of a command that failed validation, and so was not sent. For a valid
/// command, the result is a placeholder that the caller overwrites.
fn validation_outcome(command: &Command) -> Outcome {
    Outcome::Invalid(check(command).err().map_or_default(|fault| fault.message))
}

fn decode_run(run: &Run, commands: &[Command], answer: Reply, now: u64) -> Read<Vec<Outcome>> {
    let in_run = run.places.iter().filter_map(|place| commands.get(*place)).map(Command::plain);
    match run.kind {
        Kind::Push => {
            let [letters, limit, larger] = answer.array()?;
            let mut larger = larger.list()?.into_iter();
            let letters = letters.bytes()?;
            let limit = limit.text()?;
            let mut letters = letters.iter();
            in_run
                .map(|command| {
                    let jobs: Vec<u8> = letters.by_ref().take(command.items()).copied().collect();
                    decode_push(command, &jobs, &limit, &mut larger)
                })
                .collect()
        }
        Kind::Ack | Kind::Settle => {
            let letters = answer.bytes()?;
            let mut letters = letters.iter();
            in_run
                .map(|command| {
                    letters
                        .by_ref()
                        .take(command.items())
                        .copied()
                        .map(decode_settled)
                        .collect::<Read<_>>()
                })
                .map(|list| list.map(Outcome::Settled))
                .collect()
        }
        Kind::Pop => {
            let answers = answer.list()?.into_iter();
            in_run.zip(answers).map(|(command, one)| decode_pop(command, one, now)).collect()
        }
        Kind::Single => {
            let count = answer.count()?;
            in_run.map(|command| decode_single(command, count)).collect()
        }
    }
}

/// Decodes the outcome of a [`Kind::Single`] command, which the script returns as a number.
fn decode_single(command: &Command, count: u64) -> Read<Outcome> {
    match command {
        Command::Pause { .. }
        | Command::Suspend(_)
        | Command::Resume
        | Command::Limit { .. }
        | Command::Configure { .. }
        | Command::Adjust(_)
        | Command::SetClock { .. } => Ok(Outcome::Set),
        Command::Ack(_) | Command::Progress { .. } => {
            Ok(Outcome::Settled(vec![if count > 0 { Settled::Done } else { Settled::Stale }]))
        }
        Command::ChangeJob { .. } => {
            let states = [State::Ready, State::Delayed, State::Leased, State::Dead];
            let before = (1..).zip(states).find(|(number, _)| *number == count / 2);
            let before = before.map(|(_, state)| state);
            Ok(Outcome::JobChanged { before, is_changed: count % 2 == 1 })
        }
        Command::SwapSchedule(_) => Ok(match count {
            0 | 1 => Outcome::Swapped(count == 1),
            2 => Outcome::LimitReached(NO_ROOM.to_owned()),
            3 => Outcome::LimitReached(too_many_schedules_message()),
            _ => Outcome::LimitReached(NO_MEMORY.to_owned()),
        }),
        Command::Purge
        | Command::Trim(_)
        | Command::Delete
        | Command::Redrive { .. }
        | Command::PurgeDead { .. }
        | Command::GiveBack { .. }
        | Command::Abandon(_)
        | Command::ClearFence { .. } => Ok(Outcome::Moved(count)),
        Command::Push(_)
        | Command::Pop { .. }
        | Command::Nack { .. }
        | Command::Reject { .. }
        | Command::Release { .. }
        | Command::Postpone(_)
        | Command::Extend { .. }
        | Command::Once { .. } => {
            Err(format!("the script answered {} with a number", command.spec().name))
        }
    }
}

/// The outcomes that earlier calls have returned for the first remaining command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PartialOutcome {
    pub(super) pushed: Vec<Pushed>,
    pub(super) settled: Vec<Settled>,
    pub(super) moved: u64,
}

impl PartialOutcome {
    /// Combines this partial outcome with the `outcome` of the `rest` of the command.
    pub(super) fn merge_with_rest(mut self, rest: &Command, outcome: Outcome) -> Outcome {
        if self == Self::default() {
            return outcome;
        }
        match outcome {
            Outcome::Pushed(some) => self.pushed.extend(some),
            Outcome::Settled(some) => return Outcome::Settled([self.settled, some].concat()),
            Outcome::Moved(some) => return Outcome::Moved(self.moved + some),
            // Earlier calls have already pushed jobs, so refuse only the remaining ones. Returning
            // the error itself would wrongly claim that nothing was changed.
            Outcome::LimitReached(why) | Outcome::Invalid(why) if !self.pushed.is_empty() => {
                self.pushed.extend(std::iter::repeat_n(Pushed::Refused(why), rest.items()));
            }
            Outcome::LimitReached(_)
            | Outcome::Invalid(_)
            | Outcome::Popped(_)
            | Outcome::Set
            | Outcome::JobChanged { .. }
            | Outcome::Awaited { .. }
            | Outcome::Swapped(_) => {
                return outcome;
            }
        }
        Outcome::Pushed(self.pushed)
    }
}

/// Decodes the outcome of a push. If memory ran out, the whole push is refused, unless some of its
/// jobs were accepted.
fn decode_push(
    command: &Command,
    letters: &[u8],
    limit: &str,
    larger: &mut impl Iterator<Item = Reply>,
) -> Read<Outcome> {
    let all = letters.iter().map(|letter| decode_pushed_job(*letter, limit, larger));
    let all: Vec<Pushed> = all.collect::<Read<_>>()?;
    let is_whole = letters.len() == command.items();
    let is_awaited =
        matches!(command, Command::Push(push) if push.awaited_job_generation().is_some());
    let awaited = all.first().filter(|_| is_awaited).map(|one| (one.clone(), next_number(larger)));
    if is_whole && letters.contains(&b'm') && !all.iter().any(Pushed::is_accepted) {
        return Ok(Outcome::LimitReached(NO_MEMORY.to_owned()));
    }
    if let Some((pushed, generation)) = awaited {
        return Ok(Outcome::Awaited { pushed, generation: generation? });
    }
    Ok(Outcome::Pushed(all))
}

fn next_number(numbers: &mut impl Iterator<Item = Reply>) -> Read<u64> {
    Bytes(&numbers.next().unwrap_or(Reply::Nil).bytes()?).read_u64(8)
}

/// Decodes the result of pushing one job. `larger` yields the fencing tokens that caused refusals,
/// and the generations of awaited jobs.
fn decode_pushed_job(
    letter: u8,
    limit: &str,
    larger: &mut impl Iterator<Item = Reply>,
) -> Read<Pushed> {
    Ok(match letter {
        b'c' => Pushed::Created,
        b'p' => Pushed::Replaced,
        b'a' => Pushed::Follows,
        b'e' => Pushed::StaleFence(next_number(larger)?),
        b'n' => Pushed::Refused(too_many_fences_message()),
        b'm' => Pushed::Refused(NO_MEMORY.to_owned()),
        b'f' => Pushed::Refused(queue_full_message(limit)),
        other => Pushed::Duplicate { state: decode_state(other)? },
    })
}

pub(super) fn decode_state(letter: u8) -> Read<State> {
    Ok(match letter {
        b'r' => State::Ready,
        b'z' => State::Delayed,
        b'l' => State::Leased,
        b'x' => State::Dead,
        b'o' => State::Done,
        other => return Err(format!("the script returned an unknown job state: {other}")),
    })
}

fn decode_settled(letter: u8) -> Read<Settled> {
    Ok(match letter {
        b'd' => Settled::Done,
        b'x' => Settled::Dead,
        b's' => Settled::Stale,
        other => return Err(format!("the script returned an unknown receipt status: {other}")),
    })
}

fn decode_pop(command: &Command, answer: Reply, now: u64) -> Read<Outcome> {
    let Command::Pop { ack, .. } = command else {
        return Err("the script returned a pop reply for a different command".to_owned());
    };
    let mut parts = answer.list()?.into_iter();
    let mut next = || parts.next().unwrap_or(Reply::Nil);
    let mut popped = Popped::default();
    match next().text()?.as_str() {
        "paused" => popped.paused = Some(next().text()?),
        "none" => popped.next_ms = next().count_or_none()?,
        "jobs" => {
            let first = next().count()?;
            let ids = next().bytes()?;
            let (records, history) = (next().list()?, next().list()?);
            let lease_ms = if *ack { 0 } else { next().count()? };
            let jobs = ids.chunks(16).zip(records).zip(history).zip(first..);
            for (((id, record), history), token) in jobs {
                popped.jobs.push(decode_delivery(id, record, history, token, lease_ms, now)?);
            }
        }
        "again" => {
            let mut rest: Vec<Reply> = parts.collect();
            while !rest.is_empty() {
                let tail = rest.split_off(rest.len().min(5));
                let [token, id, lease, record, history] = Reply::List(rest).array()?;
                rest = tail;
                let token = Bytes(&token.bytes()?).read_u64(8)?;
                popped.jobs.push(decode_delivery(
                    &id.bytes()?,
                    record,
                    history,
                    token,
                    lease.count()?,
                    now,
                )?);
            }
        }
        other => return Err(format!("the script returned an unknown pop status: {other:?}")),
    }
    Ok(Outcome::Popped(popped))
}

fn decode_delivery(
    id: &[u8],
    record: Reply,
    history: Reply,
    token: u64,
    lease_ms: u64,
    now: u64,
) -> Read<Delivery> {
    let record = Record::read(id, record.bytes()?)?;
    let mut history = DeliveryHistory::read(history.non_nil().map(Reply::bytes).transpose()?)?;
    Ok(Delivery {
        receipt: Receipt { id: record.id, token },
        payload: record.payload,
        priority: record.priority,
        attempt: history.attempts.saturating_add(1),
        max_attempts: record.max_attempts,
        lease_ms,
        age_ms: now.saturating_sub(record.pushed_ms),
        headers: record.headers,
        last_error: history.errors.pop(),
    })
}
