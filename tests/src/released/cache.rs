//! Generates the commands that cache nodes send to their store.

mod ordered;
mod pins;

use dsync_core::cache::command::{Command, CommandResult, Query, QueryResult};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::import::{Change, Phase, Step};
use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::op::{Action, Condition, Key, Outcome};
use dsync_core::cache::stream::{BatchResult, Write, WriteResult};
use dsync_core::compat::format::Format;
use dsync_core::migrate::cache::{View, WritePayload, Writer};

use super::covered::{Covered, EPOCH_MS, SEVENTH, variants};
use super::record::Source;
use super::script::Script;
use crate::cache::Random;

// The variants after `never` occur only in the logs of formats 1 to 6, which are recorded already.
variants! {
    Command { , since 7: SetPolicy Claim RenewLoad ClearFence SetClock Batch RecordLease Open EvictKeys Import; never: Write Fence Replace TakeOver Evict Invalidating BeginRemoval EndRemoval }
    CommandResult { , since 7: Fenced Full Is NoRoom Evicted Claimed Batch; never: Written }
    Action { , since 7: Set Delete Increment Edit }
    Condition { , since 7: Always Absent Present Version }
    Outcome { , since 7: Set Deleted Number Unmet NotANumber Overflow Full NoRoom StaleFence Superseded PinsFull; never: BeingRemoved }
}

/// A generator of cache commands, which tracks the variants that it has covered.
#[derive(Debug)]
pub struct Values {
    random: Random,
    format: Format,
    covered: Covered,
    sender: ordered::Sender,
}

impl Source for Values {
    type Machine = BackingMachine;

    fn new(seed: u64, format: Format) -> Self {
        Self {
            random: Random::new(seed),
            format,
            covered: Covered::default(),
            sender: ordered::Sender::default(),
        }
    }

    fn batch(&mut self, machine: &BackingMachine) -> Batch {
        let commands = if self.format >= SEVENTH {
            self.commands(machine)
        } else {
            self.old_commands(machine)
        };
        // The memory limit is usually generous, but sometimes fits only a few small values.
        let limit = if self.random.chance(10) { 700 } else { 1 << 20 };
        Batch { commands, limit }
    }

    fn hear(&mut self, batch: &Batch, done: &Vec<CommandResult>) {
        for (command, done) in batch.commands.iter().zip(done) {
            self.covered.count_variant(command);
            self.covered.count_variant(done);
            self.random.record_result(command, done);
            changes(done).for_each(|outcome| self.covered.count_variant(&outcome));
            let Command::Batch(batch) = command else { continue };
            for write in batch.requests.iter().flat_map(|request| &request.writes) {
                if let Write::Change(_, op) = write {
                    self.count_action_variants(&op.action);
                }
            }
        }
    }

    fn exercise_format_5(script: &mut Script<'_, BackingMachine>) {
        pins::fill_with_locks(script);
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
    fn commands(&mut self, machine: &BackingMachine) -> Vec<Command> {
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
        while self.random.chance(30) {
            commands.push(self.random.command(|key| version(machine, key)));
        }
        if self.random.chance(70) {
            commands.extend(self.sender.commands(&mut self.random, machine));
        }
        commands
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

/// Returns the outcomes of the changes in a batch.
fn changes(result: &CommandResult) -> impl Iterator<Item = Outcome> {
    let results = if let CommandResult::Batch(BatchResult::Done { results, .. }) = result {
        &results[..]
    } else {
        &[]
    };
    results.iter().flatten().filter_map(|result| {
        if let WriteResult::Changed(outcome, _) = result { Some(*outcome) } else { None }
    })
}

fn version(machine: &BackingMachine, key: &Key) -> u64 {
    let found = machine.execute_query(machine.now_ms(), &Query::Get(key.clone()));
    if let QueryResult::Item { item, .. } = found { item.version } else { 0 }
}
