//! Decodes the reply of the script into outcomes.

use super::PARTITION_QUEUES_MAX;
use super::coalesce::{Kind, Run, runs};
use super::record::{DeliveryHistory, Record};
use crate::queue::push::{fences_text, full_text};
use crate::queue::schedules::{NO_ROOM, too_many_text};
use crate::queue::{
    Command, Delivery, JobEventCounts, Outcome, Popped, Pushed, Receipt, Settled, State, check,
};
use crate::redis::bytes::Bytes;
use crate::redis::reply::{Read, Reply};

const NO_MEMORY: &str = "Redis is out of memory";

/// The result of a call of the command script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptResult {
    /// One outcome per command, in the same order; see `again`.
    pub outcomes: Vec<Outcome>,
    /// Number of ready jobs now.
    pub ready: u64,
    /// Milliseconds from `now_ms` until a lease ends or a job is due; 0: immediately, because there
    /// was more to do than fits into one call. `None`: nothing is pending.
    pub next_due_ms: Option<u64>,
    /// When the first schedule of the queue needs attention, in milliseconds since 1970.
    pub alarm_ms: Option<u64>,
    /// Waiting pops may get jobs.
    pub woken: bool,
    /// The time of the call.
    pub now_ms: u64,
    /// Statistics of the jobs.
    pub happened: JobEventCounts,
    /// Redis is full: commands that add jobs were refused with `LimitReached`. The others were
    /// executed.
    pub full: bool,
    /// The call has had enough to do, and left commands to the next one. They have no outcome; the
    /// last outcome may be that of only the first jobs of its command.
    pub again: bool,
}

/// Decodes the reply to the call that [`encode`](super::encode) created from `commands`.
///
/// # Errors
/// A reply that the script never sends; the text is for the log. It is unknown what the call did.
pub fn decode(commands: &[Command], reply: Reply) -> Result<ScriptResult, String> {
    decode_piece(&Command::upgrade_legacy_commands(commands), reply).map(|(done, _)| done)
}

/// The same, and the rest of the last command with an outcome, if it has left dead letters to move.
pub(super) fn decode_piece(
    commands: &[Command],
    reply: Reply,
) -> Read<(ScriptResult, Option<Command>)> {
    let [now, woken, ready, due, answers, happened, alarm] = reply.array()?;
    let [acked, expired, died, outlived] = happened.array()?;
    let now_ms = now.count()?;
    let mut outcomes: Vec<Outcome> = commands.iter().map(refused).collect();
    let mut set = |place: usize, outcome: Outcome| {
        if let Some(old) = outcomes.get_mut(place) {
            *old = outcome;
        }
    };
    let runs = runs(commands);
    let mut full = false;
    let mut rest = None;
    // The number of outcomes, if commands are left.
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
            let (answer, left) = piece(run, commands, answer)?;
            let of_run = outcomes_of(run, commands, answer, now_ms)?;
            full |= of_run
                .iter()
                .any(|one| matches!(one, Outcome::LimitReached(why) if why == NO_MEMORY));
            let mut cut = cut_at(run, commands, &of_run);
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

/// The outcome of a run, and the follow-up command if dead letters remain to be moved.
fn piece(run: &Run, commands: &[Command], answer: Reply) -> Read<(Reply, Option<Command>)> {
    if run.kind != Kind::Single || !matches!(answer, Reply::List(_)) {
        return Ok((answer, None));
    }
    let [moved, through, left] = answer.array()?;
    let through = usize::try_from(through.count()?).unwrap_or(usize::MAX);
    let left = u32::try_from(left.count()?).unwrap_or(u32::MAX);
    let command = run.places.first().and_then(|place| commands.get(*place));
    Ok((moved, command.and_then(|command| command.rest(through, left))))
}

/// Whether that is the outcome of only the first jobs of a push or an ack.
pub(super) fn is_partial(command: &Command, outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Pushed(jobs) if jobs.len() < command.items())
        || matches!((command, outcome), (Command::Finish(ack), Outcome::Settled(some)) if some.len() < ack.receipts.len())
}

/// The number of commands that have an outcome, if the call has ended within this run.
fn cut_at(run: &Run, commands: &[Command], outcomes: &[Outcome]) -> Option<usize> {
    let partial = run.places.iter().zip(outcomes).find(|(place, outcome)| {
        commands.get(**place).is_some_and(|command| is_partial(command, outcome))
    });
    partial.map(|(place, _)| place + 1).or_else(|| run.places.get(outcomes.len()).copied())
}

/// The outcome of a command that was not sent. For the others it is replaced.
fn refused(command: &Command) -> Outcome {
    Outcome::Invalid(check(command).err().map(|fault| fault.message).unwrap_or_default())
}

fn outcomes_of(run: &Run, commands: &[Command], answer: Reply, now: u64) -> Read<Vec<Outcome>> {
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
                    push(command, &jobs, &limit, &mut larger)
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
                        .map(settled)
                        .collect::<Read<_>>()
                })
                .map(|list| list.map(Outcome::Settled))
                .collect()
        }
        Kind::Pop => {
            let answers = answer.list()?.into_iter();
            in_run.zip(answers).map(|(command, one)| popped(command, one, now)).collect()
        }
        Kind::Single => {
            let count = answer.count()?;
            in_run.map(|command| single(command, count)).collect()
        }
    }
}

/// The outcome of a command of [`Kind::Single`], which the script answers with a number.
fn single(command: &Command, count: u64) -> Read<Outcome> {
    match command {
        Command::Pause { .. }
        | Command::Suspend(_)
        | Command::Resume
        | Command::Limit { .. }
        | Command::Configure { .. }
        | Command::Adjust(_)
        | Command::SetClock { .. } => Ok(Outcome::Set),
        Command::Finish(_) | Command::Progress { .. } => {
            Ok(Outcome::Settled(vec![if count > 0 { Settled::Done } else { Settled::Stale }]))
        }
        Command::ChangeJob { .. } => {
            let states = [State::Ready, State::Delayed, State::Leased, State::Dead];
            let before = (1..).zip(states).find(|(number, _)| *number == count / 2);
            let before = before.map(|(_, state)| state);
            Ok(Outcome::JobChanged { before, is_changed: count % 2 == 1 })
        }
        Command::SwapSchedule(_) | Command::Fire(_) => Ok(match count {
            0 | 1 => Outcome::Swapped(count == 1),
            2 => Outcome::LimitReached(NO_ROOM.to_owned()),
            3 => Outcome::LimitReached(too_many_text()),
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
        Command::Push { .. }
        | Command::Submit { .. }
        | Command::Ack { .. }
        | Command::Complete { .. }
        | Command::Enqueue(_)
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

/// The outcomes of the jobs that were already split off the first remaining command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PartialOutcome {
    pub(super) pushed: Vec<Pushed>,
    pub(super) settled: Vec<Settled>,
    pub(super) moved: u64,
}

impl PartialOutcome {
    /// The outcome of the whole command, from that of the `rest`.
    pub(super) fn joined(mut self, rest: &Command, outcome: Outcome) -> Outcome {
        if self == Self::default() {
            return outcome;
        }
        match outcome {
            Outcome::Pushed(some) => self.pushed.extend(some),
            Outcome::Settled(some) => return Outcome::Settled([self.settled, some].concat()),
            Outcome::Moved(some) => return Outcome::Moved(self.moved + some),
            // These outcomes would wrongly claim that nothing was changed.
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

/// A push that lacks memory is refused as a whole, unless an earlier attempt has added some of its jobs.
fn push(
    command: &Command,
    letters: &[u8],
    limit: &str,
    larger: &mut impl Iterator<Item = Reply>,
) -> Read<Outcome> {
    let all = letters.iter().map(|letter| pushed(*letter, limit, larger));
    let all: Vec<Pushed> = all.collect::<Read<_>>()?;
    let is_whole = letters.len() == command.items();
    let is_awaited =
        matches!(command, Command::Enqueue(push) if push.awaited_job_generation().is_some());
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
    Bytes(&numbers.next().unwrap_or(Reply::Nil).bytes()?).number(8)
}

/// Decodes the result of pushing one job. `larger` yields the fencing tokens that caused refusals,
/// and the generations of awaited jobs.
fn pushed(letter: u8, limit: &str, larger: &mut impl Iterator<Item = Reply>) -> Read<Pushed> {
    Ok(match letter {
        b'c' => Pushed::Created,
        b'p' => Pushed::Replaced,
        b'a' => Pushed::Follows,
        b'e' => Pushed::StaleFence(next_number(larger)?),
        b'n' => Pushed::Refused(fences_text()),
        b'm' => Pushed::Refused(NO_MEMORY.to_owned()),
        b'f' => Pushed::Refused(full_text(limit)),
        other => Pushed::Duplicate { state: state(other)? },
    })
}

pub(super) fn state(letter: u8) -> Read<State> {
    Ok(match letter {
        b'r' => State::Ready,
        b'z' => State::Delayed,
        b'l' => State::Leased,
        b'x' => State::Dead,
        b'o' => State::Done,
        other => return Err(format!("the script returned an unknown job state: {other}")),
    })
}

fn settled(letter: u8) -> Read<Settled> {
    Ok(match letter {
        b'd' => Settled::Done,
        b'x' => Settled::Dead,
        b's' => Settled::Stale,
        other => return Err(format!("the script returned an unknown receipt status: {other}")),
    })
}

fn popped(command: &Command, answer: Reply, now: u64) -> Read<Outcome> {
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
                popped.jobs.push(delivery(id, record, history, token, lease_ms, now)?);
            }
        }
        "again" => {
            let mut rest: Vec<Reply> = parts.collect();
            while !rest.is_empty() {
                let tail = rest.split_off(rest.len().min(5));
                let [token, id, lease, record, history] = Reply::List(rest).array()?;
                rest = tail;
                let token = Bytes(&token.bytes()?).number(8)?;
                popped.jobs.push(delivery(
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

fn delivery(
    id: &[u8],
    record: Reply,
    history: Reply,
    token: u64,
    lease_ms: u64,
    now: u64,
) -> Read<Delivery> {
    let record = Record::read(id, record.bytes()?)?;
    let mut history = DeliveryHistory::read(history.option().map(Reply::bytes).transpose()?)?;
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
