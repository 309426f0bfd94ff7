//! Executes writes at the leader, and turns them into log entries that hold their
//! [effects](super::effect). Redis commands that only [`read`] use the same handlers.
//!
//! The leader has one proposal in flight at a time, so the applied state does not change while
//! [`execute`] runs. Each proposal carries a *guard*, which identifies that state. If the state
//! changes after all, the replicas discard the proposal, and the nodes resend their writes.
//!
//! Most writes are quick, and run on the event loop under the machine's lock. If one turns out not
//! to be, the caller repeats the run on another thread, which takes the lock only for each lookup.

mod batches;
mod changes;
#[cfg(test)]
mod collection_tests;
#[cfg(test)]
mod comparison_tests;
#[cfg(test)]
mod eviction_tests;
#[cfg(test)]
mod late_tests;
#[cfg(test)]
mod listing_tests;
mod loads;
#[cfg(test)]
mod pop_tests;
mod reads;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

pub use self::reads::{Expired, Read, read, read_with_scripts};
use super::command::{Command, CommandResult, Task, WriteId};
use super::effect::{Effects, Guard, Piece};
use super::keyspace::{Keyspace, Setup, Stop};
use super::machine::{BackingMachine, Batch, LastBatch};
use super::op::Outcome;
use super::records::Clocks;
use super::scripts::Interpreter;
use super::stream::BatchResult;
use crate::limits::tunable_limit::TunableLimit;
use crate::node::RaftId;

/// Maximum size of the effects in one log entry.
static PIECE_BYTES: TunableLimit = TunableLimit::new("cache: bytes of a piece", 64, 1 << 20);

/// Calls a function with the machine, under its lock.
pub type Lock<'a> = &'a dyn Fn(&mut dyn FnMut(&BackingMachine));

/// Access to the applied state.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    /// The caller holds the machine, or a copy of it.
    Held(&'a BackingMachine),
    /// The machine is locked for each access.
    Locked(Lock<'a>),
}

impl fmt::Debug for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source")
    }
}

impl Source<'_> {
    pub(super) fn read<T>(self, look: impl Fn(&BackingMachine) -> T) -> T {
        match self {
            Self::Held(machine) => look(machine),
            Self::Locked(lock) => {
                let mut found = None;
                lock(&mut |machine| found = Some(look(machine)));
                found.unwrap_or_else(|| look(&BackingMachine::new()))
            }
        }
    }
}

/// How long a transaction may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// A few milliseconds, because other tasks wait for the thread.
    Quick,
    /// Up to the limits of a transaction.
    Slow,
}

/// The error for a transaction that takes too long for [`Pace::Quick`]. Nothing was done, and the
/// caller must run the tasks again with [`Pace::Slow`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooSlow;

/// The inputs of a run other than the applied state, such as the time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Input {
    /// The leader's term.
    pub term: u64,
    /// The cluster time.
    pub now_ms: u64,
    /// The Unix time.
    pub wall_ms: u64,
    /// The limit of the cache in bytes, or 0 if there is none.
    pub limit: u64,
    /// The limit of the cached values in bytes, or 0 if they have none of their own.
    pub cached_limit: u64,
    /// Whether the disks or the memory of the nodes are too full for new data.
    pub is_full: bool,
    /// The seed for commands that pick at random.
    pub seed: u64,
}

/// The log entries for some tasks, and their results.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The entries. Each may be proposed only after the previous one has been applied.
    pub entries: Vec<Batch>,
    /// The results that hold once the entries are applied.
    pub answers: Answers,
}

/// The result of each task, or `None` for a command that is logged as it is, whose result comes
/// from the state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answers(Vec<Option<CommandResult>>);

impl Answers {
    /// Returns the result of each task, given the machine's results for the last entry that was
    /// proposed. It is `None` if the task had no effect, because the guard has failed.
    pub fn complete(self, results: Vec<CommandResult>) -> Vec<Option<CommandResult>> {
        let mut results = results.into_iter().peekable();
        let applied = results.next_if(|first| matches!(first, CommandResult::Applied(_)));
        let complete = |answer: Option<CommandResult>| {
            let Some(mut answer) = answer else { return results.next() };
            let Some(CommandResult::Applied(Some(at))) = applied else { return None };
            if let CommandResult::Executed(BatchResult::Done { index, .. }) = &mut answer {
                *index = at;
            }
            Some(answer)
        };
        self.0.into_iter().map(complete).collect()
    }
}

struct Executor<'a> {
    source: Source<'a>,
    keyspace: Keyspace<'a>,
    term: u64,
    /// The last batch of each node, and the outcomes by request id, from this run. They detect
    /// repetitions that the state machine cannot know yet.
    senders: BTreeMap<RaftId, LastBatch>,
    remembered: BTreeMap<WriteId, (Outcome, u64)>,
}

/// Like [`execute_with_scripts`], without an interpreter. Scripts then get an error reply.
///
/// # Errors
/// Same as [`execute_with_scripts`].
pub fn execute(
    source: Source<'_>,
    input: Input,
    tasks: &[Task],
    pace: Pace,
) -> Result<Proposal, TooSlow> {
    execute_with_scripts(source, input, tasks, pace, None)
}

/// Executes tasks in order, without changing the machine.
///
/// # Errors
/// Returns [`TooSlow`] if `pace` is [`Pace::Quick`] and the tasks take too long.
pub fn execute_with_scripts(
    source: Source<'_>,
    input: Input,
    tasks: &[Task],
    pace: Pace,
    interpreter: Option<&dyn Interpreter>,
) -> Result<Proposal, TooSlow> {
    let Input { term, now_ms, wall_ms, limit, cached_limit, is_full, seed } = input;
    let (guard, now, clocks) = source.read(|machine| {
        let now = now_ms.max(machine.now_ms);
        let absolute = machine.corrected_clock(now, wall_ms);
        (machine.guard(term), now, Clocks { absolute, ..machine.records.clocks() })
    });
    let wall_ms = now.saturating_add(clocks.absolute);
    let setup = Setup {
        now,
        wall_ms,
        clocks,
        limit,
        cached_limit,
        has_room: !is_full,
        is_read_only: false,
        pace,
        seed,
    };
    let (senders, remembered) = Default::default();
    let mut executor =
        Executor { source, keyspace: Keyspace::new(source, setup), term, senders, remembered };
    executor.keyspace.interpreter = interpreter;
    let mut commands = Vec::new();
    let mut answers = Vec::with_capacity(tasks.len());
    for task in tasks {
        answers.push(match task {
            Task::Write(batch) => Some(CommandResult::Executed(executor.execute_batch(batch)?)),
            Task::Claim { key, id, lease_ms } => Some(executor.claim_load(key, *id, *lease_ms)?),
            Task::RenewLoad { key, ticket, lease_ms } => {
                Some(CommandResult::Is(executor.renew_load(key, *ticket, *lease_ms)))
            }
            Task::ClearFence(key) => Some(CommandResult::Is(executor.clear_fence(key))),
            Task::Evict(keys) => match executor.keyspace.atomically(|it| it.evict_chosen(keys)) {
                Err(Stop::TooSlow) => return Err(TooSlow),
                evicted => Some(CommandResult::Evicted(evicted.unwrap_or(0))),
            },
            Task::ReturnPops => match executor.keyspace.return_overdue_pops() {
                Err(Stop::TooSlow) => return Err(TooSlow),
                done => Some(CommandResult::Is(done.is_ok())),
            },
            Task::Log(command) => {
                commands.push(command.clone());
                None
            }
        });
    }
    if executor.keyspace.has_refused_worker
        && executor.keyspace.return_overdue_pops() == Err(Stop::TooSlow)
    {
        return Err(TooSlow);
    }
    let mut entries = if commands.len() < tasks.len() {
        let Keyspace { effects: list, totals, .. } = executor.keyspace;
        let effects = Effects { version: totals.version, clock: clocks.absolute, list };
        cut_into_pieces(guard, &effects, totals.effect_bytes, limit)
    } else {
        vec![Batch { commands: Vec::new(), limit }]
    };
    if let Some(last) = entries.last_mut() {
        last.commands.append(&mut commands);
    }
    Ok(Proposal { entries, answers: Answers(answers) })
}

fn cut_into_pieces(guard: Guard, effects: &Effects, size: usize, limit: u64) -> Vec<Batch> {
    let bytes = postcard::to_extend(effects, Vec::with_capacity(size + 64)).unwrap_or_default();
    let pieces = bytes.chunks(PIECE_BYTES.get());
    let count = pieces.len();
    let entry = |(number, bytes): (usize, &[u8])| {
        let piece = Piece { guard, number, is_last: number + 1 == count, bytes: bytes.into() };
        Batch { commands: vec![Command::Effects(piece)], limit }
    };
    pieces.enumerate().map(entry).collect()
}
