//! Generates the commands that cache nodes send to their store.

mod collections;
mod ordered;

use std::collections::VecDeque;

use dsync_core::cache::command::{Command, CommandResult, Query, QueryResult, Task};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::executor::{self, Answers, Input, Pace, Proposal};
use dsync_core::cache::import::{Change, Phase, Step};
use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::op::{Action, Condition, Key, Outcome};
use dsync_core::cache::places::Places;
use dsync_core::cache::stream::{BatchResult, Request, SenderId, Write, WriteBatch, WriteResult};
use dsync_core::compat::format::Format;
use dsync_core::migrate::cache::{View, WritePayload, Writer};
use dsync_core::raft::LogPosition;

use super::covered::{Covered, EPOCH_MS, SEVENTH, variants};
use super::record::Source;
use super::script::Script;
use crate::cache::Random;

// The variants after `never` occur only in the logs of formats 1 to 6, which are recorded already.
// A refusal has no effect, so a later log holds nothing of it.
variants! {
    Command { , since 7: SetPolicy SetClock RecordLease Open Effects Import, since 8: Declare; never: Write Fence Replace TakeOver Evict Claim RenewLoad Invalidating ClearFence BeginRemoval EndRemoval Batch }
    CommandResult { , since 7: Is Evicted Claimed Applied Executed; never: Written Fenced Full NoRoom Batch }
    Action { , since 7: Set Delete Increment Edit }
    Condition { , since 7: Always Absent Present Version }
    Outcome { , since 7: Set Deleted Number Unmet NotANumber Overflow StaleFence Superseded; never: Full NoRoom BeingRemoved PinsFull }
}

/// A generator of cache commands, which tracks the variants that it has covered.
#[derive(Debug)]
pub struct Values {
    random: Random,
    format: Format,
    covered: Covered,
    sender: ordered::Sender,
    /// The position of the next entry.
    at: LogPosition,
    /// The entries of the current proposal that are not applied yet.
    entries: VecDeque<Batch>,
    /// The tasks of the current proposal, and their results.
    proposed: Option<(Vec<Task>, Answers)>,
}

impl Source for Values {
    type Machine = BackingMachine;

    fn new(seed: u64, format: Format) -> Self {
        Self {
            random: Random::new(seed),
            format,
            covered: Covered::default(),
            sender: ordered::Sender::default(),
            at: LogPosition { index: 0, term: 0, t_ms: 0 },
            entries: VecDeque::new(),
            proposed: None,
        }
    }

    fn set_position(&mut self, at: LogPosition) {
        self.at = at;
    }

    fn batch(&mut self, machine: &BackingMachine) -> Batch {
        // The memory limit is usually generous, but sometimes fits only a few small values.
        let limit = if self.random.chance(10) { 700 } else { 1 << 20 };
        if self.format < SEVENTH {
            return Batch { commands: self.old_commands(machine), limit };
        }
        if self.entries.is_empty() {
            let tasks = self.tasks(machine);
            let proposal = propose(machine, self.at, limit, &tasks);
            (self.entries, self.proposed) =
                (proposal.entries.into(), Some((tasks, proposal.answers)));
        }
        self.entries.pop_front().expect("a proposal has an entry")
    }

    fn hear(&mut self, batch: &Batch, done: &Vec<CommandResult>) {
        for (command, done) in batch.commands.iter().zip(done) {
            self.covered.count_variant(command);
            self.covered.count_variant(done);
        }
        let Some((tasks, answers)) = self.proposed.take_if(|_| self.entries.is_empty()) else {
            return;
        };
        for (task, done) in tasks.iter().zip(answers.complete(done.clone())) {
            let Some(done) = done else { continue };
            self.covered.count_variant(&done);
            self.random.record_result(task, &done);
            for result in write_results(&done) {
                if let WriteResult::Changed(outcome, _) = result {
                    self.covered.count_variant(&outcome);
                }
            }
            let Task::Write(batch) = task else { continue };
            for write in batch.requests.iter().flat_map(|request| &request.writes) {
                if let Write::Change(_, op, _) = write {
                    self.count_action_variants(&op.action);
                }
            }
        }
    }

    fn exercise_format_7(script: &mut Script<'_, BackingMachine>) {
        collections::run_commands(script);
    }

    fn missing(&self) -> Vec<&'static str> {
        let covered = &self.covered;
        [
            covered.missing::<Command>(self.format),
            covered.missing::<CommandResult>(self.format),
            covered.missing::<Action>(self.format),
            covered.missing::<Condition>(self.format),
            covered.missing::<Outcome>(self.format),
        ]
        .concat()
    }
}

impl Values {
    fn tasks(&mut self, machine: &BackingMachine) -> Vec<Task> {
        let mut commands = Vec::new();
        if self.random.chance(15) {
            commands.push(self.import_step(machine));
        }
        // A store that is opened first never imports.
        if machine.import().status.phase != Phase::NotBegun && self.random.chance(5) {
            commands.push(Command::Open);
        }
        if self.random.chance(2) {
            commands.push(Command::SetClock(EPOCH_MS + self.random.below(2_000)));
        }
        if self.format > SEVENTH && self.random.chance(2) {
            let list = self.random.pick(&["", "0", "1,a"]);
            commands.push(Command::Declare(Places::parse(list).expect("the list is valid")));
        }
        let mut tasks: Vec<_> = commands.into_iter().map(Task::Log).collect();
        while self.random.chance(30) {
            tasks.push(self.random.task(|key| version(machine, key)));
        }
        if self.random.chance(70) {
            tasks.extend(self.sender.tasks(&mut self.random, machine));
        }
        tasks
    }

    /// Returns the next step of an import from a Redis that has only a fence.
    fn import_step(&mut self, machine: &BackingMachine) -> Command {
        let progress = machine.import();
        let change = match progress.status.phase {
            Phase::NotBegun => Change::Begin,
            Phase::Checking => {
                let policy = Some(Policy::Evict);
                Change::State { policy, version: 50, unstored_versions: 5, keys: 0 }
            }
            Phase::Keys => Change::Keys { entries: Vec::new(), cursor: None },
            Phase::Fences if machine.memory_bytes() == 0 => {
                Change::Fences(vec![(self.random.key(), 9)])
            }
            Phase::Fences => Change::Finish,
            Phase::Imported | Phase::Skipped => Change::Release,
        };
        Command::Import(Step { position: progress.position, change })
    }

    /// Returns the commands of a cluster of format 1 to 6, whose backups the recorded one restores.
    fn old_commands(&mut self, machine: &BackingMachine) -> Vec<Command> {
        if machine.directory().serving == 0 {
            let view = View { epoch: 1, run: "raft".to_owned(), ..View::default() };
            return vec![
                Command::Replace { epoch: 0, view },
                Command::TakeOver { epoch: 1, skip: 0 },
            ];
        }
        let key = self.random.key();
        let action = self.random.action(version(machine, &key));
        let op = self.random.op(action);
        vec![Command::Write {
            key,
            by: Writer::Home(1),
            id: op.request,
            write: WritePayload::Apply(op),
        }]
    }

    fn count_action_variants(&mut self, action: &Action) {
        self.covered.count_variant(action);
        if let Action::Set { condition, .. } | Action::Delete { condition } = action {
            self.covered.count_variant(condition);
        }
    }
}

/// Executes tasks as the leader does for an entry at this position.
fn propose(machine: &BackingMachine, at: LogPosition, limit: u64, tasks: &[Task]) -> Proposal {
    let LogPosition { index: seed, term, t_ms: now_ms } = at;
    let input = Input { term, now_ms, wall_ms: EPOCH_MS + now_ms, limit, seed, ..Input::default() };
    let (source, interpreter) = (executor::Source::Held(machine), dsd::script_interpreter());
    executor::execute_with_scripts(source, input, tasks, Pace::Slow, Some(&interpreter))
        .expect("only a quick run can be too slow")
}

/// Logs one write in a batch of its own, and returns its result.
fn execute_write(script: &mut Script<'_, BackingMachine>, write: Write) -> Option<WriteResult> {
    let machine = script.machine();
    let task = Task::Write(WriteBatch {
        // The random clients use other nodes, whose batches have numbers of their own.
        sender: SenderId { node: 9, incarnation: 1 },
        number: machine.index(),
        received_ms: machine.now_ms(),
        requests: vec![Request { age_ms: 0, late: None, reply_bytes: 0, writes: vec![write] }],
    });
    let proposal = propose(machine, script.position(), machine.limit(), &[task]);
    let mut applied = Vec::new();
    for entry in &proposal.entries {
        applied = script.apply(entry);
    }
    write_results(&proposal.answers.complete(applied).pop()??).pop()
}

/// Returns the results of the writes in a batch.
fn write_results(result: &CommandResult) -> Vec<WriteResult> {
    let CommandResult::Executed(BatchResult::Done { results, .. }) = result else {
        return Vec::new();
    };
    results.decode().expect("this program has encoded the results").concat()
}

fn version(machine: &BackingMachine, key: &Key) -> u64 {
    let found = machine.execute_query(machine.now_ms(), &Query::Get(key.clone()));
    if let QueryResult::Item { item, .. } = found { item.version } else { 0 }
}
