//! Generates the commands that cache nodes send to their backing store.

mod ordered;
mod pins;

use dsync_core::cache::command::{
    Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest, WritePayload, Writer,
};
use dsync_core::cache::machine::{BackingMachine, Batch};
use dsync_core::cache::op::{Action, Condition, Key, Op, Outcome};
use dsync_core::compat::format::Format;

use super::covered::{Covered, EPOCH_MS, FOURTH, SIXTH, THIRD, variants};
use super::record::Source;
use super::script::Script;
use crate::cache::Random;
use crate::cache::random::Now;

variants! {
    Command { Write Fence Replace TakeOver, since 3: Evict SetPolicy Claim RenewLoad Invalidating ClearFence, since 4: BeginRemoval EndRemoval SetClock, since 6: Batch RecordLease }
    CommandResult { Written Fenced Full Is, since 3: NoRoom Evicted Claimed, since 6: Batch }
    Writer { Holder Home }
    WritePayload { Apply Put, since 4: Merged }
    Action { Set Delete Increment, since 3: Edit }
    Condition { Always Absent Present Version }
    // A node derives `Full` and `NoRoom` from a `CommandResult`, so the state machine never returns
    // them.
    Outcome { Set Deleted Number Unmet NotANumber Overflow, since 3: StaleFence Superseded, since 4: BeingRemoved PinsFull; never: Full NoRoom }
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
        let now = Now { epoch: machine.view().epoch, serving: machine.serving_epoch() };
        let mut commands = Vec::new();
        while self.random.chance(60) {
            let version = |key: &Key| version(machine, key);
            let request = if self.format >= FOURTH && self.random.chance(2) {
                StoreRequest::Do(Command::SetClock(EPOCH_MS + self.random.below(2_000)))
            } else if self.format >= FOURTH && self.random.chance(15) {
                self.random.format4_request(now, EPOCH_MS + machine.now_ms(), version)
            } else if self.format >= THIRD && self.random.chance(50) {
                self.random.format3_request(now, version)
            } else {
                self.random.next_request(now, version)
            };
            if let StoreRequest::Do(command) = request {
                commands.push(command);
            }
        }
        if self.format >= SIXTH && self.random.chance(40) {
            commands.extend(self.sender.commands(&mut self.random, machine));
        }
        // The memory limit is usually generous, but sometimes fits only a few small values.
        let limit = if self.random.chance(10) { 700 } else { 1 << 20 };
        Batch { commands, limit }
    }

    fn hear(&mut self, batch: &Batch, done: &Vec<CommandResult>) {
        for (command, done) in batch.commands.iter().zip(done) {
            self.covered.count_variant(command);
            self.covered.count_variant(done);
            self.random
                .record_reply(&StoreRequest::Do(command.clone()), &StoreReply::Done(done.clone()));
            if let CommandResult::Written { outcome: Some(outcome), .. } = done {
                self.covered.count_variant(outcome);
            }
            if let Command::Write { by, write, .. } = command {
                self.covered.count_variant(by);
                self.covered.count_variant(write);
                if let WritePayload::Apply(Op { action, .. }) = write {
                    self.count_action_variants(action);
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
            covered.missing::<Writer>(self.format),
            covered.missing::<WritePayload>(self.format),
            covered.missing::<Action>(self.format),
            covered.missing::<Condition>(self.format),
            covered.missing::<Outcome>(self.format),
        ]
        .concat()
    }
}

impl Values {
    fn count_action_variants(&mut self, action: &Action) {
        self.covered.count_variant(action);
        if let Action::Set { condition, .. } | Action::Delete { condition } = action {
            self.covered.count_variant(condition);
        }
    }
}

fn version(machine: &BackingMachine, key: &Key) -> u64 {
    let found = machine.execute_query(machine.now_ms(), &Query::Get(key.clone()));
    if let QueryResult::Item { item, .. } = found { item.version } else { 0 }
}
